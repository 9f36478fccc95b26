package search

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"ferryman"
)

// This file models major upgrades. Only the versions of such a setup have major numbers.
const (
	oldMajor      = "15.1"
	newMajor      = "17.1"
	crashingMajor = "17.3-crash"
)

var majorVersions = []string{oldMajor, "15.2", newMajor, "17.2", crashingMajor, "18.1", "18.2"}

func majorOf(version string) int {
	return ferryman.Goal{Target: ferryman.Target{Version: version}}.Major()
}

// currentMajor returns the major version that the cluster has decided on.
func (c *cluster) currentMajor() int { return c.state.Complete[ferryman.PartDatabase].Major() }

// A stage is how far a server's files have come in a major upgrade.
type stage int

const (
	untouched stage = iota
	prepared
	halted
	linked
	reserve
)

// conversion is what a major upgrade keeps beside a server's data.
type conversion struct {
	stage    stage
	next     data   // the converted data, which a primary also serves to its replicas
	exported string // the writes of a primary that is fenced for an undo
}

func (s *server) isHeld() bool { return s.stage == halted || s.stage == linked }

var errStage = errors.New("the files are in another stage of the upgrade")

// majorNeeds lists the stages that allow an operation, if not all do.
var majorNeeds = map[ferryman.Op][]stage{
	ferryman.OpMajorPrepare:   {untouched, prepared},
	ferryman.OpMajorHalt:      {prepared, halted},
	ferryman.OpMajorConvert:   {halted},
	ferryman.OpMajorRelink:    {halted, linked},
	ferryman.OpMajorRevert:    {untouched, prepared, halted, linked},
	ferryman.OpMajorActivate:  {linked},
	ferryman.OpMajorClean:     {untouched},
	ferryman.OpReserveFollow:  {halted},
	ferryman.OpReserveCheck:   {reserve},
	ferryman.OpReserveExport:  {halted},
	ferryman.OpReserveImport:  {reserve},
	ferryman.OpReservePromote: {reserve},
}

func (c *cluster) runMajor(st *ferryman.Step, r *ferryman.Result) error {
	s, args := c.server(st.Node, "db"), &st.Args
	if stages, ok := majorNeeds[st.Op]; ok && !slices.Contains(stages, s.stage) {
		return errStage
	}
	queries := st.Op.RunsBesideService() && st.Op != ferryman.OpMajorClean || st.Op == ferryman.OpReserveImport
	if !s.running && (queries || st.Op == ferryman.OpMajorFence && s.stage != halted) {
		return errStopped
	}
	var from *server
	if args.From != "" {
		if from = &c.servers[slices.Index(addresses, args.From)-1]; c.hosts[from.node].agentDown && st.Op != ferryman.OpMajorHalt {
			return errUnreachable
		}
	}
	switch st.Op {
	case ferryman.OpMajorRehearse, ferryman.OpMajorPrepare:
		if !slices.Contains(c.hosts[s.node].staged, args.Release.Digest()) {
			c.fail("a check precedes staging", "%s lacks version %s", s.name(), args.Version)
		}
		if r.Major = (&ferryman.MajorFindings{Downtime: ferryman.Duration(5 * time.Second)}); st.Op == ferryman.OpMajorPrepare {
			s.stage = prepared
		}
	case ferryman.OpMajorFence:
		c.write(s) // a client commits at the last moment
		c.feedReserve(s)
		c.fence(s, args.Epoch)
		s.stage, r.History, r.Position = halted, s.history, s.position()
	case ferryman.OpMajorHalt:
		if !s.running || s.position() >= args.Position {
			s.stop()
			s.stage = halted
		}
		if s.history != args.History || s.position() != args.Position {
			return errData
		}
	case ferryman.OpMajorConvert:
		c.serial++
		s.stage, s.next = linked, s.data
		s.next.major, s.next.history, s.next.author = args.Major.Version, "m"+strconv.Itoa(c.serial), s.node
		r.History = s.next.history
	case ferryman.OpMajorRelink:
		if !from.next.initialised || from.next.writes != s.writes {
			return errData
		}
		s.stage, s.next = linked, from.next
	case ferryman.OpMajorRevert, ferryman.OpMajorClean:
		s.conversion = conversion{}
	case ferryman.OpMajorActivate:
		if s.next.major != c.currentMajor() {
			c.fail("converted data are activated without a commit", "on %s", s.name())
		}
		s.stage, s.data, s.selected = untouched, s.next, args.Target()
	case ferryman.OpMajorReset:
		if s.initialised && s.major == c.currentMajor() && s.writable {
			c.fail("a writable server is reset", "%s", s.name())
		}
		s.stop()
		s.data, s.conversion, s.selected, s.diverged = data{}, conversion{}, args.Target(), false
	case ferryman.OpMajorAnalyze, ferryman.OpReserveDrop:
	default:
		return c.runOnReserve(st.Op, s, from, args, r)
	}
	return nil
}

func (c *cluster) runOnReserve(op ferryman.Op, s, from *server, args *ferryman.Args, r *ferryman.Result) error {
	switch op {
	case ferryman.OpReserveFollow:
		c.serial++
		s.stage, s.history, s.author = reserve, "r"+strconv.Itoa(c.serial), s.node
	case ferryman.OpReserveCheck:
		if !from.running {
			return errUnreachable
		}
		c.feedReserve(from)
		r.Major = &ferryman.MajorFindings{Losses: c.reserveLosses()}
	case ferryman.OpReserveExport:
		s.exported = s.writes
	case ferryman.OpReserveImport:
		if r.Major = (&ferryman.MajorFindings{Losses: c.reserveLosses()}); from != nil && from.exported != s.writes {
			r.Major.Losses = append(r.Major.Losses, "the last transactions")
		}
	case ferryman.OpReservePromote:
		if c.unpublished && c.excuses&mayLoseWrites == 0 {
			c.fail("acknowledged writes are lost", "the undo drops a change that the reserve has reported as missing")
		}
		s.stop()
		s.stage, s.selected = untouched, args.Target()
	default:
		c.fail("the model lacks an operation", "%s on %s", op, s.name())
	}
	return nil
}

// feedReserve lets a running reserve catch up with p. At all other times it lags, so that an undo
// which does not wait for it loses a write.
func (c *cluster) feedReserve(p *server) {
	for s := range c.all {
		if s.stage == reserve && s.running && strings.HasPrefix(p.writes, s.writes) {
			s.writes = p.writes
		}
	}
}

func (c *cluster) reserveLosses() []string {
	if c.unpublished {
		return []string{"a large object"}
	}
	return nil
}

// describeMajor hides what the engine does not report of a server that an upgrade is in charge of.
func (c *cluster) describeMajor(s *server, status *ferryman.ServiceStatus) {
	status.Traits.MajorUpgrades = true
	if s.stage < halted {
		return
	}
	status.Instance = ferryman.Instance{Initialised: true, Running: s.running, Fenced: s.fenced, Epoch: s.epoch}
	if s.running {
		status.Instance.Reserve = &ferryman.ReserveStatus{Checked: origin, Losses: c.reserveLosses()}
	}
}

// checkMajor checks that s may open its data: no linked data of the old version start after the
// commit, and none of the new version before it or after an undo.
func (c *cluster) checkMajor(action string, s *server) {
	switch {
	case !c.major || c.state.Primary.Epoch == 0:
	case s.isHeld():
		c.fail("a server is "+action+" while a major upgrade holds it", "%s", s.name())
	case s.stage == reserve && action != "started":
		c.fail("the reserve is "+action, "%s", s.name())
	case s.initialised && s.major != majorOf(s.selected.Version):
		c.fail("a server is "+action+" with data of another major version", "%s has version %s and data of %d",
			s.name(), s.selected.Version, s.major)
	case s.stage != reserve && majorOf(s.selected.Version) != c.currentMajor():
		c.fail("a server is "+action+" on a major version that is not the cluster's", "%s has version %s",
			s.name(), s.selected.Version)
	}
}

// checkReserve checks that nothing counts on the reserve.
func (c *cluster) checkReserve(before *ferryman.State) {
	m := c.state.Major
	if m == nil || !m.IsReserve(m.Reserve) {
		return
	}
	if slices.Contains(c.state.Holders(), m.Reserve) {
		c.fail("the reserve counts for a failover", "%s", m.Reserve)
	}
	for i := len(c.state.Ledger) - 1; i >= 0 && c.state.Ledger[i].ID > before.LastStep; i-- {
		if st := &c.state.Ledger[i]; st.Args.Sync != nil && slices.Contains(st.Args.Sync.Of, addresses[number(m.Reserve)]) {
			c.fail("the reserve counts for durability", "in %s on %s", st.Op, st.Node)
		}
	}
}

// whyMajorUnfinished returns what is left of a major upgrade other than its reserve, or "".
func (c *cluster) whyMajorUnfinished() string {
	m := c.state.Major
	if m.Open() && !m.In(ferryman.MajorReversible) {
		return "the major upgrade is " + string(m.Phase)
	}
	for s := range c.all {
		switch id := names[s.node]; {
		case m.IsReserve(id) && (s.stage != reserve || !s.running || c.hosts[s.node].agentDown):
			return "the reserve is not following"
		case m.IsReserve(id):
		case s.stage != untouched || m != nil && m.Nodes[id] != "" || s.major != c.currentMajor():
			return "a server is left behind by the major upgrade"
		}
	}
	return ""
}

// excuseMajorChange allows for what a desired state with version may lead to.
func (c *cluster) excuseMajorChange(version string) {
	// The version may need an approval, or the end of a reserve, or be older than the data by then.
	if c.majorPolicy.Approve != majorOf(version) || c.state.Major.In(ferryman.MajorUndoing, ferryman.MajorUndone, ferryman.MajorChecking) {
		c.excuses |= mayNeedOperator
	}
	if c.crashes(version) {
		c.excuses |= mayBeDown | mayGiveUp
	}
}

var (
	majorUpgrade = publish(newMajor)
	approval     = []event{{"ferryman rollout continue", 0, func(c *cluster) bool {
		c.excuses &^= mayNeedOperator // the desired state gave it for this command alone
		return c.state.Major.In(ferryman.MajorRehearsed) && c.runCommand("rollout continue") == nil
	}}}
	undos        = commands("rollout undo --major", "rollout undo --major --accept-data-loss")
	majorEnds    = append(commands("rollout release-reserve"), undos...)
	majorChanges = append(publish(oldMajor, "15.2", newMajor, "17.2", "18.1"), agentRestart...)
	largeObject  = []event{{"a change cannot be published", mayGiveUp, func(c *cluster) bool {
		c.unpublished = true
		return c.primary().writable && c.primary().major == majorOf(newMajor)
	}}}
)

// onceReversible restricts events to a cluster whose upgrade has finished and has a reserve.
func onceReversible(events []event) (restricted []event) {
	for _, e := range events {
		restricted = append(restricted, event{e.name, e.excuses, func(c *cluster) bool {
			return c.state.Major.In(ferryman.MajorReversible) && c.whyNotConverged() == "" && e.apply(c)
		}})
	}
	return restricted
}
