package agent_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/agent"
	"ferryman/agent/identity"
	"ferryman/internal/testing/testflag"
	"ferryman/model"
)

// A revoked node stops its database and cannot rejoin: neither with its disk, nor as a new node
// with its old credentials, nor with a certificate that it signed with the CA key.
func TestRevokedNodeCannotRejoin(t *testing.T) {
	inLab(t, 21, four, func(t *testing.T, l *lab) {
		r, leader := l.form()
		out := l.others(leader)[0]
		if l.id(r, out.name) == r.State.Primary.Node {
			out = l.others(leader)[1]
		}
		time.Sleep(10 * time.Second) // virtual; each removes it once its own key is known
		for name, h := range l.hosts {
			if _, err := os.Stat(filepath.Join(h.cfg.TLS.Dir, "ca.key")); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("%s still has the CA's key (%v)", name, err)
			}
		}
		backend, ok := leader.backend()
		if !ok {
			t.Fatal("the leader does not serve")
		}
		l.doc.set(document(3, 2, ""))
		if err := backend.Request(t.Context(), model.Request{Kind: model.RequestLeave, Node: out.name, Revoke: true, By: "a person"}); err != nil {
			t.Fatal(err)
		}
		<-out.running.done
		if err := out.running.err; !errors.Is(err, agent.ErrDeparted) {
			t.Errorf("the agent exited with %v, want a departure", err)
		}
		if in, err := out.db.Status(t.Context()); err != nil || in.Running {
			t.Errorf("the node's database is still running (%v, %v)", in.Running, err)
		}
		l.until("three nodes", 5*time.Minute, settled(3))

		stays := func(how string) {
			t.Helper()
			out.start()
			time.Sleep(time.Minute)
			if r, _, ok := l.report(); !ok || len(r.State.Members) != 3 {
				t.Errorf("%s it is a member again\n%s", how, describe(r, ok))
			}
			_ = out.stop()
		}
		certificates := out.cfg.TLS.Dir
		out.wipe()
		out.cfg.TLS.Dir = certificates
		stays("with an empty data directory and its old certificate")
		out.wipe() // gets a new certificate from the CA
		stays("with a certificate of the authority")
	})
}

// Every member gets a new key, an offline member when it returns, and none is locked out.
func TestKeysAreRenewed(t *testing.T) {
	inLab(t, 23, three, func(t *testing.T, l *lab) {
		before, leader := l.form()
		time.Sleep(10 * time.Second)
		away := l.others(leader)[0]
		away.crash()
		backend, ok := leader.backend()
		if !ok {
			t.Fatal("the leader does not serve")
		}
		if err := backend.Request(t.Context(), model.Request{Kind: model.RequestKeys, By: "a person"}); err != nil {
			t.Fatal(err)
		}
		l.until("it waits for the one that is away", time.Minute, func(r model.Report) bool {
			return slices.ContainsFunc(r.Decision.Waits, func(w model.Wait) bool { return strings.Contains(w.Reason, "waiting for "+away.name) })
		})
		away.start()
		after, _ := l.until("renewed", 5*time.Minute, func(r model.Report) bool { return settled(3)(r) && r.State.Renewal == nil })
		for id, m := range after.State.Members {
			if old := before.State.Members[id].Keys; len(m.Keys) != 1 || slices.Contains(old, m.Keys[0]) {
				t.Errorf("%s has the keys %v, before %v", m.Name, m.Keys, old)
			}
		}
		if after.State.Primary != before.State.Primary || after.View.Term < before.View.Term {
			t.Errorf("primary %+v, before %+v", after.State.Primary, before.State.Primary)
		}
	})
}

// Certificates expire while a host is offline. The host is still recognized by its key.
func TestMemberWithExpiredCertificateRejoins(t *testing.T) {
	testflag.Slow(t)
	inLab(t, 22, three, func(t *testing.T, l *lab) {
		for _, h := range l.hosts {
			h.certify(10 * time.Minute)
		}
		_, leader := l.form()
		away := l.others(leader)[0]
		away.crash()
		time.Sleep(11 * time.Minute)
		id, err := identity.Open(away.cfg.TLS.Dir, l.log)
		if err != nil || time.Now().Before(id.NotAfter()) {
			t.Fatalf("the certificate is valid until %s (%v), and the time is %s", id.NotAfter(), err, time.Now())
		}
		away.start()
		l.until("whole again, with a certificate that is good", 5*time.Minute, func(r model.Report) bool {
			return settled(3)(r) && time.Now().Before(id.NotAfter())
		})
	})
}

// A node that cannot renew its certificate warns in time and keeps running. The warning clears
// after the renewal.
func TestFailedCertificateRenewalIsReported(t *testing.T) {
	testflag.Slow(t)
	inLab(t, 24, three, func(t *testing.T, l *lab) {
		for _, h := range l.hosts {
			h.certify(10 * time.Minute)
		}
		_, leader := l.form()
		stuck := l.others(leader)[0]
		says := func(words string) func(model.Report) bool {
			return func(r model.Report) bool {
				for id, v := range r.View.Nodes {
					told := strings.Join(v.Status.Problems, "; ")
					if name := r.State.Members[id].Name; name != stuck.name && told != "" {
						t.Fatalf("%s has problems: %s", name, told)
					} else if name == stuck.name && (words == "" && told != "" || !strings.Contains(told, words)) {
						return false
					}
				}
				return settled(3)(r)
			}
		}
		// Even root cannot replace a directory with a file.
		file := filepath.Join(stuck.cfg.TLS.Dir, "node.crt")
		if err := errors.Join(os.Remove(file), os.MkdirAll(filepath.Join(file, "in the way"), 0o700)); err != nil {
			t.Fatal(err)
		}
		r, _ := l.until("told that it ends", time.Hour, says("certificate expires at "))
		if c := r.View.Nodes[l.id(r, stuck.name)].Status.Certificate; time.Until(c.Ends) < 2*time.Minute || !c.Overdue.Before(time.Now()) {
			t.Errorf("the warning at %s reports %+v", time.Now(), c)
		}
		l.until("expiry is reported", time.Hour, says("certificate expired at "))
		if err := os.RemoveAll(file); err != nil {
			t.Fatal(err)
		}
		r, _ = l.until("renewed", 5*time.Minute, says(""))
		if c := r.View.Nodes[l.id(r, stuck.name)].Status.Certificate; !time.Now().Before(c.Ends) || !c.Overdue.IsZero() {
			t.Errorf("after the renewal at %s the status is %+v", time.Now(), c)
		}
	})
}

// A host cloned from another host's disk does not replace the original.
func TestClonedDiskDoesNotReplaceMember(t *testing.T) {
	inLab(t, 24, three, func(t *testing.T, l *lab) {
		before, leader := l.form()
		time.Sleep(10 * time.Second) // virtual; lets every node publish its key
		original, copied := l.others(leader)[0], l.host("n4")
		raw, err := os.ReadFile(filepath.Join(original.dir, "node-id"))
		if err == nil {
			err = os.WriteFile(filepath.Join(copied.dir, "node-id"), raw, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
		copied.start()
		time.Sleep(time.Minute)
		r, _, ok := l.report()
		if m, found := r.State.Member("n4"); !ok || found {
			t.Errorf("the copy is a member: %+v\n%s", m, describe(r, ok))
		}
		id := l.id(before, original.name)
		if now, then := r.State.Members[id], before.State.Members[id]; now.Name != then.Name || now.Address != then.Address || !r.View.Nodes[id].Reachable {
			t.Errorf("%s was %+v, and is %+v", original.name, then, now)
		}
		_ = copied.stop()
	})
}

// A running member switches to a new key if the cluster has admitted that key for its name.
func TestMemberSwitchesToNewlyAdmittedKey(t *testing.T) {
	inLab(t, 26, three, func(t *testing.T, l *lab) {
		r, leader := l.form()
		time.Sleep(10 * time.Second) // virtual; lets every node publish its key
		member := l.others(leader)[0]
		req, private, err := identity.NewRequest(member.name)
		if err != nil {
			t.Fatal(err)
		}
		key, err := identity.KeyOf(req)
		if err != nil {
			t.Fatal(err)
		}
		cert, err := l.ca.Sign(member.name, req, time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		backend, ok := leader.backend()
		if !ok {
			t.Fatal("the leader does not serve")
		}
		admit := model.Request{Kind: model.RequestAdmit, Node: member.name, Key: key, For: model.Duration(time.Hour), By: "a person"}
		if err := errors.Join(backend.Request(t.Context(), admit), identity.WriteNode(member.cfg.TLS.Dir, l.ca.CertPEM(), cert, private)); err != nil {
			t.Fatal(err)
		}
		id := l.id(r, member.name)
		l.until("known by its new key", 5*time.Minute, func(r model.Report) bool {
			return slices.Contains(r.State.Members[id].Keys, key) && settled(3)(r)
		})
	})
}

func TestRequestOutlastsALeadershipTransfer(t *testing.T) {
	inLab(t, 1, []string{"n1", "n2", "n3"}, func(t *testing.T, l *lab) {
		r, leader := l.form()
		target, asked := l.others(leader)[0], l.others(leader)[1]
		from, _ := leader.backend()
		through, _ := asked.backend()
		target.crash() // it falls behind, so the transfer lasts until its timeout
		if err := from.Request(t.Context(), model.Request{Kind: model.RequestPause, By: "an operator"}); err != nil {
			t.Fatal(err)
		}
		ended := make(chan error, 1)
		go func() { ended <- agent.TransferLeadership(t.Context(), from, string(l.id(r, target.name))) }()
		synctest.Wait()
		if err := agent.Control(through).Request(t.Context(), model.Request{Kind: model.RequestResume, By: "an operator"}); err != nil {
			t.Error(err)
		}
		<-ended
	})
}
