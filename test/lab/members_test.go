//go:build lab

package lab

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/agent/cluster"
	"ferryman/agent/identity"
	"ferryman/agent/state"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// membershipTest is a lab of five hosts, four of which form a cluster. n1 bootstraps the cluster
// and is later stolen. n5 serves as the thief's host, and then as a new member.
type membershipTest struct {
	redisCluster
	released   string // the agent that bootstraps the cluster; empty for this build
	generation int
}

const (
	stolen = "n1"
	spare  = "n5"
)

// publish publishes a desired state with this number of nodes.
func (m *membershipTest) publish(t *testing.T, nodes int) {
	t.Helper()
	m.generation++
	plaintext := "tls: {managed: false}, "
	if m.released != "" { // the first release rejects the key, and its clusters stay without TLS
		plaintext = ""
	}
	m.put(t, "api", map[string]string{"/etc/ferryman/next.yaml": fmt.Sprintf("{cluster: orders, generation: %d, nodes: %d, database: {engine: redis, %sfailover: {mode: automatic}}, rollout: {canary: 0, minHealthy: 2s}}\n", m.generation, nodes, plaintext)})
	m.run(t, "api", "mv /etc/ferryman/next.yaml /etc/ferryman/desired.yaml")
}

const (
	tlsDir       = "/var/lib/ferryman/tls"
	preissuedDir = "/var/lib/ferryman/" + spare + "-tls" // on n1
	asAgent      = "runuser -u redis -- "
	startAgent   = "systemctl enable --quiet --now ferryman"
	joinAgent    = asAgent + "ferryman join --token-file /srv/token 2>&1"
)

// prepare installs and configures all hosts for a cluster of this size.
func (m *membershipTest) prepare(t *testing.T, nodes int) {
	t.Helper()
	m.installAPIServer(t, serverFiles)
	m.publish(t, nodes)
	m.run(t, "api", startServer)
	for _, h := range labHosts {
		m.copy(t, h, "/srv/ferryman.deb", deb(t))
	}
	m.onAll(t, "("+installStopped("redis-server")+"; "+aptInstall+"/srv/ferryman.deb) 2>&1")
	for _, h := range labHosts {
		m.configure(t, h)
		if m.released != "" && h != spare {
			m.copy(t, h, "/usr/bin/ferryman.new", m.released)
			m.run(t, h, "mv /usr/bin/ferryman.new /usr/bin/ferryman")
		}
	}
	m.onAll(t, "chgrp -R ferryman /etc/ferryman; chmod -R go-w /etc/ferryman; ferryman setup 2>&1")
}

// bootstrap creates the cluster. The bootstrap node also issues a certificate for n5 in advance.
func (m *membershipTest) bootstrap(t *testing.T) {
	t.Helper()
	m.prepare(t, 4)
	m.run(t, stolen, asAgent+"ferryman init orders && "+asAgent+"ferryman certs issue "+spare+" --dir "+preissuedDir+" && "+startAgent)
	for _, h := range labHosts[1:4] {
		m.put(t, h, map[string]string{"/srv/token": m.joinToken(t, stolen)})
	}
	m.onEach(t, joinAgent+" && "+startAgent, labHosts[1:4]...)
}

// configure writes a host's configuration, which lists all five hosts under join.
func (m *membershipTest) configure(t *testing.T, host string) {
	t.Helper()
	files := maps.Clone(hostFiles)
	files["/etc/ferryman/agent.yaml"] = strings.Replace(files["/etc/ferryman/agent.yaml"], `"n3:7440"`, `"n3:7440", "n4:7440", "n5:7440"`, 1)
	m.put(t, host, files)
}

// joinToken creates a join token on a host.
func (m *membershipTest) joinToken(t *testing.T, host string) string {
	t.Helper()
	return m.run(t, host, "timeout 60 sh -c 'until ferryman certs token 2>/dev/null; do sleep 0.1; done'") // it may have no leader yet
}

// Under writes, hosts join a cluster, are revoked, stay down until their certificates expire, and
// are permanently lost.
func TestMembershipChangesOnHosts(t *testing.T) {
	m := &membershipTest{redisCluster: newRedisCluster(t), released: os.Getenv("FERRYMAN_RELEASED")}
	if len(labHosts) != 5 {
		t.Fatalf("the lab has the hosts %v, want five: scripts/lab/lab run 5", labHosts)
	}
	began := time.Now()
	m.bootstrap(t)
	m.awaitHealthy(t)
	t.Logf("four hosts formed a cluster in %s", time.Since(began).Round(100*time.Millisecond))
	rec := harness.StartRecorder(t, m.report, "a", harness.Acknowledged, harness.OpenAuthRedis)
	m.runWriteScenarios(t, rec, []writeScenario{
		{"upgrade from an older release", m.upgradeFromRelease},
		{"a stolen host is revoked", m.revokeStolenHost},
		{"certificates expire", m.expireCertificates},
		{"permanent loss of quorum", m.recoverFromQuorumLoss},
	})
}

// upgradeFromRelease replaces agents of the first release, each of which holds the CA key, with
// this build, all at once.
func (m *membershipTest) upgradeFromRelease(t *testing.T, rec *harness.Recorder) {
	before, at := m.awaitHealthy(t), time.Now()
	hosts := harness.Names(before)
	if m.released != "" {
		for _, h := range hosts {
			if _, err := os.Stat(hostPath(h, tlsDir+"/ca.key")); err != nil {
				t.Errorf("the older release left no CA key on %s: %v", h, err)
			}
		}
		m.onEach(t, aptInstall+"--reinstall /srv/ferryman.deb 2>&1", hosts...)
		m.onEach(t, "systemctl stop ferryman", hosts...)
		m.onEach(t, "systemctl start ferryman", hosts...)
	}
	harness.Fast.Until(t, "no host has the CA key", func() error {
		for _, h := range hosts {
			if _, err := os.Stat(hostPath(h, tlsDir+"/ca.key")); !errors.Is(err, fs.ErrNotExist) {
				return fmt.Errorf("%s still has the key (%v)", h, err)
			}
		}
		return nil
	})
	m.awaitWith(t, harness.Fast, "the state format is raised", harness.FormatIs(state.Format))
	r := m.awaitHealthy(t)
	t.Logf("agents were upgraded from %s to %s in %s; the longest time without a write was %s", harness.StatusOf(t, before, stolen).Agent.Version, harness.StatusOf(t, r, stolen).Agent.Version,
		time.Since(at).Round(100*time.Millisecond), m.gapSince(rec, at))
}

// revokeStolenHost revokes n1 while another host is down. The thief then tries to rejoin with n1's
// disk in several ways.
func (m *membershipTest) revokeStolenHost(t *testing.T, rec *harness.Recorder) {
	r := m.awaitHealthy(t)
	stay := slices.DeleteFunc(harness.Names(r), func(n string) bool { return n == stolen })
	// To keep the quorum, the non-voter is away, unless the upgrade has left that role to n1.
	away := stay[max(0, slices.IndexFunc(stay, func(n string) bool { return r.View.Raft[idOf(r, n)] != model.Voter }))]
	stay = slices.DeleteFunc(stay, func(n string) bool { return n == away })
	if harness.PrimaryHost(r) == stolen {
		if out, err := m.try(away, "ferryman", "leave", stolen, "--revoke", "--yes"); err == nil || !strings.Contains(out, "run `ferryman switchover` first") {
			t.Errorf("revoking the primary was not refused: %v, %s", err, out)
		}
	}
	if !slices.Contains(stay, harness.PrimaryHost(r)) {
		m.ferryman(t, away, "switchover "+stay[0])
		m.awaitHealthy(t)
	}
	token := m.joinToken(t, stolen)
	m.lab(t, "kill", stolen)
	m.lab(t, "kill", away)
	m.awaitWith(t, harness.Fast, away+" is reported as unreachable", func(r model.Report) error { // otherwise it would be chosen to replace the revoked voter
		if r.View.Nodes[idOf(r, away)].Reachable {
			return errors.New("it is still reported as reachable")
		}
		return nil
	})
	m.ferryman(t, stay[0], "leave "+stolen+" --revoke --yes --reason stolen")
	m.publish(t, 3)
	before, had := m.currentReport(t), raftPositionOn(t, stolen)
	m.run(t, spare, "rm -r /var/lib/ferryman /var/lib/redis /etc/ferryman")
	for _, dir := range []string{"/var/lib/ferryman", "/var/lib/redis", "/etc/ferryman"} {
		if out, err := exec.Command("cp", "-a", hostPath(stolen, dir), filepath.Dir(hostPath(spare, dir))).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}

	for _, other := range stay {
		m.lab(t, "cut", away, other)
		m.lab(t, "cut", stolen, other)
	}
	m.checkIntruderIgnored(t, rec, before, "the stolen host contacts the host that was down", func() {
		m.lab(t, "start", away)
		m.lab(t, "start", stolen)
		harness.Fast.Until(t, away+" has a connection from the stolen host", func() error {
			out, err := m.try(away, "ss", "-Htn", "state", "established", "( sport = :7440 )")
			if err == nil && !strings.Contains(out, addressOf(stolen)) {
				err = errors.New(out)
			}
			return err
		})
		m.lab(t, "heal")
		m.awaitExit(t, stolen)
	})
	if now := raftPositionOn(t, stolen); now != had {
		t.Errorf("the stolen disk has Raft position %+v, and had %+v", now, had)
	}
	m.awaitHealthy(t)

	m.checkIntruderIgnored(t, rec, before, "the stolen disk in another host", func() {
		m.run(t, spare, "sed -i '/^node:/s/n1:7440/n5:7440/; s/"+addressOf(stolen)+"/"+addressOf(spare)+"/' /etc/ferryman/agent.yaml; "+startAgent+" --no-block")
		m.awaitExit(t, spare)
	})
	if now := raftPositionOn(t, spare); now != had {
		t.Errorf("the stolen disk has Raft position %+v, and had %+v", now, had)
	}

	m.checkIntruderIgnored(t, rec, before, "another name with a certificate issued in advance", func() {
		m.clearAgentData(t, spare)
		m.configure(t, spare)
		m.run(t, spare, "cp -a /srv/old"+preissuedDir+" "+tlsDir+"; systemctl start --no-block ferryman")
		m.awaitLog(t, spare, "cannot join a cluster yet")
		m.run(t, spare, "systemctl stop ferryman")
	})
	m.checkIntruderIgnored(t, rec, before, "an old join token", func() {
		m.clearAgentData(t, spare)
		m.put(t, spare, map[string]string{"/srv/token": token})
		if out, err := m.try(spare, "sh", "-euc", joinAgent); err == nil || !strings.Contains(out, "already used, has expired or belongs to another cluster") {
			t.Errorf("the old join token was not refused: %v, %s", err, out)
		}
	})
}

// clearAgentData moves the agent's data away, as docs/operations/troubleshooting.md describes.
func (m *membershipTest) clearAgentData(t *testing.T, host string) {
	t.Helper()
	m.run(t, host, "rm -rf /srv/old; mkdir -p /srv/old/var/lib/ferryman; cd /var/lib/ferryman; find . -mindepth 1 -maxdepth 1 -exec mv -t /srv/old/var/lib/ferryman {} +")
}

// awaitLog waits until a host's agent has logged a text since its last start.
func (m *membershipTest) awaitLog(t *testing.T, host, words string) {
	t.Helper()
	harness.Fast.Until(t, host+" logs: "+words, func() error {
		out, err := m.try(host, "sh", "-c", "journalctl --no-pager --output=cat _SYSTEMD_INVOCATION_ID=$(systemctl show --value --property=InvocationID ferryman)")
		if err == nil && !strings.Contains(out, words) {
			err = errors.New(out)
		}
		return err
	})
}

// raftPosition is the term and the last log index that Raft has stored.
type raftPosition struct{ term, last uint64 }

// raftPositionOn reads the Raft position of a host whose agent is stopped.
func raftPositionOn(t *testing.T, host string) (has raftPosition) {
	t.Helper()
	dir := t.TempDir()
	if err := os.CopyFS(filepath.Join(dir, "raft"), os.DirFS(hostPath(host, "/var/lib/ferryman/raft"))); err != nil {
		t.Fatal(err)
	}
	stores, err := cluster.OnDisk(dir, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer stores.Close()
	has.last, err = stores.Logs.LastIndex()
	term, termErr := stores.Stable.GetUint64([]byte("CurrentTerm"))
	if err := errors.Join(err, termErr); err != nil {
		t.Fatal(err)
	}
	has.term = term
	return has
}

func idOf(r model.Report, name string) model.NodeID {
	m, _ := r.State.Member(name)
	return m.ID
}

// awaitExit waits until the agent of a host has exited without a restart, and its database with it.
func (m *membershipTest) awaitExit(t *testing.T, host string) {
	t.Helper()
	harness.Fast.Until(t, host+" exits", func() error {
		out, _ := m.try(host, "systemctl", "show", "--property=ActiveState,ExecMainStatus", "ferryman", "redis-server")
		if strings.Count(out, "ActiveState=inactive") != 2 || !strings.Contains(out, fmt.Sprintf("ExecMainStatus=%d", model.ExitStay)) {
			return errors.New(out)
		}
		return nil
	})
}

// checkIntruderIgnored runs try, an attempt by a revoked host to rejoin. Writes must continue on
// the same primary, and the intruder must get neither membership nor a step.
//
// It does not compare Raft terms, because a busy machine also causes elections. Callers check the
// intruder's own term with raftPositionOn instead.
func (m *membershipTest) checkIntruderIgnored(t *testing.T, rec *harness.Recorder, before model.Report, what string, try func()) {
	t.Helper()
	began := time.Now()
	try()
	rec.AwaitWrite(t)
	r := m.currentReport(t)
	if r.State.Primary.Epoch != before.State.Primary.Epoch {
		t.Errorf("%s: the epoch is %d, and was %d\n%s", what, r.State.Primary.Epoch, before.State.Primary.Epoch, harness.EventLog(r))
	}
	stay := slices.DeleteFunc(harness.Names(before), func(n string) bool { return n == stolen })
	for id, member := range r.State.Members {
		if !slices.Contains(stay, member.Name) && !(member.Lost && member.Want == model.WantLeaving) {
			t.Errorf("%s: %s is a member, %s", what, member.Name, id)
		}
	}
	for _, st := range r.State.Steps {
		if _, known := before.State.Members[st.Node]; st.ID > before.State.LastStep && (!known || before.State.Members[st.Node].Name == stolen) && !st.Op.ByLeader() {
			t.Errorf("%s: step %d (%s) is for the intruder", what, st.ID, st.Op)
		}
	}
	t.Logf("%s: refused after %s; members are %v, votes %v; the longest time without a write was %s", what, time.Since(began).Round(100*time.Millisecond),
		harness.Names(r), maps.Clone(r.View.Raft), m.gapSince(rec, began))
}

// certificateExpiry returns when a host's certificate expires.
func certificateExpiry(t *testing.T, host string) time.Time { return certificateOf(t, host).NotAfter }

func certificateOf(t *testing.T, host string) *x509.Certificate {
	t.Helper()
	raw, err := os.ReadFile(hostPath(host, tlsDir+"/node.crt"))
	if err != nil {
		t.Fatal(err)
	}
	block, _ := pem.Decode(raw)
	c, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// expireCertificates installs certificates that are valid for at most a minute. Two hosts renew
// theirs while that of the third, which is down, expires. Then all hosts stay down until every
// certificate has expired.
func (m *membershipTest) expireCertificates(t *testing.T, rec *harness.Recorder) {
	before := m.awaitHealthy(t)
	life := time.Duration(harness.Rounds(15, 60)) * time.Second
	hosts := harness.Names(before)
	for _, h := range hosts {
		key, err := os.ReadFile(hostPath(h, tlsDir+"/node.key"))
		if err != nil {
			t.Fatal(err)
		}
		cert, err := identity.SignSelf(identity.Peer{Cluster: before.State.Cluster, Name: h}, key, life)
		if err != nil {
			t.Fatal(err)
		}
		file := hostPath(h, tlsDir+"/node.crt")
		if err := errors.Join(os.WriteFile(file+".new", cert, 0o644), os.Rename(file+".new", file)); err != nil {
			t.Fatal(err)
		}
	}
	began := time.Now()
	m.joinToken(t, hosts[0]) // a Raft commit makes agents reload certificates
	off := harness.Replicas(before)[0]
	m.lab(t, "kill", off)
	harness.Fast.Until(t, "the certificate has expired on "+off+", and was renewed on the others", func() error {
		for _, h := range hosts {
			if ends := certificateExpiry(t, h); (h == off) != time.Now().After(ends) || h != off && !ends.After(began.Add(life)) {
				return fmt.Errorf("the certificate of %s expires at %s", h, ends)
			}
		}
		return nil
	})
	rec.AwaitWrite(t)
	r := m.currentReport(t)
	if r.State.Primary.Epoch != before.State.Primary.Epoch {
		t.Errorf("the epoch is %d, and was %d\n%s", r.State.Primary.Epoch, before.State.Primary.Epoch, harness.EventLog(r))
	}
	for _, h := range hosts {
		if h == off {
			continue
		}
		if out := m.run(t, h, fmt.Sprintf("journalctl --no-pager --output=cat --unit=ferryman --since=@%d | grep -i 'bad certificate\\|has expired or is not yet valid\\|the primary lease expired' || true", began.Unix())); out != "" {
			t.Errorf("%s was refused, or lost its lease: %s", h, out)
		}
	}
	t.Logf("certificates valid for %s were renewed; the term is %d, and was %d; the longest time without a write was %s", life, r.View.Term, before.View.Term, m.gapSince(rec, began))
	m.lab(t, "start", off)
	m.awaitValidCertificates(t, hosts)

	for _, h := range hosts {
		m.lab(t, "kill", h)
	}
	m.awaitExpiry(t, hosts)
	m.startHosts(t, rec, hosts)
	m.awaitValidCertificates(t, hosts)
}

// awaitExpiry waits until the hosts' certificates have expired.
func (m *membershipTest) awaitExpiry(t *testing.T, hosts []string) {
	t.Helper()
	harness.Fast.Until(t, "all certificates have expired", func() error {
		for _, h := range hosts {
			if ends := certificateExpiry(t, h); !time.Now().After(ends) {
				return fmt.Errorf("the certificate of %s expires at %s", h, ends)
			}
		}
		return nil
	})
}

// startHosts boots hosts with expired certificates at the same time, and waits for a write.
func (m *membershipTest) startHosts(t *testing.T, rec *harness.Recorder, hosts []string) {
	t.Helper()
	at := time.Now()
	var starts sync.WaitGroup
	for _, h := range hosts {
		starts.Go(func() {
			if out, err := exec.Command(m.script, "start", h).CombinedOutput(); err != nil {
				t.Errorf("start %s: %v: %s", h, err, out)
			}
		})
	}
	starts.Wait()
	harness.Fast.Until(t, "writes succeed again", func() error { return rec.WroteSince(at) })
	t.Logf("with all certificates expired, writes resumed %s after the hosts were started", time.Since(at).Round(100*time.Millisecond))
}

// awaitValidCertificates waits until the cluster is healthy and the hosts' certificates are valid.
func (m *membershipTest) awaitValidCertificates(t *testing.T, hosts []string) {
	t.Helper()
	m.awaitHealthy(t)
	harness.Fast.Until(t, "all certificates are valid", func() error {
		for _, h := range hosts {
			if ends := certificateExpiry(t, h); time.Now().After(ends) {
				return fmt.Errorf("the certificate of %s expired at %s", h, ends)
			}
		}
		return nil
	})
}

// recoverFromQuorumLoss permanently loses two of three hosts, and recovers from the third as
// docs/availability/quorum-loss.md describes. A replica is lost first, so that the survivor has
// every acknowledged write.
func (m *membershipTest) recoverFromQuorumLoss(t *testing.T, rec *harness.Recorder) {
	before := m.awaitHealthy(t)
	if slices.Contains(harness.Names(before), stolen) { // the earlier scenarios were not selected
		m.ferryman(t, "n2", "leave "+stolen+" --yes")
		m.publish(t, 3)
		before = m.awaitHealthy(t)
	}
	gone, left := harness.Replicas(before)[0], harness.Replicas(before)[1]
	m.lab(t, "kill", gone)
	rec.AwaitWrite(t)
	at := time.Now()
	m.lab(t, "kill", harness.PrimaryHost(before))
	m.run(t, left, "systemctl stop ferryman")
	out := m.run(t, left, asAgent+"ferryman recover </dev/null 2>&1")
	if !strings.Contains(out, "raft log term ") || !strings.Contains(out, "nothing was changed") {
		t.Errorf("recover printed: %s", out)
	}
	m.run(t, left, asAgent+"ferryman recover --yes --accept lost-writes,split-brain 2>&1; systemctl start ferryman")
	m.awaitWith(t, harness.Fast, left+" is the writable primary", func(r model.Report) error {
		if db, _ := harness.StatusOf(t, r, left).Service("db"); harness.PrimaryHost(r) != left || !db.Instance.Writable {
			return errors.New(harness.EventLog(r))
		}
		return nil
	})
	t.Logf("%s is serving alone %s after the others were lost", left, time.Since(at).Round(100*time.Millisecond))
	for _, h := range []string{stolen, spare} {
		m.clearAgentData(t, h)
		m.configure(t, h)
		m.put(t, h, map[string]string{"/srv/token": m.joinToken(t, left)})
	}
	m.onEach(t, joinAgent+" && "+startAgent, stolen, spare)
	rec.AwaitWrite(t)
	r := m.awaitHealthy(t)
	if got := harness.Names(r); !slices.Equal(got, slices.Sorted(slices.Values([]string{left, stolen, spare}))) {
		t.Errorf("members are %v", got)
	}
	t.Logf("three hosts are a cluster again %s after two were lost; no write was acknowledged for %s", time.Since(at).Round(100*time.Millisecond), m.gapSince(rec, at))
}
