package state

import (
	"cmp"
	"maps"
	"slices"

	"ferryman/agent/state/internal/txn"
	"ferryman/agent/state/operation"
	"ferryman/dbhooks/builtin"
	"ferryman/model"
)

// changeTopology replaces the topology. A node ID keeps its role and group, and a group never loses
// all of its members at once.
func changeTopology(tx *txn.Tx, t model.Transition) error {
	old, next := tx.State.Topology, t.Topology
	generation := cmp.Or(old, &model.Topology{}).Generation
	onlyRecordsCreation := old != nil && next != nil && !old.Created && next.Created &&
		slices.Equal(old.Services, next.Services)
	switch {
	case tx.State.Format < model.FormatControls:
		return txn.Refuse("database.roles is not supported by an older agent in this cluster; upgrade all agents")
	case next == nil || next.Generation != generation+1:
		return txn.Refuse("the planned assignment of services to hosts is out of date (expected revision %d)", generation+1)
	case tx.State.Primary.Epoch > 0:
		return txn.Refuse("services cannot be assigned by role in a database that has a single primary")
	case tx.Check(operation.Action{Needs: operation.Managed}) != nil && !onlyRecordsCreation:
		return txn.Refuse("services cannot be added, removed or moved while the cluster is paused or frozen")
	case old != nil && old.Created && !next.Created:
		return txn.Refuse("the database has already been created")
	}
	if err := checkPlacements(tx, old, next); err != nil {
		return err
	}
	for _, group := range old.Groups() {
		keeps := func(p model.Placement) bool {
			now, _ := next.ByID(p.ID)
			return now.Since == p.Since && now.Runs()
		}
		if old.Created && !slices.ContainsFunc(group, keeps) {
			return txn.Refuse("node group %s would lose all of its members", group[0].Group)
		}
	}
	tx.State.Topology, tx.State.Initialised = withDefaults(tx, *next), true
	tx.Event("topology", model.EventTopologyChanged, "", 0, false, "%s", t.Reason)
	if old == nil {
		tx.State.Blank = !next.Adopted && tx.State.Backups != nil
	} else {
		releaseServices(tx, old)
	}
	return nil
}

// withDefaults returns next with the defaults that the database has, or gets if it is new.
func withDefaults(tx *txn.Tx, next model.Topology) *model.Topology {
	if old := tx.State.Topology; old != nil {
		next.ReplicatesByDefault, next.TLS, next.SecuresClients = old.ReplicatesByDefault, old.TLS, old.SecuresClients
		if next.Zones, next.MaxGroups = nil, old.MaxGroups; len(old.Zones) > 0 {
			next.Zones = withZonesOf(old.Zones, next.Services)
		}
	} else if !next.Adopted && tx.State.Format >= model.FormatSafeDefaults {
		next.ReplicatesByDefault = true
		if tx.State.Format >= model.FormatRonDB {
			if zones := withZonesOf(nil, next.Services); len(zones) > 1 {
				next.Zones = zones
			}
			next.MaxGroups = maxGroups(next)
		}
		if a := tx.State.Accepted; a != nil {
			secures := builtin.Resolve(a.Document.Database.Engine).SecuresNodes
			next.TLS = secures != nil && secures(a.Document.Database, tx.State.Format)
			next.SecuresClients = secures != nil && tx.State.Format >= model.FormatDefaultTLS && a.Document.CreatesWithTLS()
		}
	}
	return &next
}

// maxGroups returns Topology.MaxGroups for a new database. Each declared group takes memory on all
// data hosts, whether it exists or not.
func maxGroups(t model.Topology) int {
	const least = 4
	for _, role := range t.Roles {
		if role.Resizable {
			return min(max(least, 2*len(t.Groups())), (role.LastID-role.FirstID+1)/role.MaxReplicas)
		}
	}
	return 0
}

// withZonesOf returns known, followed by the other zones of the services.
func withZonesOf(known []string, services []model.Placement) []string {
	for _, p := range services {
		if p.Zone != "" && !slices.Contains(known, p.Zone) {
			known = append(slices.Clip(known), p.Zone)
		}
	}
	return known
}

// changeRoleDefaults applies TransitionRoleDefaults.
func changeRoleDefaults(tx *txn.Tx, defaults map[string]string) error {
	if tx.State.Format < model.FormatRonDB || tx.State.Initialised {
		return txn.Refuse("parameters are fitted to the hosts only before the database is created")
	}
	tx.State.RoleDefaults = defaults
	tx.Event("topology", model.EventTopologyChanged, "", 0, false,
		"parameters were chosen to fit the smallest host; `ferryman status` lists them")
	return nil
}

// recordAdoptedParameters gives an adopted database its first complete version: the hosts' programs
// with the parameters of the first successful configure step, which the engine has compared with
// the running ones. Until then there is nothing to roll back to.
func recordAdoptedParameters(tx *txn.Tx, st model.Step) {
	_, known := tx.State.Complete[model.PartDatabase]
	if t := tx.State.Topology; t == nil || !t.Adopted || known || st.Args.Topology == 0 || st.Args.Version != "" {
		return
	}
	tx.RecordFirstVersion(model.Goal{
		Generation: tx.State.Desired(model.PartDatabase).Generation,
		Target:     model.Target{Parameters: st.Args.Parameters},
	})
}

func checkPlacements(tx *txn.Tx, old, next *model.Topology) error {
	for i, p := range next.Services {
		before, existed := old.ByID(p.ID)
		declared := slices.ContainsFunc(tx.State.Members[p.Node].Services, func(s model.Service) bool {
			return s.Slot == p.Slot && s.Tier == p.Role
		})
		switch {
		case existed && (before.Role != p.Role || before.Group != p.Group):
			return txn.Refuse("the database node with ID %d cannot change its role or node group", p.ID)
		case !declared && (before.Node != p.Node || before.Slot != p.Slot):
			return txn.Refuse("%s has no service %q of role %s", tx.Name(p.Node), p.Slot, p.Role)
		}
		for _, o := range next.Services[:i] {
			switch {
			case o.ID >= p.ID:
				return txn.Refuse("internal error: database node ID %d is assigned twice or is out of order", p.ID)
			case o.Node == p.Node && o.Slot == p.Slot:
				return txn.Refuse("internal error: service %s on %s was assigned two database node IDs", p.Slot, p.Host)
			case o.Node == p.Node && p.Group != "" && o.Group == p.Group && !next.Adopted:
				return txn.Refuse("host %s would run two members of node group %s, which need separate hosts", p.Host, p.Group)
			}
		}
	}
	return nil
}

// releaseServices ends the updates and steps of the services that ran in old and no longer do.
func releaseServices(tx *txn.Tx, old *model.Topology) {
	for _, p := range old.Services {
		now, placed := tx.State.Topology.Find(p.Node, p.Slot)
		if placed && now.Runs() {
			continue
		}
		if update, ok := tx.NodeUpdate(p.Node); ok && update.Part == model.PartDatabase && update.Service == p.Slot {
			delete(tx.State.Rollout.Updates, p.Node)
			tx.Event("passage", model.EventNodeUpdateAbandoned, p.Node, 0, false,
				"the update of %s was abandoned, because the service is leaving the database", tx.ServiceName(p.Node, p.Slot))
		}
		tx.CancelSteps("the service is no longer a member of the database cluster", func(st model.Step) bool {
			return !placed && st.Node == p.Node && st.Service == p.Slot
		})
	}
}

// checkTopologyStep refuses a step that needs a topology if there is none. It also refuses a second
// stop within the role that holds the data, unless the user allows one in another group.
func checkTopologyStep(tx *txn.Tx, st model.Step) error {
	t := tx.State.Topology
	p, placed := t.Find(st.Node, st.Service)
	switch {
	case (st.Op == model.OpAddGroup || st.Op == model.OpRedistribute) && !placed,
		t != nil && st.Op == model.OpStart && !placed:
		return txn.Refuse("the service is not a member of the database cluster")
	case len(st.Args.Roles) > 0 && tx.State.Format < model.FormatControls:
		return txn.Refuse("roles are not supported by an older agent in this cluster")
	case st.Op != model.OpStop || p.Group == "":
		return nil
	}
	waves := tx.State.Format >= model.FormatOperations && tx.State.Policy().MaxUnavailable > 1
	for _, o := range tx.State.Steps {
		other, _ := t.Find(o.Node, o.Service)
		if o.Open() && o.Op == model.OpStop && other.Group != "" && (!waves || other.Group == p.Group) {
			return txn.Refuse("operation %d is still stopping %s node %d", o.ID, other.Role, other.ID)
		}
	}
	return nil
}

// establishedTarget returns the oldest database target to which a rollout can roll back. It has no
// version while an adopted database can still return to the host's programs.
func establishedTarget(tx *txn.Tx) model.Target {
	pp := tx.State.Rollout.Part(model.PartDatabase)
	complete, known := tx.State.Complete[model.PartDatabase]
	switch {
	case !known && !tx.State.Topology.Adopted:
		return tx.State.Desired(model.PartDatabase).Target
	case !pp.Status.Done() && tx.State.Beyond(pp):
		return pp.To.Target
	}
	return complete.Target
}

// checkRoles refuses a desired state that would need an outage or a restore to reach.
func checkRoles(tx *txn.Tx, d model.Document) error {
	t := tx.State.Topology
	if t == nil {
		return nil
	}
	for _, role := range t.Roles {
		spec := d.Database.Roles[role.Name]
		running := establishedTarget(tx).For(role.Name).Version
		groups := map[string]bool{}
		for _, p := range t.OfRole(role.Name) {
			if p.Stage != model.StageAnnounced {
				groups[p.Group] = true
			}
		}
		switch {
		case spec.Count == 0 && !role.Optional:
			return txn.Refuse("database.roles[%s] is missing from the new desired state", role.Name)
		case d.Database.Target().For(role.Name).Version == "" && running != "":
			return txn.Refuse("database.roles[%s] runs version %s and cannot go back to the executable that "+
				"was already installed on the host; specify a version",
				role.Name, running)
		case !role.Grouped:
		case spec.GroupSize() != t.Replicas && !role.Resizable:
			return txn.Refuse("database.roles[%s].replicas cannot change from %d to %d in an existing database; "+
				"create a new cluster and restore a backup into it", role.Name, t.Replicas, spec.GroupSize())
		case role.Resizable && spec.Count > max(len(groups), t.MaxGroups)*spec.GroupSize():
			limit := max(len(groups), t.MaxGroups)
			return txn.Refuse("database.roles[%s].count must be at most %d, because the number of node groups was limited to %d "+
				"when the database was created; for more, restore a backup into a new cluster", role.Name, limit*spec.GroupSize(), limit)
		case spec.Count < len(groups)*spec.GroupSize():
			return txn.Refuse("database.roles[%s].count must be at least %d, because the database has %d node "+
				"groups and a group that holds data cannot be removed", role.Name, len(groups)*spec.GroupSize(), len(groups))
		}
	}
	return nil
}

// checkRoleReleases is checkRunningReleases for the roles that have a release of their own.
func checkRoleReleases(tx *txn.Tx, n model.Accepted) error {
	running, listed := tx.State.Complete[model.PartDatabase], slices.Collect(maps.Values(n.Document.Releases))
	for _, role := range slices.Sorted(maps.Keys(running.Releases)) {
		digest := running.Releases[role].Digest()
		same := func(r model.Release) bool { return r.Digest() == digest }
		if len(n.Envelope) > 0 && digest != "" && !slices.ContainsFunc(listed, same) {
			return txn.Refuse("the release of version %s for the %s role is missing; a signed desired state must also "+
				"list the releases that are running now, so that a failed rollout can be rolled back",
				running.Target.For(role).Version, role)
		}
	}
	return nil
}
