package election

import (
	"ferryman/agent/state/ancestry"
	"ferryman/model"
)

// Node is a node whose current position is known.
type Node struct {
	ID   model.NodeID
	Name string
	ancestry.Rank

	Candidate    bool   // otherwise it only supplies evidence
	Ineligible   string // why the candidate cannot be promoted now
	Primary      bool   // it has the data of the last primary
	Synchronous  bool   // it counts toward Policy.Required
	Inconclusive string // why its position does not show which writes it has confirmed
	Excluded     bool   // its settings forbid a promotion, so the policy may give up its extra writes
	Supplies     bool   // it cannot be promoted, but a candidate must fetch its extra writes
	Dispensable  bool   // a candidate need not have reached its position
	Replicates   bool   // it can send or fetch writes now

	// The remaining fields rank candidates, most important first.
	Inactive     bool // it is leaving or in maintenance
	Stopped      bool // it may come up with less than it reported
	Unfit        bool // it would reject writes, lacks what the data need, or could not hold a lease
	Failed       bool // it is the primary that is being replaced
	Uncertified  bool // clients that verify the cluster's certificates would refuse it
	Unapplied    bool // its replay is delayed or paused, which prolongs a promotion
	WrongVersion bool
	Slots        int // how many logical replication slots would survive its promotion
	Priority     int
	Updating     bool
	Leader       bool // of Raft; losing both roles with one host prolongs a failover
}

// NewNode builds a Node from a member, its settings and its status.
func NewNode(m model.Member, settings model.NodeSettings, svc model.ServiceStatus) Node {
	in, slots := svc.LastKnown(), 0
	for _, s := range in.Slots.List() {
		if s.Usable {
			slots++
		}
	}
	return Node{
		ID: m.ID, Name: m.Name, Rank: ancestry.Rank{HasData: in.Initialised, Place: model.Place{Position: in.Position}},
		Candidate: settings.Promotable(), Excluded: !settings.Promotable(), Priority: settings.FailoverPriority,
		Inactive: m.Want != model.WantActive, Unfit: in.Refuses != "" || svc.Unit.Unfit != "" || len(in.Lacks) > 0,
		Unapplied: in.Unapplied, Slots: slots,
	}
}

// score is higher for the better candidate. A primary that has not failed wins every tie.
func (n Node) score() []int {
	unless := func(drawback bool) int {
		if drawback {
			return 0
		}
		return 1
	}
	return []int{unless(!n.Primary || n.Failed), unless(n.Order == 0), unless(n.Inactive), unless(n.Stopped),
		unless(n.Unfit), unless(n.Failed), unless(n.Uncertified), unless(n.Unapplied), unless(n.WrongVersion),
		n.Slots, n.Priority, unless(n.Updating), n.Rough(), unless(n.Leader)}
}
