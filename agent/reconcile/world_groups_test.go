package reconcile_test

import (
	"fmt"
	"slices"
	"time"

	"ferryman/model"
)

// The tiers of a database with several kinds of service, such as MySQL NDB Cluster.
const (
	tierManagement = "mgmd"
	tierData       = "ndbd"
	tierSQL        = "sql"
)

var tierOrder = []string{tierManagement, tierData, tierSQL}

// groupModel is the state of a world whose database has several kinds of service.
type groupModel struct {
	places      []hostLayout
	limitAtStop int // maxUnavailable when the last disruptive step was committed
}

// hostLayout is the zone, group and services of a host. A replacement host inherits them.
type hostLayout struct {
	zone, group string
	tiers       []string
}

// hostServices are the services of a host in such a world.
type hostServices struct {
	at    int
	zone  string
	group string
	procs []*process
	// topology is what the engines of a world with roles know.
	topology *model.Topology
}

// process is one service of a host.
type process struct {
	tier               string
	running            bool
	started            bool      // it has finished starting and is serving
	served             bool      // it has served at least once
	ready              time.Time // the earliest time at which it can finish starting
	stopped            bool      // a step stopped it while it was serving
	drained            bool
	selected, launched model.Target
	start              int
	begun              bool // it has been started since its host booted
	fell               time.Time
	rose               time.Time // when it last finished starting
	dies               time.Time
	roleMember
}

func (w *world) hasTiers() bool { return w.kind == kindGroups || w.kind == kindRoles }

func (p *process) ends() { p.running, p.started, p.drained, p.dies = false, false, false, time.Time{} }

// layOut places data services in groups of two, in different zones, and the other services at
// random.
func (w *world) layOut() {
	if w.kind != kindGroups {
		return
	}
	w.minimal = false // a minimal API server might stop the last member of a group
	data := 2 + 2*w.rng.IntN(2)
	zones := 2 + w.rng.IntN(2)
	for i := range data + w.rng.IntN(3) {
		p := hostLayout{zone: string(rune('a' + i%zones))}
		if i < data {
			p.group, p.tiers = fmt.Sprint(i/2), []string{tierData}
		}
		w.places = append(w.places, p)
	}
	add := func(i int, tier string) {
		if p := &w.places[i%len(w.places)]; !slices.Contains(p.tiers, tier) {
			p.tiers = append(p.tiers, tier)
		}
	}
	for range 1 + w.rng.IntN(2) {
		add(w.rng.IntN(len(w.places)), tierManagement)
	}
	for range 1 + w.rng.IntN(3) {
		add(w.rng.IntN(len(w.places)), tierSQL)
	}
	for i := range w.places {
		if p := &w.places[i]; len(p.tiers) == 0 {
			p.tiers = []string{[]string{tierManagement, tierSQL}[w.rng.IntN(2)]}
		}
		t := w.places[i].tiers
		w.rng.Shuffle(len(t), func(a, b int) { t[a], t[b] = t[b], t[a] })
	}
}

// place assigns a new host to the layout with the fewest hosts, not counting those that are
// leaving.
func (w *world) place(n *simNode) {
	if w.kind == kindRoles {
		w.offerRoles(n)
	}
	if w.zoneCycle != "" {
		n.zone = string(w.zoneCycle[(w.made-1)%len(w.zoneCycle)])
	}
	if w.kind != kindGroups {
		return
	}
	count := make([]int, len(w.places))
	for _, o := range w.nodes {
		if o.gone || w.state.Members[o.id].Want == model.WantLeaving {
			continue
		}
		if count[o.at]++; o.alive {
			count[o.at]++
		}
	}
	n.at = slices.Index(count, slices.Min(count))
	p := w.places[n.at]
	n.zone, n.group = p.zone, p.group
	for _, t := range p.tiers {
		n.procs = append(n.procs, &process{tier: t})
	}
	w.log("%s is created in zone %s, group %q, for %v", n.name, n.zone, n.group, p.tiers)
}

func (n *simNode) proc(tier string) *process {
	for _, p := range n.procs {
		if p.tier == tier {
			return p
		}
	}
	return nil
}

func (n *simNode) services() (out []model.Service) {
	for _, p := range n.procs {
		out = append(out, model.Service{Slot: p.tier, Tier: p.tier, Engine: "demodb", Address: n.name + ":" + p.tier})
	}
	return out
}

// managed reports whether a management service is reachable.
func (w *world) managed() bool {
	return slices.ContainsFunc(w.nodes, func(n *simNode) bool {
		p := n.proc(tierManagement)
		return p != nil && p.started && !n.cut
	})
}

// groupUp reports whether a group has a started data service.
func (w *world) groupUp(group string) bool {
	return slices.ContainsFunc(w.nodes, func(n *simNode) bool {
		p := n.proc(tierData)
		return p != nil && n.group == group && p.started && !n.cut
	})
}

func (w *world) groups() (out []string) {
	for _, p := range w.places {
		if p.group != "" && !slices.Contains(out, p.group) {
			out = append(out, p.group)
		}
	}
	return out
}

// heartbeat lets the services of a world with groups start and fail.
func (w *world) heartbeat() {
	if w.kind != kindGroups {
		return
	}
	up, waiting := 0, map[string]int{}
	for _, n := range w.nodes {
		for _, p := range n.procs {
			if p.running && !p.dies.IsZero() && !w.now.Before(p.dies) {
				w.counts["crashing releases"]++
				w.crashService(n, p, "crashes because of its release")
			}
		}
		p := n.proc(tierData)
		if p == nil {
			continue
		}
		if n.cut && p.started {
			w.crashService(n, p, "is partitioned and shuts down")
		}
		if p.started {
			up++
		} else if p.running && !n.cut && !w.now.Before(p.ready) {
			waiting[n.group]++
		}
	}
	all := true
	for _, g := range w.groups() {
		all = all && w.groupUp(g)
	}
	if up > 0 && !all { // part of the data is unavailable, so the other data services shut down
		w.log("a group has no member, and all data services shut down")
		w.counts["databases without a group"]++
		for _, n := range w.nodes {
			if p := n.proc(tierData); p != nil && p.started {
				w.crashService(n, p, "shuts down because a group is missing")
			}
		}
		up = 0
	}
	together := up == 0 && len(waiting) == len(w.groups()) // every group has a service waiting to start
	for _, n := range w.nodes {
		for _, p := range n.procs {
			if !p.running || p.started || n.cut || w.now.Before(p.ready) {
				continue
			}
			switch p.tier {
			case tierManagement:
				p.started = true
			case tierData:
				p.started = w.managed() && (together || up > 0 && w.groupUp(n.group))
			case tierSQL:
				p.started = up > 0 && all
			}
			if p.started {
				p.served, p.rose = true, w.now
				w.log("%s of %s is started", p.tier, n.name)
			}
		}
	}
}

// crashService ends a service unexpectedly.
func (w *world) crashService(n *simNode, p *process, why string) {
	w.log("%s of %s %s", p.tier, n.name, why)
	p.ends()
	p.fell, w.lastFall = w.now, w.now
}

func (w *world) crashAnyService(n *simNode) {
	if p := n.procs[w.rng.IntN(len(n.procs))]; n.alive && p.running {
		w.counts["databases killed"]++
		w.crashService(n, p, "crashes")
	}
}

// groupSurvives reports whether every group keeps a copy without n.
func (w *world) groupSurvives(n *simNode) bool {
	if w.kind == kindRoles {
		return w.canSpare(n)
	}
	if w.kind != kindGroups || n.proc(tierData) == nil {
		return true
	}
	return slices.ContainsFunc(w.nodes, func(o *simNode) bool {
		p := o.proc(tierData)
		return o != n && o.group == n.group && p != nil && p.started && !o.cut
	})
}

// stopBlockers returns the reasons not to stop a started data service.
func (w *world) stopBlockers(n *simNode, p *process) (out []string) {
	if p.tier != tierData || !p.started {
		return nil
	}
	if !w.managed() {
		out = append(out, "no arbitrator is connected")
	}
	up := map[int]bool{n.at: true}
	for _, o := range w.nodes {
		q := o.proc(tierData)
		up[o.at] = up[o.at] || q != nil && q.started && !o.cut
	}
	for i, place := range w.places { // the management service also knows nodes that never joined
		if place.group != "" && !up[i] {
			out = append(out, fmt.Sprintf("data node %d is not STARTED", i+1))
		}
	}
	return out
}

func (w *world) shownGroups(n *simNode) (out []model.ServiceStatus) {
	for i, svc := range n.services() {
		p := n.procs[i]
		in := model.Instance{Running: p.running, Initialised: p.start > 0, Healthy: p.started, Drained: p.drained, Blockers: w.stopBlockers(n, p)}
		if p.running {
			in.Version = p.launched.Version
		}
		if !p.started {
			in.Reason = "is not started"
		}
		if p.tier == tierData && w.managed() {
			in.Group = n.group
		}
		unit := model.UnitState{Active: p.running}
		if p.begun {
			unit.StartID = fmt.Sprint(p.start)
		}
		out = append(out, model.ServiceStatus{Service: svc, Instance: in, Unit: unit, Selected: p.selected, Launched: p.launched,
			Traits: model.Traits{Tiers: tierOrder, MaxDownPerGroup: 1, Ops: []model.Op{model.OpCheckpoint, model.OpDrain, model.OpVerify, model.OpPreflight}}})
	}
	return out
}

// effectOn applies a step to one service.
func (w *world) effectOn(n *simNode, st model.Step) (res model.Result, fail string, wait bool) {
	p := n.proc(st.Service)
	if st.Op.ByEngine() && !p.running {
		return res, "it does not run", false
	}
	switch st.Op {
	case model.OpSwitch:
		p.selected = st.Args.Target()
	case model.OpStop:
		w.stopService(n, p, st)
	case model.OpDrain:
		p.drained = true
	case model.OpStart:
		if p.running {
			return res, "", false
		}
		if w.bad[p.selected.Version] == "start" {
			return res, "the process ended at once", false
		}
		p.running, p.stopped, p.launched, p.begun = true, false, p.selected, true
		p.start++
		p.ready = w.now.Add(time.Duration(w.rng.IntN(4000)) * time.Millisecond)
		if w.bad[p.selected.Version] == "crash" {
			p.dies = w.now.Add(time.Duration(200+w.rng.IntN(700)) * time.Millisecond)
		}
	case model.OpVerify:
		if st.Args.Version != "" && p.launched.Version != st.Args.Version {
			return res, "another version", false
		}
		return res, "", !p.started
	case model.OpCheckpoint, model.OpPreflight:
	default:
		return res, "this database knows no " + string(st.Op), false
	}
	return res, "", false
}

// hasMisplacedHosts reports whether a layout has no host although there are more than enough.
func (w *world) hasMisplacedHosts() bool {
	hosts, filled := 0, make([]bool, len(w.places))
	for _, n := range w.nodes {
		if !n.gone {
			hosts, filled[n.at] = hosts+1, true
		}
	}
	return hosts > w.doc.Nodes && slices.Contains(filled, false)
}

// fixLayout simulates an operator who fills a gap in the layout. A host that is released before it
// joins leaves a gap of which Ferryman knows nothing. The operator removes a redundant node, so
// that its replacement fills the gap.
func (w *world) fixLayout() {
	hosts, known := make([][]*simNode, len(w.places)), make([]bool, len(w.places))
	for _, n := range w.nodes {
		if w.state.Members[n.id].Want == model.WantLeaving {
			return
		}
		_, member := w.state.Members[n.id]
		known[n.at] = known[n.at] || member || !n.gone || slices.Contains(w.state.Departed, n.id)
		if member && !n.gone {
			hosts[n.at] = append(hosts[n.at], n)
		}
	}
	duplicated := slices.IndexFunc(hosts, func(at []*simNode) bool { return len(at) > 1 })
	if duplicated >= 0 && slices.Contains(known, false) && len(w.hosts) == 0 {
		w.ask(model.Request{Kind: model.RequestLeave, Node: hosts[duplicated][1].name, By: "an operator"})
	}
}
