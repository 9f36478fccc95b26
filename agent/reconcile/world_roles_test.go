package reconcile_test

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"ferryman/model"
)

// This file simulates a database whose services Ferryman places in a topology. It behaves like NDB
// Cluster: the management service distributes the configuration and arbitrates, a process reads the
// configuration only when it starts, and the data services stop if a group is missing.

// roleModel is the state of a world with roles.
type roleModel struct {
	roles []model.RoleTraits
	// dedicated makes new hosts offer only the requested roles. cautious makes the engine report
	// reasons not to stop a service; if it is false, the planner alone must keep the database up.
	dedicated, cautious bool
	zones               int
	promised            [][]string // the roles of the hosts that are being created
	config              roleConfig // what the management services distribute
	created             []string   // the groups that the database knows
	lastFall            time.Time  // when a service last failed
	unmoved             time.Duration
	moving              time.Time // when redistribution last made progress
}

// roleConfig is one version of the database's configuration.
type roleConfig struct {
	topology   *model.Topology
	parameters map[string]string
}

// roleMember is the part of a service that concerns the topology.
type roleMember struct {
	placement model.Placement // as of its start
	config    roleConfig      // as of its start, or of its last reload
	boot      *model.Topology // as of its start
	hasData   bool
	damaged   bool
	recovered time.Duration // the time that its start has run so far
	recovery  time.Duration
	advanced  time.Time
}

// badParameter keeps a data service from starting.
const badParameter = "bad"

func (w *world) chooseRoles() {
	if w.kind != kindRoles {
		return
	}
	w.minimal, w.zones = false, 1+w.rng.IntN(3)
	w.dedicated, w.cautious = w.rng.IntN(2) == 0, w.rng.IntN(2) == 0
	w.roles = []model.RoleTraits{
		{Name: tierManagement, FirstID: 49, LastID: 52, Arbitrates: true},
		{Name: tierData, FirstID: 1, LastID: 48, Grouped: true, MaxReplicas: 3, Resizable: w.rng.IntN(3) == 0},
		{Name: tierSQL, FirstID: 53, LastID: 99, Clients: true, NoDowngrade: w.rng.IntN(2) == 0},
	}
}

func (w *world) describeRoles() {
	w.doc.Database.Roles = map[string]model.RoleSpec{
		tierManagement: {Count: 1 + w.rng.IntN(2)}, tierData: {Count: 2}, tierSQL: {Count: 1 + w.rng.IntN(2)},
	}
	if w.rng.IntN(3) == 0 {
		w.editRole(tierSQL, func(r *model.RoleSpec) { r.Version = model.HostVersion })
	}
	w.editRole(tierData, func(r *model.RoleSpec) { r.Count += 2 * w.rng.IntN(2) })
}

// editRole changes a role in the desired state, and gives the cluster enough hosts.
func (w *world) editRole(name string, edit func(*model.RoleSpec)) {
	roles := maps.Clone(w.doc.Database.Roles)
	role := roles[name]
	edit(&role)
	roles[name] = role
	w.doc.Database.Roles, w.doc.Nodes = roles, roles[tierData].Count+roles[tierManagement].Count
	if w.dedicated {
		w.doc.Nodes += roles[tierSQL].Count
	}
}

// changeRoles makes a random change to the roles of the desired state.
func (w *world) changeRoles() {
	switch data := w.doc.Database.Roles[tierData]; w.rng.IntN(6) {
	case 0:
		if data.Count < 3*data.GroupSize() {
			w.editRole(tierData, func(r *model.RoleSpec) { r.Count += r.GroupSize() })
		}
	case 1:
		w.editRole(tierSQL, func(r *model.RoleSpec) { r.Count = 1 + w.rng.IntN(3) })
	case 2:
		w.editRole(tierManagement, func(r *model.RoleSpec) { r.Count = 1 + w.rng.IntN(2) })
	case 3:
		if w.roles[1].Resizable {
			w.editRole(tierData, func(r *model.RoleSpec) {
				groups := r.Count / r.GroupSize()
				r.Replicas = 5 - r.GroupSize()
				r.Count = groups * r.Replicas
			})
		}
	default:
		role, value := []string{tierData, tierSQL}[w.rng.IntN(2)], []string{"1", "2", badParameter}[w.rng.IntN(3)]
		w.editRole(role, func(r *model.RoleSpec) { r.Parameters = &map[string]string{"p": value} })
	}
	w.log("the roles are now %v", w.doc.Database.Target().Parameters)
	for _, role := range tierOrder {
		w.log("%s: %d", role, w.doc.Database.Roles[role].Count)
	}
}

// destroy removes the hosts that a request names as lost, even if they are only partitioned.
func (w *world) destroy(names []string) {
	for _, name := range names {
		if n := w.byAddress(name + ":5000"); !n.gone {
			w.log("the api-server destroys %s", name)
			n.gone = true
			w.powerOff(n)
		}
	}
}

// promiseRoles deals the requested roles out to the hosts that a request creates.
func (w *world) promiseRoles(a model.Args, hosts int) {
	if hosts <= 0 || !w.dedicated {
		return
	}
	dealt, next := make([][]string, hosts), 0
	for _, role := range slices.Sorted(maps.Keys(a.Roles)) {
		for range min(hosts, a.Roles[role]) {
			dealt[next%hosts] = append(dealt[next%hosts], role)
			next++
		}
	}
	w.promised = append(w.promised, dealt...)
}

func (w *world) offerRoles(n *simNode) {
	roles := tierOrder
	if len(w.promised) > 0 {
		if len(w.promised[0]) > 0 {
			roles = w.promised[0]
		}
		w.promised = w.promised[1:]
	}
	n.zone = string(rune('a' + w.made%w.zones))
	for _, role := range roles {
		n.procs = append(n.procs, &process{tier: role})
	}
	w.log("%s is made in zone %s for %v", n.name, n.zone, roles)
}

// each calls f for every running service of a role.
func (w *world) each(role string, f func(*simNode, *process)) {
	for _, n := range w.nodes {
		if p := n.proc(role); p != nil && p.running {
			f(n, p)
		}
	}
}

// members counts the started data services of each group.
func (w *world) members() map[string]int {
	started := map[string]int{}
	w.each(tierData, func(_ *simNode, p *process) {
		if p.started && slices.Contains(w.created, p.placement.Group) {
			started[p.placement.Group]++
		}
	})
	return started
}

func (w *world) databaseUp() bool { return len(w.created) > 0 && len(w.members()) == len(w.created) }

// runRoles advances the services' own activity, which needs no step.
func (w *world) runRoles(step time.Duration) {
	for _, n := range w.nodes {
		for _, p := range n.procs {
			switch {
			case p.running && !p.dies.IsZero() && !w.now.Before(p.dies):
				w.counts["crashing releases"]++
				w.crashService(n, p, "exits")
			case p.started && n.cut && p.tier == tierData:
				w.crashService(n, p, "is partitioned, and exits")
			case p.running && p.tier == tierManagement:
				p.started = !n.cut && !w.now.Before(p.ready)
			}
		}
	}
	if len(w.members()) > 0 && !w.databaseUp() {
		w.counts["databases without a group"]++
		w.each(tierData, func(n *simNode, p *process) {
			if p.started {
				w.crashService(n, p, "exits, because a group is missing")
			}
		})
	}
	w.startData(step)
	w.each(tierSQL, func(n *simNode, p *process) {
		p.started = w.databaseUp() && !n.cut && !w.now.Before(p.ready) && p.config.parameters[tierSQL+"/p"] != badParameter
	})
}

// startData advances the data services that are starting.
func (w *world) startData(step time.Duration) {
	var starting []*process
	complete := map[string]bool{} // the groups for which a starting service has the data
	w.each(tierData, func(n *simNode, p *process) {
		known, _ := w.config.topology.ByID(p.placement.ID)
		if p.started || n.cut || !w.managed() || known.Address != p.placement.Address {
			return
		}
		if p.config.topology == nil {
			if p.config = w.distributed(); p.config.parameters[tierData+"/p"] == badParameter {
				w.crashService(n, p, "rejects its configuration")
				return
			}
		}
		starting = append(starting, p)
		complete[p.placement.Group] = complete[p.placement.Group] || p.hasData
	})
	up := w.databaseUp()
	together := len(w.created) > 0 && !slices.ContainsFunc(w.created, func(g string) bool { return !complete[g] })
	first := len(w.created) == 0 && len(starting) > 0 && len(starting) == len(w.config.topology.OfRole(tierData))
	if !up && !together && !first {
		return
	}
	pending := false
	for _, p := range starting {
		unknown := false
		w.each(tierData, func(_ *simNode, o *process) {
			_, known := o.config.topology.ByID(p.placement.ID)
			unknown = unknown || o.started && !known
		})
		if unknown {
			w.violated("topology", "data service %d was started before the others knew of it", p.placement.ID)
		}
		if p.recovered < p.recovery {
			p.recovered, p.advanced = p.recovered+step, w.now
			pending = true
		}
	}
	for _, p := range starting {
		if p.recovered >= p.recovery && (up || !pending) {
			p.started, p.hasData = true, true
			if first && !slices.Contains(w.created, p.placement.Group) {
				w.created = append(w.created, p.placement.Group)
			}
			w.log("data service %d is started", p.placement.ID)
		}
	}
}

// needs returns the action, if any, that a running process needs to match its node's topology.
func (w *world) needs(n *simNode, p *process) model.ConfigAction {
	moved := func(role string, since *model.Topology) bool {
		return slices.ContainsFunc(n.topology.OfRole(role), func(now model.Placement) bool {
			old, _ := since.ByID(now.ID)
			return old.Address != now.Address
		})
	}
	key := p.tier + "/p"
	switch {
	case p.tier == tierManagement && moved(tierManagement, p.boot):
		return model.NeedsRestart
	case p.tier == tierManagement && (p.config.topology != n.topology || w.config.topology.Generation < n.topology.Generation):
		return model.NeedsConfigure
	case p.tier == tierManagement || p.config.topology == nil:
	case moved(tierData, p.config.topology) || p.config.parameters[key] != p.selected.Parameters[key]:
		return model.NeedsRestart
	}
	return ""
}

// blockers returns the engine's reasons against stopping a service.
func (w *world) blockers(n *simNode, p *process) (why []string) {
	if !w.cautious || p.tier != tierData || !p.started {
		return nil
	}
	if !w.managed() {
		why = append(why, "no arbitrator is connected")
	}
	for _, o := range n.topology.OfRole(tierData) {
		// The management service reports by node ID, which a replaced service may still have.
		if q := w.byID(o.Node).proc(tierData); o.Runs() && o.ID != p.placement.ID && !q.started && !w.restartsWith(p, o, w.now) {
			why = append(why, fmt.Sprintf("data node %d is not STARTED", o.ID))
		}
	}
	return why
}

// restartsWith reports whether maxUnavailable allows p to stop while data service o is down. It
// does if a rollout has stopped o, o is in another group, and o is not starting yet. A request to
// leave ends the update of o, but cannot recall a stop that was planned earlier.
func (w *world) restartsWith(p *process, o model.Placement, planned time.Time) bool {
	n := w.byID(o.Node)
	return w.maxUnavailable() > 1 && o.Group != p.placement.Group && !n.proc(tierData).running &&
		w.state.Rollout.Open() && (w.state.Rollout.Updates[o.Node].Service == o.Slot || !n.leftUpdate.Before(planned))
}

// inform passes the topology to a node's engines.
func (w *world) inform(n *simNode) {
	if w.raft[n.id] != "" {
		n.topology = w.state.Topology
	}
}

func (w *world) shownRoles(n *simNode) (out []model.ServiceStatus) {
	w.inform(n)
	var connected []int
	for _, o := range w.nodes {
		for _, p := range o.procs {
			if p.running && !o.cut && w.managed() {
				connected = append(connected, p.placement.ID)
			}
		}
	}
	for i, svc := range n.services() {
		p := n.procs[i]
		in := model.Instance{
			Running: p.running, Initialised: p.hasData, Healthy: p.started, Drained: p.drained,
			Writable: p.started && p.tier == tierSQL, Diverged: p.damaged && !p.running, Blockers: w.blockers(n, p),
		}
		switch {
		case p.running && p.tier == tierData && !p.started:
			in.Work = &model.Work{What: "is starting", Done: model.Bytes(p.recovered)}
		case p.started && p.tier == tierData && !w.managed():
			in.Healthy, in.Unobservable = false, "no management service answers"
		case n.running[p.tier] != nil && n.running[p.tier].step.Op == model.OpRedistribute:
			in.Work = &model.Work{What: "is redistributing", Done: model.Bytes(time.Hour - w.unmoved)}
		}
		if size := uint64(n.name[len(n.name)-1]); n.topology == nil && p.tier == tierData {
			in.Fits = []model.Fit{{Name: "memory", Value: fmt.Sprint(size), Size: size}}
		}
		if p.running {
			in.Version = p.launched.Version
			in.Membership = &model.Membership{
				ID: p.placement.ID, Generation: n.topology.Generation, Needs: w.needs(n, p), Connected: connected,
			}
		}
		unit := model.UnitState{Active: p.running}
		if p.begun {
			unit.StartID = fmt.Sprint(p.start)
		}
		ops := map[string][]model.Op{
			tierManagement: {model.OpAddGroup}, tierData: {model.OpClone},
			tierSQL: {model.OpDrain, model.OpUndrain, model.OpRedistribute},
		}[p.tier]
		placement, placed := n.topology.Find(n.id, p.tier)
		out = append(out, model.ServiceStatus{
			Service: svc, Instance: in, Unit: unit, Selected: p.selected, Launched: p.launched,
			Spare: !placed || !placement.Runs(),
			Traits: model.Traits{
				Tiers: tierOrder, Roles: w.roles, MaxDownPerGroup: 1,
				Ops: append(ops, model.OpConfigure, model.OpVerify, model.OpPreflight),
			},
		})
	}
	return out
}

// load makes a management service distribute its configuration.
func (w *world) load(n *simNode, p *process) {
	p.config = roleConfig{n.topology, p.selected.Parameters}
	if w.config.topology == nil || n.topology.Generation >= w.config.topology.Generation {
		w.config = p.config
	}
}

// distributed returns the configuration that a starting data service receives. Its parameters come
// from a running management service, even if a stopped one had loaded newer ones.
func (w *world) distributed() roleConfig {
	config, available := w.config, false
	w.each(tierManagement, func(_ *simNode, p *process) {
		if !available {
			config.parameters, available = p.config.parameters, maps.Equal(p.config.parameters, w.config.parameters)
		}
	})
	return config
}

// effectOnRole applies a step to one service of a world with roles.
func (w *world) effectOnRole(n *simNode, st model.Step) (res model.Result, fail string, wait bool) {
	w.inform(n)
	p := n.proc(st.Service)
	if st.Op == model.OpPreflight && st.Rule == model.RuleMembers { // of a spare, which is stopped
		return res, "", false
	}
	if st.Op.ByEngine() && p.running == (st.Op == model.OpClone) {
		return res, "the service is not in the state that the operation needs", false
	}
	switch st.Op {
	case model.OpStop:
		if why := w.blockers(n, p); len(why) > 0 {
			w.counts["stops refused"]++
			return model.Result{Blockers: why}, why[0], false
		}
		w.checkPlacedStop(n, p, st)
		p.ends()
	case model.OpStart:
		return res, w.startPlaced(n, p, st), false
	case model.OpConfigure:
		p.selected.Parameters = st.Args.Parameters
		if p.tier == tierManagement {
			w.load(n, p)
		}
		if res.RestartNeeded = w.needs(n, p) == model.NeedsRestart; !res.RestartNeeded {
			p.launched.Parameters = st.Args.Parameters
		}
	case model.OpUndrain:
		p.drained = false
	case model.OpClone:
		w.counts["damaged files replaced"]++
		p.hasData, p.damaged, res.SetAside = false, false, "aside"
	case model.OpAddGroup:
		if !w.databaseUp() {
			return res, "the database is down", false
		}
		if !slices.Contains(w.created, st.Args.Group) {
			w.counts["groups added"]++
			w.created, w.unmoved = append(w.created, st.Args.Group), w.upTo(time.Minute)
		}
	case model.OpRedistribute:
		if !p.started {
			return model.Result{Blockers: []string{"the database is down"}}, "the database is down", false
		}
		w.unmoved, w.moving = max(0, w.unmoved-time.Second), w.now
		return res, "", w.unmoved > 0
	default:
		return w.effectOn(n, st)
	}
	return res, "", false
}

func (w *world) startPlaced(n *simNode, p *process, st model.Step) (fail string) {
	placement, placed := n.topology.Find(n.id, p.tier)
	switch {
	case p.running:
		return ""
	case !placed:
		return "the service has no node ID"
	case p.damaged:
		return "its files are damaged"
	}
	if _, fail, _ = w.effectOn(n, st); fail != "" {
		return fail
	}
	p.placement, p.boot, p.config = placement, n.topology, roleConfig{}
	switch p.tier {
	case tierManagement:
		w.load(n, p)
	case tierSQL:
		p.config = roleConfig{n.topology, p.selected.Parameters}
	case tierData:
		if p.recovered, p.recovery = 0, w.upTo(3*time.Second); w.rng.IntN(12) == 0 {
			w.counts["slow starts"]++
			p.recovery = 50 * time.Second // longer than stepDeadline
		}
	}
	return ""
}

// lastProgress returns when a step's service last advanced, which restarts the step's deadline.
func (w *world) lastProgress(n *simNode, st model.Step) time.Time {
	switch p := n.proc(st.Service); {
	case st.Op == model.OpRedistribute:
		return w.moving
	case p != nil && p.advanced.After(st.Since):
		return p.advanced
	}
	return st.Since
}
