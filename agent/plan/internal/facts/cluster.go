// Package facts derives read-only facts about a cluster from the replicated state, the leader's
// view and the time. It cannot make decisions: the planner's proposals are not visible from here.
//
// Cluster has the facts that every topic needs, and the functions of each other file add those of
// one topic. Facts that come from the step history are in package steplog.
package facts

import (
	"cmp"
	"slices"
	"time"

	"ferryman/agent/plan/internal/steplog"
	"ferryman/agent/state/ancestry"
	"ferryman/agent/state/operation"
	"ferryman/model"
	"ferryman/upgrade"
)

// Cluster is the input of one planning pass. It must not be modified.
type Cluster struct {
	State  model.State
	View   model.View
	Now    time.Time
	Policy model.Policy
	Steps  steplog.Log
	Copies ancestry.Tree
	// Durability and Confirms are the results of the State's methods.
	Durability model.Durability
	Confirms   int

	Nodes   []upgrade.Node // all members, sorted by name
	Staying []upgrade.Node // the members that are not leaving
	Serving []upgrade.Node // the staying members that run services, which excludes witnesses

	Engine string
	// SinglePrimary is true if the engine has exactly one writable instance. Otherwise there is no
	// primary, and the rules for switchover, failover and leases do not apply.
	SinglePrimary bool
	// FenceStops is true if the engine fences by shutting down.
	FenceStops bool
	// Tiers lists the engine's kinds of service in the order in which they start and are updated.
	Tiers []string
	// Roles is empty unless the engine's services are placed in a topology. Placed then lists
	// them, by role and ID.
	Roles  []model.RoleTraits
	Placed []Placed
	// Unplaced are the services on ready hosts that have no placement. Spares are the usable ones.
	Unplaced []Placed
	Spares   []model.Placement
}

// New derives the facts for one planning pass.
func New(s model.State, v model.View, now time.Time) *Cluster {
	v = upgrade.GiveUpSlotCopies(s, v.MarkStale())
	c := &Cluster{State: s, View: v, Now: now, Policy: s.Policy(), Durability: s.Durability(), Confirms: s.Confirms()}
	c.Steps, c.Copies = steplog.Of(&c.State, v.Nodes), ancestry.New(&c.State)
	if s.Accepted != nil {
		c.Engine = s.Accepted.Document.Database.Engine
	}
	c.findRoles()
	c.Nodes = make([]upgrade.Node, 0, len(s.Members))
	for id, m := range s.Members {
		n := upgrade.Node{
			Member:   m,
			View:     v.Nodes[id],
			Suffrage: v.Raft[id],
			Leader:   id == v.Self,
			Primary:  s.Primary.Epoch > 0 && s.Primary.Node == id,
			Updating: c.IsUpdating(id),
			InTurn:   s.Turns[id].Drains(),
			Settings: c.SettingsUnder(s.Primary.Node, id),
		}
		if m.IsTemporary() { // its agent may not know yet
			n.View.Status = n.View.Status.For(m)
		}
		for _, svc := range n.View.Status.Services {
			if len(svc.Traits.Tiers) > 0 { // empty until the engine has reported
				c.Tiers = svc.Traits.Tiers
			}
			c.SinglePrimary = c.SinglePrimary || svc.Traits.Primaries == 1
			c.FenceStops = c.FenceStops || svc.Traits.FenceStops
		}
		if n = c.withoutSpares(n); c.IsClaimed(id, operation.Service) { // only its owner sees its database
			n.Member.Services, n.View.Status.Services = nil, nil
		}
		n.Reserve = c.State.Major.IsReserve(n.ID())
		n.Down, n.StartWithout = c.whyUnavailable(n), c.startWithout(n)
		c.Nodes = append(c.Nodes, n)
	}
	c.excludeIncompatible()
	c.excludeAbsent()
	c.demoteForTurn()
	c.excludeOverwritten()
	slices.SortFunc(c.Nodes, func(a, b upgrade.Node) int {
		return cmp.Or(cmp.Compare(a.Name(), b.Name()), cmp.Compare(a.ID(), b.ID()))
	})
	c.Staying = Filter(c.Nodes, func(n *upgrade.Node) bool {
		return n.Member.Want != model.WantLeaving
	})
	c.Serving = Filter(c.Staying, func(n *upgrade.Node) bool {
		return !n.Member.Witness && len(n.Member.Services) > 0
	})
	c.findSpares()
	return c
}

// Filter returns the nodes for which keep is true. Nodes are large and usually all are kept, so
// the result may share memory with nodes and must not be modified.
func Filter(nodes []upgrade.Node, keep func(*upgrade.Node) bool) []upgrade.Node {
	for i := len(nodes) - 1; i >= 0; i-- {
		if !keep(&nodes[i]) {
			nodes = slices.Concat(nodes[:i], nodes[i+1:])
		}
	}
	return slices.Clip(nodes)
}

// Tally counts the items that match.
func Tally[T any](items []T, match func(T) bool) (count int) {
	for i := range items {
		count += NumberPlacements(match(items[i]))
	}
	return count
}

// Node returns the member with the given ID.
func (c *Cluster) Node(id model.NodeID) (upgrade.Node, bool) {
	for i := range c.Nodes {
		if c.Nodes[i].Member.ID == id {
			return c.Nodes[i], true
		}
	}
	return upgrade.Node{}, false
}

// Name returns a member's name, or its ID if it is not a member.
func (c *Cluster) Name(id model.NodeID) string {
	return cmp.Or(c.State.Members[id].Name, string(id))
}

// Unit returns n as if it ran only the named service. An empty name selects the whole node.
func (c *Cluster) Unit(n upgrade.Node, service string) upgrade.Node {
	n.Slot = service
	if service == "" || len(n.Member.Services) < 2 && !c.HasRoles() {
		return n
	}
	n = n.Only(service)
	n.Primary = n.Primary && service == c.State.Primary.Slot
	n.Down = c.whyUnavailable(n)
	return n
}

// Updates returns the node updates that a rollout has in progress.
func (c *Cluster) Updates() map[model.NodeID]model.NodeUpdate {
	if !c.State.Rollout.Open() {
		return nil
	}
	return c.State.Rollout.Updates
}

// IsUpdating reports whether a rollout is updating the node.
func (c *Cluster) IsUpdating(id model.NodeID) bool {
	_, ok := c.Updates()[id]
	return ok
}

// IsUpdatingService reports whether a rollout is updating the given service.
func (c *Cluster) IsUpdatingService(id model.NodeID, slot string) bool {
	update := c.Updates()[id]
	return update.Part == model.PartDatabase && (update.Service == "" || update.Service == slot)
}

// AnyUpdating reports whether a rollout is updating the given part on any node.
func (c *Cluster) AnyUpdating(part model.Part) bool {
	return slices.ContainsFunc(c.Nodes, func(n upgrade.Node) bool { return c.Updates()[n.ID()].Part == part })
}

// Elapsed returns the time since t, counting only this leader's term. A new leader therefore gives
// everything its full time again.
func (c *Cluster) Elapsed(t time.Time) time.Duration {
	return c.Now.Sub(Later(t, c.View.Since))
}

// Later returns the latest of the times.
func Later(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

// MaxAttempts is how often an operation is tried before the switchover, rollout or request that
// needs it gives up.
const MaxAttempts = 3

// Backoff returns how long to wait before the next attempt after a number of failures.
func Backoff(failures int) time.Duration {
	if failures <= 0 {
		return 0
	}
	return min(time.Minute, time.Second<<min(failures-1, 6))
}

// ReportGrace is how long a restarted primary waits for the positions of members that are expected
// back shortly. It is also the pause after a failed switchover before the next automatic one.
const ReportGrace = 5 * time.Second

// SurveyPatience is how long a promotion waits for a replica that has stopped responding.
const SurveyPatience = 2 * time.Second

// SyncsAcrossZones reports whether only replicas outside the given primary's zone confirm commits,
// as database.syncAcrossZones and the default durability ask. They do not if the other zones have
// too few members or, by default, too few that can confirm now.
func (c *Cluster) SyncsAcrossZones(primary model.NodeID) bool {
	s, remote := &c.State, 0
	if c.Confirms == 0 || s.Members[primary].Zone == "" ||
		!s.Accepted.Document.Database.SyncAcrossZones && !s.HasDefaultDurability() {
		return false
	}
	for id, m := range s.Members {
		serves := len(m.Services) > 0 && !m.Witness && m.Want != model.WantLeaving
		if serves && s.Settings(id).Synchronous() && c.inOtherZone(id, primary) &&
			(s.Accepted.Document.Database.SyncAcrossZones || c.canConfirmAlone(id)) {
			remote++
		}
	}
	return remote >= c.Confirms
}

// FollowableLag is how far behind a replica may be for commits to begin to wait for it.
const FollowableLag = 16 << 20

// canConfirmAlone reports whether commits can do with the member id in place of the replicas in the
// primary's zone. Once those have taken over, it must first catch up. If they have had to do so
// repeatedly, it must also have been healthy for a while, because each of its failures stalls
// commits.
func (c *Cluster) canConfirmAlone(id model.NodeID) bool {
	s, primary := &c.State, c.PrimaryService().LastKnown()
	n := upgrade.Node{Member: s.Members[id], View: c.View.Nodes[id]}
	switch {
	case c.isAbsentReplica(id):
		return false
	case !c.namesPrimaryZone(primary.SyncOf):
		return !primary.CommitsStalled || id == s.Primary.Node
	case !primary.Writable || id == s.Primary.Node:
		return ancestry.Lead(primary.Place(), c.ServiceOn(n).LastKnown().Place()) <= FollowableLag
	}
	fallbacks, last := c.zoneFallbacks()
	steady := !n.View.HealthySince.IsZero() && c.Now.Sub(Later(last, n.View.HealthySince)) >= zoneProbation
	return IsCaughtUp(c, n) && (fallbacks < 2 || steady)
}

// After the second fallback to the primary's zone within zoneWindow, another zone must be healthy
// for zoneProbation before commits depend on it again.
const (
	zoneWindow    = 10 * time.Minute
	zoneProbation = time.Minute
)

// zoneFallbacks returns how often replicas in the primary's zone have recently begun to confirm its
// commits in place of those in other zones, and when they last did.
func (c *Cluster) zoneFallbacks() (count int, last time.Time) {
	wasRemote := false
	for _, st := range c.Steps.SyncSettings() {
		local := c.namesPrimaryZone(st.Args.Sync.Of)
		if local && wasRemote && c.Now.Sub(st.Since) < zoneWindow {
			count, last = count+1, st.Since
		}
		wasRemote = !local
	}
	return count, last
}

// namesPrimaryZone reports whether addresses has a replica that is not in another zone than the
// primary.
func (c *Cluster) namesPrimaryZone(addresses []string) bool {
	primary := c.State.Primary.Node
	for id, m := range c.State.Members {
		if id != primary && !c.inOtherZone(id, primary) && hasAddressIn(m, addresses) {
			return true
		}
	}
	return false
}

// isAbsentReplica reports whether the member id is not connected to the primary or, if that is too
// early to tell, has no running database.
func (c *Cluster) isAbsentReplica(id model.NodeID) bool {
	s, view, primary := &c.State, c.View.Nodes[id], c.PrimaryService().LastKnown()
	switch svc, _ := view.Status.Service(s.Primary.Slot); {
	case id == s.Primary.Node:
		return false
	case c.UnreachableFor(upgrade.Node{Member: s.Members[id], View: view}) >= c.LeaseTTL().Std():
		return true
	case primary.Running && primary.Writable && primary.Unobservable == "" && c.Elapsed(s.Primary.Since) >= ReportGrace:
		return !hasAddressIn(s.Members[id], primary.Replicas)
	default:
		return view.Known && !svc.LastKnown().Running
	}
}

func hasAddressIn(m model.Member, addresses []string) bool {
	return slices.ContainsFunc(m.Services, func(svc model.Service) bool { return slices.Contains(addresses, svc.Address) })
}

func (c *Cluster) inOtherZone(a, b model.NodeID) bool {
	zoneA, zoneB := c.State.Members[a].Zone, c.State.Members[b].Zone
	return zoneA != "" && zoneB != "" && zoneA != zoneB
}

// SettingsUnder returns the settings that apply to a member under the given primary.
func (c *Cluster) SettingsUnder(primary, id model.NodeID) model.NodeSettings {
	settings := c.State.Settings(id)
	if id != primary && !c.inOtherZone(id, primary) && c.SyncsAcrossZones(primary) {
		settings.NeverSynchronous = true
	}
	return settings
}
