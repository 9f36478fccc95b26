package election

import (
	"testing"

	"ferryman/agent/state/ancestry"
	"ferryman/model"
)

// replica returns a synchronous candidate at an offset of the current history.
func replica(name string, offset uint64, edits ...func(*Node)) Node {
	n := Node{
		ID: model.NodeID(name), Name: name, Rank: at(offset), Candidate: true, Synchronous: true, Replicates: true,
	}
	for _, edit := range edits {
		edit(&n)
	}
	return n
}

func at(offset uint64) ancestry.Rank {
	return ancestry.Rank{HasData: true, History: "h", Position: offset, Order: 2}
}

func excluded(n *Node)     { n.Candidate, n.Excluded = false, true }
func ineligible(n *Node)   { n.Ineligible = "it is in maintenance" }
func disconnected(n *Node) { n.Replicates = false }
func primary(n *Node)      { n.Primary, n.Synchronous = true, false }
func empty(n *Node)        { n.Rank = ancestry.Rank{} }

func TestDecideChoosesTheFailoverCandidate(t *testing.T) {
	nodes := func(all ...Node) Evidence { return Evidence{Nodes: all} }
	a, b := replica("a", 10), replica("b", 20)
	for _, tt := range []struct {
		name        string
		evidence    Evidence
		policy      Policy
		outcome     Outcome
		node, ahead model.NodeID
	}{
		{"no candidate", nodes(replica("a", 10, excluded)), Policy{}, Wait, "", ""},
		{"an ineligible candidate", nodes(replica("a", 10, ineligible)), Policy{Consent: true}, Wait, "a", ""},
		{"the most advanced wins", nodes(a, b), Policy{}, Promote, "b", ""},
		{"the most advanced also wins with consent", nodes(a, b), Policy{Consent: true}, Promote, "b", ""},
		{"the first wins a tie", nodes(a, replica("b", 10)), Policy{}, Promote, "a", ""},
		{"an ineligible node is ahead", nodes(a, replica("b", 20, ineligible)), Policy{}, Wait, "b", ""},
		{"consent skips an ineligible node that is ahead", nodes(a, replica("b", 20, ineligible)), Policy{Consent: true}, Promote, "a", ""},
		{"a dispensable node is ahead", nodes(a, replica("b", 20, ineligible, func(n *Node) { n.Dispensable = true })),
			Policy{}, Promote, "a", ""},
		{"the named node wins with consent", nodes(a, b), Policy{Named: "a", Consent: true}, Promote, "a", ""},
		{"the most advanced rival is reported", nodes(a, replica("c", 30), b), Policy{Named: "a"}, NeedsConsent, "a", "c"},
		{"an excluded candidate is reported last", nodes(replica("a", 10, excluded, ineligible, func(n *Node) { n.Candidate = true }),
			replica("b", 10)), Policy{Required: 3}, NeedsConsent, "b", ""},
		{"an empty node does not replace an excluded one", nodes(replica("a", 0, empty), replica("b", 20, excluded)),
			Policy{MaxLag: 100}, NeedsConsent, "a", "b"},

		{"enough replicas respond", nodes(a, b), Policy{Required: 2}, Promote, "b", ""},
		{"too few replicas respond", nodes(b), Policy{Required: 2}, NeedsConsent, "b", ""},
		{"an asynchronous replica does not count toward the quorum", nodes(replica("a", 10, func(n *Node) { n.Synchronous = false }), b),
			Policy{Required: 2}, NeedsConsent, "b", ""},
		{"an inconclusive replica does not count toward the quorum", nodes(replica("a", 10, func(n *Node) { n.Inconclusive = "diverged" }), b),
			Policy{Required: 2}, NeedsConsent, "b", ""},
		{"the former primary needs no quorum", nodes(replica("p", 20, primary)), Policy{Required: 2}, Promote, "p", ""},
		{"a former primary behind its earlier position needs consent", Evidence{[]Node{replica("p", 20, primary)}, []ancestry.Rank{at(21)}},
			Policy{Required: 2}, NeedsConsent, "p", ""},
		{"a former primary behind an excluded node needs consent", nodes(replica("p", 10, primary), replica("b", 20, excluded)),
			Policy{Required: 2}, NeedsConsent, "p", ""},

		{"catch up from an excluded node", nodes(a, replica("b", 20, excluded)), Policy{Required: 2}, CatchUp, "a", "b"},
		{"catch up from an excluded node even with consent", nodes(a, replica("b", 20, excluded)), Policy{Required: 3, Consent: true}, CatchUp, "a", "b"},
		{"no catch-up if the consent names the candidate", nodes(a, replica("b", 20, excluded)), Policy{Required: 2, Consent: true, Named: "a"}, Promote, "a", ""},
		{"no catch-up if the excluded node cannot send", nodes(a, replica("b", 20, excluded, disconnected)), Policy{Required: 2}, NeedsConsent, "a", ""},
		{"no catch-up if the candidate cannot fetch", nodes(replica("a", 10, disconnected), replica("b", 20, excluded)),
			Policy{Required: 2}, NeedsConsent, "a", ""},
		{"consent alone does not give up writes that the candidate cannot fetch",
			nodes(replica("p", 10, primary, disconnected), replica("b", 20, excluded)), Policy{Required: 1, Consent: true}, NeedsConsent, "p", "b"},
		{"an empty node does not hide that reason", nodes(replica("e", 0, empty, ineligible, disconnected),
			replica("a", 10, disconnected), replica("b", 20, excluded)), Policy{Required: 3, Consent: true}, NeedsConsent, "a", "b"},
		{"no catch-up if the quorum would still be missing", nodes(a, replica("b", 20, excluded)), Policy{Required: 3}, NeedsConsent, "a", ""},

		{"lag at the limit", nodes(a), Policy{Head: at(15).Place, MaxLag: 5}, Promote, "a", ""},
		{"lag above the limit", nodes(a), Policy{Head: at(16).Place, MaxLag: 5}, NeedsConsent, "a", ""},
		{"lag with consent", nodes(a), Policy{Head: at(16).Place, MaxLag: 5, Consent: true}, Promote, "a", ""},
		{"lag behind an excluded node", nodes(a, replica("b", 20, excluded)), Policy{MaxLag: 5}, NeedsConsent, "a", "b"},
		{"lag of unacknowledged writes", nodes(a), Policy{Required: 1, Head: at(16).Place}, Promote, "a", ""},
		{"lag of unconfirmed writes", nodes(a), Policy{Required: 1, Unconfirmed: true, Head: at(16).Place}, NeedsConsent, "a", ""},
		{"the primary does not lag behind itself", nodes(replica("p", 10, primary)), Policy{Head: at(16).Place}, Promote, "p", ""},
	} {
		if v := Decide(tt.evidence, tt.policy); v.Outcome != tt.outcome || v.Node != tt.node || v.Ahead != tt.ahead {
			t.Errorf("%s: got %+v, want outcome %d for %q with %q ahead", tt.name, v, tt.outcome, tt.node, tt.ahead)
		}
	}
}

// Each of a candidate's drawbacks outweighs all later ones together.
func TestCandidateRankingCriteriaApplyInOrder(t *testing.T) {
	drawbacks := []func(*Node){
		func(n *Node) { n.Order = 0 },
		func(n *Node) { n.Inactive = true },
		func(n *Node) { n.Stopped = true },
		func(n *Node) { n.Unfit = true },
		func(n *Node) { n.Failed = true },
		func(n *Node) { n.Uncertified = true },
		func(n *Node) { n.Unapplied = true },
		func(n *Node) { n.WrongVersion = true },
		func(n *Node) { n.Priority = -1 },
		func(n *Node) { n.Updating = true },
		func(n *Node) { n.Position = 0 },
		func(n *Node) { n.Leader = true },
	}
	for i, drawback := range drawbacks {
		a, b := replica("a", 1<<20, drawback), replica("b", 1<<20, drawbacks[i+1:]...)
		a.Dispensable, b.Dispensable = true, true
		if v := Decide(Evidence{Nodes: []Node{a, b}}, Policy{}); v.Node != "b" {
			t.Errorf("drawback %d: got %+v, want b", i, v)
		}
	}
}

func TestCopiesOfSlotsBreakTiesButNeverOutrankData(t *testing.T) {
	withCopy := NewNode(model.Member{}, model.NodeSettings{}, model.ServiceStatus{Instance: model.Instance{
		Slots: &model.LogicalSlots{All: []model.LogicalSlot{{Name: "cdc", Usable: true}, {Name: "late"}}}}})
	hasCopy := func(n *Node) { n.Slots = withCopy.Slots }
	preferred := func(n *Node) { n.Priority = 10 }
	for offset, want := range map[uint64]model.NodeID{100: "b", 101: "a"} {
		e := Evidence{Nodes: []Node{replica("a", offset, preferred), replica("b", 100, hasCopy)}}
		if got := Decide(e, Policy{}); got.Outcome != Promote || got.Node != want {
			t.Errorf("with a at %d: got %+v, want %s", offset, got, want)
		}
	}
}
