package search

import (
	"errors"
	"maps"
	"slices"
	"time"

	"ferryman/agent/plan"
	"ferryman/agent/state"
	"ferryman/model"
)

// This file lets nodes join and leave. Replication slots are a limited resource, and the data need
// a library that only some hosts have.

const (
	maxSlots   = 4
	lingerTime = 500 * time.Millisecond
	bootTime   = 2 * time.Second
	surveyTime = 4 * time.Second // longer than the bake time

	largeDisks = "large" // a template whose disks never fill
	noLibrary  = "bare"  // a template without the library
)

var (
	errDiskFull = errors.New("no space left on device")
	errNoSlot   = errors.New("all replication slots are in use")
)

// A machine is what a host has, apart from its agent.
type machine struct {
	exists     bool // the provisioner lists it
	template   string
	full, bare bool
	hasSlot    bool      // on the primary
	lingers    time.Time // until then, the process of a fenced primary has not exited
	surveyed   time.Time // until then, its engine does not know whether it is bare
}

type membership struct {
	created  int       // the hosts that were added
	owed     abilities // those that the cluster has had since the last fault or consent
	lessAble time.Time // since when it has lacked one of them
}

func (c *cluster) isMember(n int) bool {
	_, member := c.state.Members[names[n]]
	return member
}

// isStaying reports whether the cluster relies on the database of n.
func (c *cluster) isStaying(n int) bool {
	return !c.elastic || c.isMember(n) && c.state.Members[names[n]].Want != model.WantLeaving && c.servers[n-1].initialised
}

// addHost creates a host, and reports whether the model has a name left for it.
func (c *cluster) addHost(template string) bool {
	n := len(founders) + c.created + 1
	if n == len(names) {
		return false
	}
	c.created, c.nodes = c.created+1, append(slices.Clip(c.nodes), n)
	c.servers[n-1] = server{node: n, slot: "db"}
	c.hosts[n] = host{off: true, agentDown: true, returns: c.now.Add(bootTime),
		exists: true, template: template, bare: template == noLibrary}
	return true
}

func (c *cluster) joinNewHosts() {
	for _, n := range c.nodes {
		if !c.isMember(n) && !c.hosts[n].agentDown {
			c.mustCommit(state.Command{Join: new(c.member(n))})
		}
	}
}

// dismissFormerMembers ends the agents and databases of the nodes that a commit has removed. Their
// hosts remain until the API server destroys them.
func (c *cluster) dismissFormerMembers(before *model.State) {
	for _, n := range c.nodes {
		if _, was := before.Members[names[n]]; was && !c.isMember(n) {
			c.nodes = slices.DeleteFunc(slices.Clone(c.nodes), func(o int) bool { return o == n })
			h := c.hosts[n].machine
			c.hosts[n] = host{exists: h.exists, template: h.template, hasSlot: h.hasSlot}
			c.servers[n-1] = server{}
		}
	}
}

func (c *cluster) reconfigure(st *model.Step) {
	c.view.Raft = maps.Clone(c.view.Raft)
	switch st.Op {
	case model.OpVote:
		c.view.Raft[st.Node] = model.Voter
	case model.OpRemove:
		delete(c.view.Raft, st.Node)
	default:
		c.view.Raft[st.Node] = model.Nonvoter
	}
}

// listHosts gives the leader the API server's list.
func (c *cluster) listHosts() {
	var listed []string
	status := &model.ProvisionerStatus{}
	for n := range c.hosts {
		h := model.CreatedHost{Name: string(names[n]), Template: c.hosts[n].template, Stage: model.HostJoined}
		if !c.hosts[n].exists {
			continue
		}
		if slices.Contains(c.nodes, n) && !c.isMember(n) {
			h.Stage = model.HostBooting
		}
		listed, status.Created = append(listed, h.Name), append(status.Created, h)
	}
	c.view.Hosts.None = false
	c.view.Hosts = c.view.Hosts.With(listed, status, c.now)
}

// provision serves a request for hosts.
func (c *cluster) provision(args *model.Args) {
	for _, name := range slices.Concat(args.Remove, args.Lost) {
		n := number(model.NodeID(name))
		if c.hosts[n].exists = false; c.isMember(n) {
			c.fail("the host of a member is destroyed", "%s", name)
		}
	}
	order := plan.OrderHosts(c.state, c.view, c.now)
	wanted, missing := args.Total, *order.Missing-len(c.nodes)+len(c.state.Members)
	for n := range c.hosts {
		if c.hosts[n].exists {
			wanted--
		}
	}
	for range min(wanted, missing) {
		if !c.addHost(order.Template) {
			c.fail("hosts are created without end", "%d so far", c.created)
		}
	}
}

// runOnMachine is the host's part of an operation, which fails without the disk space or the
// replication slot that it needs.
func (c *cluster) runOnMachine(s *server, op model.Op) error {
	h := &c.hosts[s.node]
	switch replicates := op == model.OpClone || op == model.OpFollow; {
	case h.full && (replicates || op == model.OpStart && !s.running):
		return errDiskFull
	case c.elastic && op == model.OpFence && c.fenceStops && s.running:
		h.lingers = c.now.Add(lingerTime)
	case op == model.OpStop:
		h.lingers = time.Time{}
	case !c.elastic || !replicates:
	case !h.hasSlot && len(c.slots()) >= maxSlots:
		return errNoSlot
	default:
		if h.hasSlot = true; op == model.OpClone {
			h.surveyed = c.now.Add(surveyTime)
		}
	}
	return nil
}

// slots returns the nodes for which the primary has a replication slot.
func (c *cluster) slots() (owners []int) {
	for n := range c.hosts {
		if c.hosts[n].hasSlot && names[n] != c.state.Primary.Node {
			owners = append(owners, n)
		}
	}
	return owners
}

func (c *cluster) dropFormerSlots() {
	for n := range c.hosts {
		c.hosts[n].hasSlot = c.hosts[n].hasSlot && c.isMember(n)
	}
}

func (c *cluster) describeMachine(s *server, status *model.ServiceStatus) {
	h, in := &c.hosts[s.node], &status.Instance
	status.Unit.Active = s.running || c.now.Before(h.lingers)
	if h.full && s.running {
		in.Healthy, in.Refuses = false, "the disk is full"
	}
	if in.Unsurveyed = c.now.Before(h.surveyed); h.bare && s.initialised && !in.Unsurveyed {
		in.Lacks = []string{"a library"}
	}
	if s.promoted && !c.keepsSlots && slices.ContainsFunc(c.slots(), func(n int) bool { return !c.isMember(n) }) {
		in.Upkeep = []model.Upkeep{{ID: "drop-slots", Action: "drop the slots of former members"}}
	}
}

// abilities are what clients need of a cluster.
type abilities int

const (
	isReached abilities = 1 << iota
	commits
	servesData
)

func (c *cluster) abilities() (has abilities) {
	p := c.primary()
	if p == nil || !p.writable {
		return 0
	}
	if c.canCommit(p) && !c.hosts[p.node].full {
		has |= commits
	}
	if !c.hosts[p.node].bare {
		has |= servesData
	}
	return has | isReached
}

// maxInterruption is how long planned work may take an ability away. No step needs any time.
const maxInterruption = 30 * time.Second

// checkAbilities checks that only a new fault or a consent leaves the cluster less able than it
// was. What a primary can do after its agent has failed lasts only as long as its lease.
func (c *cluster) checkAbilities() {
	has := c.abilities()
	if p := c.primary(); p != nil && !c.hosts[p.node].agentDown && c.began != origin {
		c.owed |= has
	}
	switch {
	case c.owed&^has == 0:
		c.lessAble = time.Time{}
	case c.lessAble.IsZero():
		c.lessAble = c.now
	case c.now.Sub(c.lessAble) > maxInterruption:
		c.requireAbilities()
	}
}

func (c *cluster) requireAbilities() {
	for i, what := range []string{"be reached", "commit", "serve its data"} {
		if c.owed&^c.abilities()&(1<<i) != 0 {
			c.fail("planned work leaves the cluster less able to "+what, "%s is the primary", c.state.Primary.Node)
		}
	}
}

// isCureDesired reports whether new hosts would end every fault, so that a cluster which can create
// them needs no operator.
func (c *cluster) isCureDesired() bool {
	template, p := c.state.Accepted.Document.Provisioning.Template, c.primary()
	held := c.state.Frozen != nil || c.state.Unmanaged != nil // only an operator ends a hold
	return c.view.Self != "" && !held && template != noLibrary && p.writable && !c.hosts[p.node].agentDown &&
		!slices.ContainsFunc(c.hosts[:], func(h host) bool { return h.failing != "" || h.full && template != largeDisks })
}

func (c *cluster) whyMembersUnsettled() string {
	switch {
	case len(c.nodes) != c.state.Accepted.Document.Nodes || slices.ContainsFunc(c.nodes, func(n int) bool { return !c.isStaying(n) }):
		return "a node has yet to join or leave"
	case c.hosts[c.primary().node].full:
		return "the primary's disk is full"
	}
	return ""
}

func (c *cluster) hashMembership(h *hasher) {
	s := &c.state
	h.text(s.Accepted.Document.Provisioning.Template)
	h.small(c.created, int(c.owed), s.Accepted.Document.Nodes, len(s.RetiredHosts))
	h.flags(s.HostRequest != nil)
	for n := range len(founders) + c.created + 1 {
		m := &c.hosts[n].machine
		h.text(m.template)
		h.flags(c.isMember(n), m.exists, m.full, m.bare, m.hasSlot, c.now.Before(m.lingers), c.now.Before(m.surveyed))
	}
}

func publishTemplate(name string, excuses excuse) []event {
	return editDesired("publish template "+name, excuses, func(_ *cluster, d *model.Document) bool {
		d.Provisioning.Template = name
		return true
	})
}

func publishNodes(count int) []event {
	return editDesired("publish another number of nodes", 0, func(_ *cluster, d *model.Document) bool {
		d.Nodes = count
		return true
	})
}

var (
	largeTemplate = publishTemplate(largeDisks, 0)
	bareTemplate  = publishTemplate(noLibrary, mayNeedOperator)
	resizes       = slices.Concat(publishNodes(2), publishNodes(4))

	// The hosts' disks have one size, so they fill up together.
	fullDisks = []event{{"all disks fill up", lasting, func(c *cluster) bool {
		for _, n := range c.nodes {
			c.hosts[n].full = true
		}
		return true
	}}}
	lostLibraries = []event{loseLibrary("n2", 2), loseLibrary("both replicas", 2, 3)}
)

func loseLibrary(name string, nodes ...int) event {
	return event{"the library is removed from " + name, mayNeedOperator, func(c *cluster) bool {
		for _, n := range nodes {
			c.hosts[n].bare = true
		}
		return true
	}}
}
