package harness

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/internal/sandbox"
	"ferryman/model"
)

// AutomaticFailover returns the policy for automatic failover with the given lease.
func AutomaticFailover(lease time.Duration) model.FailoverPolicy {
	return model.FailoverPolicy{Mode: model.FailoverAutomatic, LeaseTTL: model.Duration(lease)}
}

// Idle returns a condition that holds when the cluster matches doc and no step is open.
func Idle(doc model.Document, version string) func(model.Report) error {
	return func(r model.Report) error {
		if err := sandbox.Settled(doc, version)(r); err != nil {
			return err
		}
		if r.State.Switchover != nil {
			return errors.New("a switchover is under way")
		}
		for id, m := range r.State.Members {
			if !r.View.Nodes[id].CaughtUp || m.Want != model.WantActive {
				return fmt.Errorf("%s has not caught up, or is wanted %s", m.Name, m.Want)
			}
		}
		for _, st := range r.State.Ledger {
			if st.Open() {
				return fmt.Errorf("step %d, %s, is open", st.ID, st.Op)
			}
		}
		return nil
	}
}

// EventLog formats the cluster's events and open steps for a failure message.
func EventLog(r model.Report) string {
	var b strings.Builder
	for _, e := range r.State.Events {
		fmt.Fprintf(&b, "%s %s\n", e.Time.Format("15:04:05.000"), e.Text)
	}
	for _, st := range r.State.Ledger {
		if st.Open() {
			fmt.Fprintf(&b, "open: step %d, %s on %s, attempt %d\n", st.ID, st.Op, st.Node, st.Attempt)
		}
	}
	return b.String()
}

// Names returns the sorted names of the members.
func Names(r model.Report) []string {
	var out []string
	for _, m := range r.State.Members {
		out = append(out, m.Name)
	}
	slices.SortFunc(out, func(a, b string) int { return cmp.Or(cmp.Compare(len(a), len(b)), cmp.Compare(a, b)) })
	return out
}

// NameOf returns the name of a member.
func NameOf(r model.Report, id model.NodeID) string { return r.State.Members[id].Name }

// StatusOf returns the last status that the named node reported.
func StatusOf(t *testing.T, r model.Report, name string) model.NodeStatus {
	t.Helper()
	m, ok := r.State.Member(name)
	if !ok {
		t.Fatalf("%s is no member", name)
	}
	return r.View.Nodes[m.ID].Status
}

// StartID returns the start ID of the named node's database process.
func StartID(t *testing.T, r model.Report, name string) string {
	t.Helper()
	services := StatusOf(t, r, name).Services
	if len(services) != 1 || services[0].Unit.StartID == "" {
		t.Fatalf("%s reports %+v, not one service that runs", name, services)
	}
	return services[0].Unit.StartID
}

// FailoverArmed extends quiet: automatic failover is active with this lease and number of copies.
func FailoverArmed(idle func(model.Report) error, length model.Duration, copies int) func(model.Report) error {
	return func(r model.Report) error {
		if err := idle(r); err != nil {
			return err
		}
		p := r.State.Primary
		switch {
		case r.State.Failover != nil:
			return errors.New("a failover is under way")
		case p.Lease == nil || !p.Lease.Enforced:
			return errors.New("failover is not automatic in force")
		case p.Lease.Length != length:
			return fmt.Errorf("the lease is %s", p.Lease.Length)
		case p.SyncReplicas != copies:
			return fmt.Errorf("%d others hold each write, not %d", p.SyncReplicas, copies)
		case p.History == "":
			return errors.New("it is not known what the primary began")
		case r.View.Self == p.Node:
			return errors.New("the Raft leader is beside the primary")
		}
		for id := range r.State.Members { // Redis begins another with its first replica, which is committed a moment later
			if h := r.View.Nodes[id].Status.Services[0].Instance.History; h != p.History {
				return fmt.Errorf("%s is of history %s, and %s is committed", r.State.Members[id].Name, h, p.History)
			}
		}
		return nil
	}
}

// FailoverReady extends watching: no longer lease from an earlier period can delay a failover.
func FailoverReady(armed func(model.Report) error) func(model.Report) error {
	return func(r model.Report) error {
		err := armed(r)
		if p := r.State.Primary; err == nil && p.Lease.Longest != p.Lease.Length {
			err = fmt.Errorf("a lease of %s may still run", p.Lease.Longest)
		}
		return err
	}
}

// PrimaryHost returns the name of the primary's node.
func PrimaryHost(r model.Report) string { return NameOf(r, r.State.Primary.Node) }

// Replicas returns the names of all members but the primary.
func Replicas(r model.Report) []string {
	return slices.DeleteFunc(Names(r), func(n string) bool { return n == PrimaryHost(r) })
}

// CheckAgentVersion fails the test unless every agent runs the version.
func CheckAgentVersion(t *testing.T, r model.Report, version string) {
	t.Helper()
	for _, name := range Names(r) {
		if got := StatusOf(t, r, name).Agent.Version; got != version {
			t.Errorf("%s runs agent %s, want %s\n%s", name, got, version, EventLog(r))
		}
	}
}
