package search

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"ferryman/agent/reconcile"
	"ferryman/agent/state"
	"ferryman/model"
)

// Nodes are numbered from 1, so that 0 means none. A node's name is also its ID.
var (
	founders = []int{1, 2, 3}
	names    = [...]model.NodeID{"", "n1", "n2", "n3", "n4", "n5", "n6", "n7", "n8", "n9"}
)

func number(id model.NodeID) int { return slices.Index(names[:], id) }

var origin = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// A setup is the fixed configuration of a cluster.
type setup struct {
	format       uint32
	fenceStops   bool // as in PostgreSQL; otherwise a fenced server keeps running, as in Redis
	manual       bool // failover needs an operator
	required     bool // a commit needs one synchronous replica
	byDefault    bool // the server leaves synchronous replication to the default durability
	unreplicated bool // a switchover from the first primary would lose something
	roles        bool // the engine has a topology instead of a primary
	major        bool // a higher major version needs a major upgrade
	majorPolicy  model.MajorPolicy
	halts        bool // onFailure is halt
	witness      bool // n3 only votes
	prefersFirst bool // n1 has a higher failoverPriority
	failback     bool
	elastic      bool // nodes can join and leave
	provisioned  bool // an API server creates and destroys the hosts
	tight        bool // there are backups, and no room for a second copy

	// These plant bugs, to test the checks.
	bug     func(*cluster, *state.Command)      // alters each decision
	mislead func(*model.State, []model.Outcome) // alters what the planner is given
	// keepsSlots makes the engine keep the replication slots of former members.
	keepsSlots bool
}

// A cluster is one state of the search. The maps and slices in it are replaced and never modified,
// so an assignment copies it.
type cluster struct {
	setup
	now     time.Time
	state   model.State
	view    model.View
	waits   []model.Wait
	nodes   []int // the hosts that are members, or about to join
	hosts   [len(names)]host
	servers [len(names) - 1]server
	membership
	repository

	granted time.Time // when the lease was last renewed
	steady  time.Time // when the lease's length last changed
	expired bool      // the primary has lost its lease
	reopens time.Time // when the maintenance window opens again
	acked   string    // the acknowledged writes, one rune each
	serial  int       // makes writes and histories unique

	crashing string // a version that has begun to crash
	rejected string // a version that can no longer start, as its preflight reports
	excuses  excuse
	// unpublished reports that the new major version has a change which its reserve cannot receive.
	unpublished   bool
	stopAnnounced bool // by any agent, at any time

	began   time.Time // of the trace
	trace   *entry
	failure *failure
}

// An excuse records a past event that makes an otherwise forbidden outcome acceptable.
type excuse int

const (
	mayRollBack excuse = 1 << iota
	mayHalt
	mayQuarantine
	mayNeedOperator
	mayFailOver
	mayLoseWrites // other than by a failover, which checkFailover judges
	mayBeDown
	mayGiveUp       // a major upgrade or its undo may be abandoned
	mayHaltHosts    // a fault may fail a turn
	updateDisturbed // an updated node has had one fault; see disturb

	mayBlameRelease = mayRollBack | mayHalt | mayQuarantine
)

// maxLag is maxLagBytes. Each write is one byte long.
const maxLag = 2

// A host is a machine with its agent.
type host struct {
	off, agentDown bool
	returns        time.Time // zero if only a repair brings it back
	exitsBy        time.Time // zero unless its agent has announced its stop
	destroyed      bool      // no repair brings it back
	late           bool      // its next report is delayed
	boots          int
	restarts       uint64
	staged         []string
	failing        model.Op // fails until the host is repaired
	powerOns       int
	holder         holder
	brokenUpdate   bool // the next command in a turn fails
	machine
}

// newCluster returns a cluster that has its members and its first desired state.
func newCluster(s setup) cluster {
	c := cluster{setup: s, now: origin, began: origin, nodes: founders}
	seconds := func(n time.Duration) model.Duration { return model.Duration(n * time.Second) }
	doc := model.Document{
		Nodes: len(founders), Database: model.Database{Engine: "db", Version: "1"},
		Releases: map[string]model.Release{},
		Rollout: model.Policy{
			Bake: seconds(2), MinHealthy: seconds(1), StepDeadline: seconds(40), ProgressDeadline: seconds(240),
			SwitchoverTimeout: seconds(20),
		},
	}
	known := versions
	if s.major {
		known, doc.Database.Version, doc.Rollout.MajorUpgrade = majorVersions, oldMajor, s.majorPolicy
	}
	for _, v := range known {
		doc.Releases["db/"+v] = release(v)
	}
	doc.Database.Failover.Mode = model.FailoverAutomatic
	if s.manual || s.roles {
		doc.Database.Failover.Mode = model.FailoverManual
	}
	doc.Database.Failover.MaxLagBytes, doc.Database.Failover.Failback = maxLag, s.failback
	if s.required {
		doc.Database.Durability = model.DurabilityRequired
	}
	if s.tight {
		doc.Backups = &model.BackupPolicy{Repository: model.Repository{Path: "/backups"}}
	}
	if s.halts {
		doc.Rollout.OnFailure = model.FailureHalt
	}
	if s.prefersFirst {
		doc.NodeSettings = map[string]model.NodeSettings{"n1": {FailoverPriority: 1}}
	}
	if s.witness {
		doc.Nodes--
	}
	for i, n := range founders[:doc.Nodes] {
		c.servers[i] = server{node: n, slot: "db"}
	}
	if s.roles {
		copy(c.servers[:], roleServers)
		doc.Database.Roles = roleCounts
	}
	c.view.Raft = map[model.NodeID]model.Suffrage{}
	for _, n := range c.nodes {
		m := c.member(n)
		c.hosts[n].exists = true
		cmd := state.Command{Join: &m}
		if n == 1 {
			cmd = state.Command{Bootstrap: &state.Bootstrap{Cluster: "search-1", Format: s.format, Member: m}}
		}
		c.mustCommit(cmd)
		c.view.Raft[m.ID] = model.Voter
	}
	c.publish(func(d *model.Document) { *d = doc })
	return c
}

func (c *cluster) member(n int) model.Member {
	m := model.Member{ID: names[n], Name: string(names[n]), Address: string(names[n]) + ":7400"}
	for sv := range c.on(n) {
		m.Services = append(m.Services, sv.service())
	}
	m.Witness = c.witness && len(m.Services) == 0
	return m
}

// publish commits a changed desired state.
func (c *cluster) publish(edit func(*model.Document)) {
	var doc model.Document
	if c.state.Accepted != nil {
		doc = c.state.Accepted.Document
	}
	edit(&doc)
	doc.Generation++
	c.mustCommit(state.Command{Accept: &model.Accepted{Document: doc.WithDefaults(), Digest: fmt.Sprint(doc.Generation)}})
}

func (c *cluster) mustCommit(cmd state.Command) {
	if err := c.commit(cmd); err != nil {
		c.fail("Apply refuses a command", "%v", err)
	}
}

func (c *cluster) commit(cmd state.Command) error {
	cmd.At = c.now
	after, events, err := state.Apply(c.state, cmd)
	if err != nil {
		return err
	}
	before := c.state
	c.state = after
	if before.Primary.Epoch != after.Primary.Epoch {
		c.granted = c.now
	}
	if leaseLength(&before) != leaseLength(&after) {
		c.steady = c.now
	}
	c.logEvents(events)
	c.checkCommit(&before)
	c.dismissFormerMembers(&before)
	return nil
}

func leaseLength(s *model.State) model.Duration {
	if s.Primary.Lease == nil {
		return 0
	}
	return s.Primary.Lease.Length
}

// react lets the databases, the leader and then the stopping agents respond to a change.
func (c *cluster) react(outcomes ...model.Outcome) {
	for c.decide(outcomes); c.exitStoppingAgent(); {
		c.decide(nil)
	}
}

func (c *cluster) decide(outcomes []model.Outcome) {
	c.elect()
	c.renewLease()
	if c.roles {
		c.connectRoles()
	} else {
		c.replicate()
	}
	if c.waits = nil; c.view.Self == "" {
		return
	}
	if c.elastic {
		c.joinNewHosts()
		c.checkAbilities()
	}
	c.observe()
	c.blameBrokenHosts()
	known := c.state
	if c.mislead != nil && c.began != origin {
		known = c.misled(outcomes)
	}
	cmd, decision := reconcile.Batch(known, c.view, outcomes, c.now)
	if c.waits = decision.Waits; c.bug != nil && c.began != origin {
		c.bug(c, &cmd)
	}
	if c.checkWaits(); !cmd.Empty() {
		c.mustCommit(cmd)
	}
	for _, n := range c.nodes {
		c.hosts[n].late = false
	}
}

// misled returns the state as a planner with the planted bug sees it.
func (c *cluster) misled(outcomes []model.Outcome) model.State {
	s, accepted := c.state, *c.state.Accepted
	s.Accepted, s.Members = &accepted, maps.Clone(s.Members)
	c.mislead(&s, outcomes)
	return s
}

// elect keeps a leader for as long as a majority of the voters is up.
func (c *cluster) elect() {
	margin, candidate := 0, 0
	for _, n := range c.nodes {
		switch {
		case c.view.Raft[names[n]] != model.Voter:
		case c.hosts[n].agentDown:
			margin--
		default:
			margin, candidate = margin+1, n
		}
	}
	if margin <= 0 {
		c.view.Self = ""
	} else if c.view.Self == "" || c.hosts[number(c.view.Self)].agentDown {
		c.lead(names[candidate])
	}
}

func (c *cluster) lead(id model.NodeID) {
	c.granted, c.steady = c.now, c.now
	c.view = model.View{
		Self: id, Term: c.view.Term + 1, Since: c.now, Raft: c.view.Raft, Hosts: model.HostsView{None: true},
		Limits: model.Limits{
			MaxVoters: model.DefaultMaxVoters, DeadAfter: model.DefaultDeadAfter,
			ProvisionTimeout: model.DefaultProvisionTimeout,
		},
	}
}

// observe updates the leader's view in the way that the reconcile loop does.
func (c *cluster) observe() {
	views := make(map[model.NodeID]model.NodeView, len(c.nodes))
	for _, n := range c.nodes {
		if !c.isMember(n) {
			continue
		}
		v := c.view.Nodes[names[n]]
		if h := &c.hosts[n]; h.agentDown {
			v.Reachable, v.CaughtUp, v.HealthySince, v.Error = false, false, time.Time{}, "no route to host"
		} else if !h.late || !v.Known {
			c.record(&v, c.status(n))
		}
		views[names[n]] = v
	}
	if c.view.Nodes = views; c.provisioned {
		c.listHosts()
	}
	p := c.state.Primary
	if s := c.primary(); s != nil && s.writable && s.epoch == p.Epoch && !c.hosts[s.node].agentDown {
		c.view.Written = model.Written{Epoch: p.Epoch, History: s.history, Position: s.position(), At: c.now}
	}
	c.view.Lease = model.LeaseView{
		Epoch: p.Epoch, Length: leaseLength(&c.state),
		Quiet: model.Duration(c.now.Sub(c.granted)), Steady: model.Duration(c.now.Sub(c.steady)),
	}
	if f := c.state.Failover; f != nil {
		c.view.Lease.Closed = f.FirstStep
	}
}

func (c *cluster) record(v *model.NodeView, status model.NodeStatus) {
	for i := range v.Status.Services {
		if in := &v.Status.Services[i].Instance; in.Running && in.History != "" && !status.Services[i].Instance.Running {
			v.StoppedAt = c.now
		}
	}
	v.Status, v.Known, v.Reachable, v.CaughtUp, v.Contact, v.Error = status, true, true, true, c.now, ""
	if healthy, _ := status.Healthy(); healthy {
		v.HealthySince, v.DownSince = cmp.Or(v.HealthySince, c.now), time.Time{}
	} else {
		v.HealthySince, v.DownSince = time.Time{}, cmp.Or(v.DownSince, c.now)
	}
}

func (c *cluster) status(n int) model.NodeStatus {
	h := &c.hosts[n]
	status := model.NodeStatus{
		ID: names[n], Name: string(names[n]), BootID: strconv.Itoa(h.boots), Format: c.format, Staged: h.staged,
		Agent: model.Target{Version: "1", RestartGeneration: h.restarts}, Paused: c.state.Unmanaged != nil,
		Host: c.hostStatus(n), Stopping: !h.exitsBy.IsZero(), DatabasesStay: !h.exitsBy.IsZero(),
	}
	if s := c.state.Suspension; s != nil {
		status.Suspension = s.Serial
	}
	if p := c.state.Primary; p.Node == names[n] && p.Lease != nil && c.now.Sub(c.granted) < p.Lease.Length.Std() {
		status.Lease = &model.LeaseStatus{Epoch: p.Epoch, Serial: p.Lease.Serial, Length: p.Lease.Length}
	}
	for s := range c.on(n) {
		status.Services = append(status.Services, c.serviceStatus(s))
	}
	return status
}

// readySteps returns the open steps that can finish now, oldest first.
func (c *cluster) readySteps() (ready []*model.Step) {
	for i := range c.state.Steps {
		st := &c.state.Steps[i]
		if st.Outcome != nil || c.view.Self == "" {
			continue
		}
		if first, ok := c.state.Step(st.After); ok && !first.Outcome.Done() {
			continue
		}
		if st.Op.ByLeader() || !c.hosts[number(st.Node)].agentDown && !c.isWaiting(st) {
			ready = append(ready, st)
		}
	}
	return ready
}

// finish runs a step and reports its outcome.
func (c *cluster) finish(st *model.Step) {
	c.now = c.now.Add(10 * time.Millisecond)
	if c.tight && c.beginOverwrite(st) {
		c.react()
		return
	}
	o := model.Outcome{Step: st.ID, Status: model.StatusDone, Began: st.Since, Ended: c.now}
	if st.After > 0 {
		told := st.Args.Place()
		o.Told = &told
	}
	var err error
	switch h := &c.hosts[number(st.Node)]; {
	case h.failing == st.Op && !st.Args.Kill:
		err = errBrokenHost
	case st.Args.Backup != nil:
		err = c.runBackupStep(st, &o.Result)
	case st.Args.Major != nil:
		err = c.runMajor(st, &o.Result)
	case st.Service != "":
		err = c.runOnServer(st, &o)
	default:
		err = c.runOnHost(h, st)
	}
	if err != nil {
		o.Status, o.Reason = model.StatusFailed, err.Error()
	}
	c.logStep(st, err)
	c.react(o)
}

func (c *cluster) runOnHost(h *host, st *model.Step) error {
	switch st.Op {
	case model.OpStage:
		if digest := st.Args.Release.Digest(); !slices.Contains(h.staged, digest) {
			h.staged = append(slices.Clip(h.staged), digest)
		}
	case model.OpHostCheck:
	case model.OpHostUpdate:
		return c.requestTurn(number(st.Node), model.TurnRequest{Task: st.Op, Pass: c.state.HostPolicy().Generation})
	case model.OpExit:
		h.restarts, h.agentDown, h.returns = st.Args.RestartGeneration, true, c.now.Add(time.Second)
	case model.OpTransfer:
		if c.hosts[number(st.Args.To)].agentDown {
			return errUnreachable
		}
		c.lead(st.Args.To)
	case model.OpAdmit, model.OpVote, model.OpDemote, model.OpRemove:
		c.reconfigure(st)
	case model.OpDepart:
	case model.OpRequestHosts:
		c.provision(&st.Args)
	case model.OpUpkeep:
		c.dropFormerSlots()
	default:
		c.fail("the model lacks an operation", "%s on %s", st.Op, st.Node)
	}
	return nil
}

// crashBadVersions ends the processes of crashing versions, and reports whether there were any.
func (c *cluster) crashBadVersions() (crashed bool) {
	for s := range c.all {
		if s.running && c.crashes(s.launched.Version) {
			c.log(minor, s.name()+" crashes")
			s.crash()
			crashed = true
		}
	}
	if crashed {
		c.now = c.now.Add(300 * time.Millisecond)
		c.react()
	}
	return crashed
}

// sleep lets time pass.
func (c *cluster) sleep(d time.Duration) {
	c.now = c.now.Add(d)
	c.renewLease()
	for _, n := range c.nodes {
		if h := &c.hosts[n]; !h.returns.IsZero() && !c.now.Before(h.returns) {
			c.log(minor, string(names[n])+" returns")
			h.boot()
		}
	}
	c.react()
}

func (h *host) boot() {
	if h.off {
		h.powerOns++
	}
	h.off, h.agentDown, h.returns = false, false, time.Time{}
	h.boots++
}
