// Package recovery decides whether a part of a cluster may continue without the other members, and
// what it has to repeat if it does. It does no I/O. See docs/decisions/0010-recovery.md.
package recovery

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"ferryman/model"
)

// Silence is how long a host must have given no sign of life before a recovery may leave it out.
// It exceeds the intervals of the repository's heartbeat and of an idle leader's reports.
const Silence = 40 * time.Second

// FromBackups is the remedy if no survivor has the data.
const FromBackups = "restore the backups with `ferryman clusters create NAME --from-backups`"

// Evidence is what one observer knows about a recovery. It has either a Proposal or a Past.
type Evidence struct {
	Proposal *Proposal
	Past     *Past
	// Signs are signs of life. Those of a Proposal's survivors are ignored.
	Signs []Sign
}

// Sign shows that a host is running, or was running at the time of a past recovery.
type Sign struct {
	Node string
	// Fact is a predicate, such as "still reports to the api-server".
	Fact string
}

// Reports is the sign of a host that has told the api-server that it has no leader.
func Reports(node string) Sign { return Sign{node, "still reports to the api-server"} }

// LeaderReports is the sign of a new status report. It counts even if a survivor has that name.
func LeaderReports(node string) Sign { return Reports("the Raft leader " + node) }

// RenewsHeartbeat is the sign of a host that has answered a roll call.
func RenewsHeartbeat(node string) Sign {
	return Sign{node, "still renews the heartbeat in the backup repository"}
}

// Proposal is a recovery that an operator asks for.
type Proposal struct {
	// Survivors are the members that could be examined. The first would rebuild the cluster.
	Survivors []Survivor
	// State and Voters are from the Raft log of the first survivor. A saved state has no Voters.
	State  model.State
	Voters []model.NodeID
	// OnNode means that only the first survivor stays a member. The other hosts can rejoin with
	// their databases, so the first need not have all data.
	OnNode bool
	// Silent is for how long the observer would have noticed a Sign.
	Silent time.Duration
}

// Survivor is a member that could be examined.
type Survivor struct {
	ID   model.NodeID
	Name string
	// Term and Index are those of the last entry in its Raft log.
	Term, Index uint64
	// Leader is the Raft leader that it knows, if any.
	Leader      string
	HasDatabase bool
}

// Past is a recovery that has happened, as it concerns one node of the cluster before it.
type Past struct {
	At time.Time
	// Excludes reports that the recovered cluster does not have the node.
	Excludes bool
	// Known is the time of the latest recovery in the node's own state.
	Known time.Time
}

// Verdict is the judgement of a recovery.
type Verdict struct {
	// Refusal is why a proposed recovery is refused, or why a past one does not stop the node.
	Refusal error
	// Wait is how much longer the absent hosts must stay silent. The caller then asks again.
	Wait time.Duration
	// Costs need the operator's consent by name.
	Costs []model.Cost
}

// Stands reports whether the recovery is admitted. The node of a past one must then stop.
func (v Verdict) Stands() bool { return v.Refusal == nil && v.Wait == 0 }

// Judge decides whether a recovery may leave the absent members out. It is a pure function, which
// both forms of `ferryman recover` ask beforehand. The api-server, a leader that meets the
// recovered cluster and a returning host ask it afterwards, before they stop a former member.
func Judge(e Evidence) Verdict {
	p, signs := e.Proposal, e.Signs
	if p != nil {
		if err := p.checkLeader(); err != nil {
			return Verdict{Refusal: err}
		}
		signs = slices.DeleteFunc(slices.Clone(signs), func(s Sign) bool { return p.survives(s.Node) })
	}
	switch {
	case len(signs) > 0 && p != nil:
		return Verdict{Refusal: refuse("%s %s, so the absent hosts may be a partitioned majority, and a "+
			"recovery would cause split brain; repair the network, or power them off and try again in %s",
			signs[0].Node, signs[0].Fact, Silence)}
	case len(signs) > 0:
		return Verdict{Refusal: refuse("%s %s", signs[0].Node, signs[0].Fact)}
	case p == nil && (!e.Past.Excludes || !e.Past.At.After(e.Past.Known)):
		// A node that knows of the recovery may be a survivor that the lost majority had given up.
		return Verdict{Refusal: refuse("the node is part of this recovery, or of a later one")}
	case p == nil:
		return Verdict{}
	}
	if err := cmp.Or(p.checkQuorum(), p.checkLog(), p.checkData()); err != nil {
		return Verdict{Refusal: err}
	}
	return Verdict{Wait: max(0, Silence-p.Silent), Costs: p.costs()}
}

// SignsOfQuorum returns evidence that a cluster had a quorum at the time of a recovery, or between
// then and the beginning of its current leadership. A majority that has only returned shows none.
func SignsOfQuorum(s model.State, leadsSince, recovered time.Time) []Sign {
	inside := func(at time.Time) bool { return at.After(recovered) && at.Before(leadsSince) }
	between := func(e model.Event) bool { return inside(e.Time) || inside(e.First) }
	forgotten := len(s.Events) > 0 && s.Events[0].Seq > 1 && s.Events[0].Time.After(recovered)
	if !leadsSince.After(recovered) || forgotten || slices.ContainsFunc(s.Events, between) {
		return []Sign{{"the cluster", "kept its quorum without the recovered nodes"}}
	}
	return nil
}

func refuse(format string, args ...any) error {
	return fmt.Errorf("%w: %s", model.ErrRefused, fmt.Sprintf(format, args...))
}

func (p *Proposal) survives(name string) bool {
	return slices.ContainsFunc(p.Survivors, func(v Survivor) bool { return v.Name == name })
}

// Removed returns the sorted names of the members that the recovery would remove.
func (p *Proposal) Removed() (names []string) {
	for _, m := range p.State.Members {
		if !m.Lost && m.Name != p.Survivors[0].Name && (p.OnNode || !p.survives(m.Name)) {
			names = append(names, m.Name)
		}
	}
	slices.Sort(names)
	return names
}

func (p *Proposal) checkLeader() error {
	for _, v := range p.Survivors {
		if v.Leader != "" {
			return refuse("no recovery is needed: %s reports that %s is the Raft leader; %s",
				v.Name, v.Leader, p.instead("see `ferryman status`"))
		}
	}
	return nil
}

func (p *Proposal) checkQuorum() error {
	var there []string
	for _, v := range p.Survivors {
		if slices.Contains(p.Voters, v.ID) {
			there = append(there, v.Name)
		}
	}
	if len(there) <= len(p.Voters)/2 {
		return nil
	}
	return refuse("no recovery is needed: a majority of the voters is available (%d of %d: %s); %s", len(there),
		len(p.Voters), strings.Join(there, ", "), p.instead("wait for their election, or repair the network between them"))
}

// instead returns the advice for an operator whose recovery is not needed.
func (p *Proposal) instead(fromOutside string) string {
	if p.OnNode {
		return "start the agent here"
	}
	return fromOutside
}

func (p *Proposal) checkLog() error {
	first := p.Survivors[0]
	newest := slices.MaxFunc(p.Survivors, func(a, b Survivor) int {
		return cmp.Or(cmp.Compare(a.Term, b.Term), cmp.Compare(a.Index, b.Index))
	})
	if newest == first {
		return nil
	}
	return refuse("%s has a newer Raft log than %s (entry %d); run the recovery there", newest.Name, first.Name, newest.Index)
}

func (p *Proposal) checkData() error {
	if p.OnNode {
		return nil
	} else if !slices.ContainsFunc(p.Survivors, func(v Survivor) bool { return v.HasDatabase }) {
		return refuse("no surviving host has a database; bring one back, or %s", FromBackups)
	}
	t := cmp.Or(p.State.Topology, &model.Topology{})
	for _, svc := range t.Services {
		if svc.Group != "" && t.GroupExists(svc.Group) && !slices.ContainsFunc(t.Services, func(o model.Placement) bool {
			return o.Group == svc.Group && o.Runs() && p.survives(o.Host)
		}) {
			return refuse("no surviving host has the data of node group %s; bring one back, or %s", svc.Group, FromBackups)
		}
	}
	return nil
}

// costs are the same for every recovery. Even a surviving primary proves nothing, because the
// absent majority may have replaced it.
func (p *Proposal) costs() []model.Cost {
	others := cmp.Or(strings.Join(p.Removed(), ", "), "other hosts")
	return []model.Cost{
		{Kind: model.CostLostWrites, Message: "writes and cluster changes that reached only " + others +
			" will be lost, even if they were acknowledged"},
		{Kind: model.CostSplitBrain, Message: "if " + others + " are only partitioned, they can accept writes " +
			"as a second cluster; power them off first"},
	}
}
