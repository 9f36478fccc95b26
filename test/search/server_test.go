package search

import (
	"errors"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"ferryman/model"
)

// A version's name describes it. One that contains "oneway" converts the data to a format that the
// others cannot read, and one that contains "crash" exits soon after each start.
var versions = []string{"1", "2", "3", "fix", "crash", "oneway", "oneway-crash", "oneway-fix"}

func isOneWay(version string) bool { return strings.Contains(version, "oneway") }

func (c *cluster) crashes(version string) bool {
	return strings.Contains(version, "crash") || version == c.crashing
}

func release(version string) model.Release {
	return model.Release{Archive: &model.Archive{URL: "file:///" + version, SHA256: version, Size: 1}}
}

// The model has one parameter. Changing it needs a restart, which fails if the value is badValue.
const (
	parameter = "p"
	badValue  = "bad"
)

var (
	errBrokenHost  = errors.New("input/output error")
	errUnreachable = errors.New("the peer is unreachable")
	errStopped     = errors.New("the server is not running")
	errEpoch       = errors.New("the epoch is out of date")
	errData        = errors.New("the data are unsuitable")
	errParameter   = errors.New("invalid value for parameter p")
	errTarget      = errors.New("the server runs another version or configuration")
)

// A server is a database process and its data directory.
type server struct {
	node int
	slot string

	selected, launched model.Target
	starts             int // since the host booted
	running, crashed   bool
	connected          bool // to the primary or, with roles, to the rest of the database
	streamedFrom       int  // the node to which this process was last connected
	drained            bool
	keptStopped        bool      // by the marker of a shutdown
	catchesUp          time.Time // until then it stays connected but receives nothing

	data
	restored data // the copy of a restore
	conversion
	promoted, writable bool
	written            bool // since it became writable
	fenced, diverged   bool
	epoch              uint64
	source             int // the node that it replicates from
	sync               model.Sync
}

type data struct {
	initialised, converted bool
	writes, history        string
	author                 int // the node that began the history
	major                  int // the major version, in a setup that has any
}

func (d *data) position() uint64 { return uint64(utf8.RuneCountInString(d.writes)) }

func (d *data) readableBy(version string) bool { return !d.converted || isOneWay(version) }

func (c *cluster) all(yield func(*server) bool) {
	for i := range c.servers {
		if s := &c.servers[i]; s.node != 0 && !yield(s) {
			return
		}
	}
}

func (c *cluster) on(node int) iter.Seq[*server] {
	return func(yield func(*server) bool) {
		c.all(func(s *server) bool { return s.node != node || yield(s) })
	}
}

func (c *cluster) server(id model.NodeID, slot string) *server {
	for s := range c.all {
		if names[s.node] == id && s.slot == slot {
			return s
		}
	}
	return nil
}

// primary returns the recorded primary, or nil.
func (c *cluster) primary() *server { return c.server(c.state.Primary.Node, "db") }

var addresses = []string{"", "n1:5000", "n2:5000", "n3:5000", "n4:5000", "n5:5000", "n6:5000", "n7:5000", "n8:5000", "n9:5000"}

func (s *server) service() model.Service {
	svc := model.Service{Slot: s.slot, Engine: "db", Address: addresses[s.node]}
	if s.slot != "db" {
		svc.Tier, svc.Address = s.slot, svc.Address+strconv.Itoa(slices.Index(tiers, s.slot))
	}
	return svc
}

func (s *server) name() string { return strings.TrimSuffix(string(names[s.node])+"/"+s.slot, "/db") }

func (s *server) serves() bool { return s.writable || s.connected }

func (s *server) setting(t model.Target) string {
	return t.Parameters[parameter] + t.Parameters[s.slot+"/"+parameter]
}

func (s *server) stop() {
	s.running, s.promoted, s.writable, s.connected, s.source = false, false, false, false, 0
	s.streamedFrom = 0
}

func (s *server) crash() {
	s.crashed = s.crashed || s.running
	s.stop()
}

var replicationOps = []model.Op{
	model.OpInitialise, model.OpClone, model.OpPromote, model.OpFollow, model.OpFence,
	model.OpUnfence, model.OpConfigure, model.OpVerify, model.OpPreflight, model.OpSync,
	model.OpCheckpoint, model.OpUpkeep,
}

func (c *cluster) serviceStatus(s *server) model.ServiceStatus {
	status := model.ServiceStatus{
		Service: s.service(), Selected: s.selected, Launched: s.launched, Unit: model.UnitState{Active: s.running},
		Instance: model.Instance{
			Running: s.running, Initialised: s.initialised, Writable: s.writable, Healthy: s.serves(),
			Fenced: s.fenced, Epoch: s.epoch, Diverged: s.diverged, Drained: s.drained,
		},
	}
	in := &status.Instance
	if s.starts > 0 {
		status.Unit.StartID = strconv.Itoa(s.starts)
	}
	if s.running {
		in.Version = s.launched.Version
	}
	if c.roles {
		c.describeRole(s, &status)
		return status
	}
	status.Traits = model.Traits{Primaries: 1, FenceStops: c.fenceStops, TellsDown: c.fenceStops, Ops: replicationOps}
	if s.running || c.fenceStops {
		in.History, in.Position = s.history, s.position()
	}
	if s.running {
		in.Role, in.Following, in.Streaming = model.RoleReplica, addresses[s.source], s.connected
		status.StreamedFrom = &addresses[s.streamedFrom]
		in.SyncReplicas, in.SyncOf = s.sync.Replicas, s.sync.Of
	}
	if s.promoted {
		in.Role, in.Replicas = model.RolePrimary, c.replicasOf(s)
		if c.byDefault {
			in.SyncOwner = model.SyncByCluster
			in.CommitsStalled = s.writable && len(in.Replicas) > 0 && !c.canCommit(s)
		}
		if c.unreplicated && s.node == 1 {
			in.Unreplicated = []string{"an unlogged table"}
		}
	}
	if c.major {
		c.describeMajor(s, &status)
	}
	if c.tight {
		c.describeRoom(s, &status)
	}
	if c.elastic {
		c.describeMachine(s, &status)
	}
	return status
}

func (c *cluster) replicasOf(primary *server) (replicas []string) {
	for s := range c.all {
		if s.connected && s.source == primary.node {
			replicas = append(replicas, addresses[s.node])
		}
	}
	return replicas
}

// replicate brings the replicas up to date. A client commits once after each promotion, which is
// enough to tell current data from stale data.
func (c *cluster) replicate() {
	for s := range c.all {
		if s.source == 0 {
			continue
		}
		from := &c.servers[s.source-1]
		s.connected = from.running && from.initialised && from.readableBy(s.launched.Version) &&
			from.major == s.major && from.stage != reserve && strings.HasPrefix(from.writes, s.writes)
		if s.connected && !c.lags(s) {
			s.writes, s.history, s.author, s.streamedFrom = from.writes, from.history, from.author, s.source
		}
	}
	if p := c.primary(); p != nil && !p.written {
		c.write(p)
	}
}

func (c *cluster) receives(s, from *server) bool {
	return s.connected && s.source == from.node && !c.lags(s)
}

// canCommit reports whether p needs no confirmation, or a replica would give it.
func (c *cluster) canCommit(p *server) bool {
	return !c.required && p.sync.Replicas == 0 || slices.ContainsFunc(c.servers[:], func(s server) bool {
		return c.receives(&s, p) && (p.sync.Of == nil || slices.Contains(p.sync.Of, addresses[s.node]))
	})
}

// losesNothing reports whether an automatic failover must keep every acknowledged write.
func (c *cluster) losesNothing() bool {
	return c.required || c.byDefault
}

// write commits on p and its connected replicas, and reports whether that was possible.
func (c *cluster) write(p *server) bool {
	if !p.writable || !c.canCommit(p) || c.hosts[p.node].full {
		return false
	}
	c.serial++
	p.writes += string(rune(c.serial))
	p.written, c.acked = true, p.writes
	for s := range c.all {
		if c.receives(s, p) {
			s.writes = p.writes
		}
	}
	return true
}

func (c *cluster) lags(s *server) bool { return c.now.Before(s.catchesUp) }

// missing returns how many acknowledged writes s lacks.
func (c *cluster) missing(s *server) int {
	lacked := c.acked
	for _, write := range s.writes {
		lacked = strings.TrimPrefix(lacked, string(write))
	}
	return utf8.RuneCountInString(lacked)
}

// isWaiting reports whether st is a verify that can neither succeed nor fail yet.
func (c *cluster) isWaiting(st *model.Step) bool {
	if st.Op != model.OpVerify {
		return false
	}
	s := c.server(st.Node, st.Service)
	return !s.running || st.Args.Engine != "" && !s.serves() || s.position() < st.Args.Position
}

func (c *cluster) runOnServer(st *model.Step, o *model.Outcome) (err error) {
	s, args := c.server(st.Node, st.Service), &st.Args
	if !s.running && !c.worksWhenStopped(st) {
		return errStopped
	}
	if err := c.runOnMachine(s, st.Op); err != nil {
		return err
	}
	if args.Sync != nil && st.Op != model.OpPreflight {
		s.written = s.written && args.Sync.Replicas >= s.sync.Replicas // a waiting commit ends
		s.sync = *args.Sync
	}
	switch st.Op {
	case model.OpSwitch:
		s.selected = args.Target()
	case model.OpStop:
		s.stop()
	case model.OpShutdown:
		s.stop()
		s.keptStopped = true
	case model.OpStart:
		s.keptStopped = false
		return c.start(s, o)
	case model.OpConfigure:
		s.selected.Parameters = args.Parameters
		if o.Result.RestartNeeded = s.setting(s.selected) != s.setting(s.launched); !o.Result.RestartNeeded {
			s.launched.Parameters = args.Parameters
		}
	case model.OpDrain, model.OpUndrain:
		s.drained = st.Op == model.OpDrain
	case model.OpInitialise:
		s.initialised, s.history, s.major = true, "h0", majorOf(s.selected.Version)
	case model.OpClone:
		return c.clone(s, args, &o.Result)
	case model.OpFollow:
		return c.follow(s, args)
	case model.OpPreflight:
		o.Result = c.preflight(s, args)
	case model.OpVerify:
		if args.Version != "" && !s.launched.Equal(args.Target()) {
			return errTarget
		}
	case model.OpPromote:
		err = c.promote(s, args.Epoch)
		if err == nil {
			o.Result.History, o.Result.Position = s.history, s.position()
		}
	case model.OpFence:
		if args.Kill {
			s.crash()
		} else {
			o.Result.History, o.Result.Position = s.history, s.position()
		}
		c.fence(s, args.Epoch)
	case model.OpUnfence:
		if args.Epoch < s.epoch {
			return errEpoch
		}
		if s.fenced = false; s.promoted {
			c.checkPromotion(s)
			s.writable, s.written = true, false
		}
	case model.OpSync, model.OpCheckpoint, model.OpCheckShutdown:
	default:
		c.fail("the model lacks an operation", "%s on %s", st.Op, s.name())
	}
	return err
}

func (c *cluster) worksWhenStopped(st *model.Step) bool {
	switch st.Op {
	case model.OpFence, model.OpUnfence:
		return c.fenceStops || st.Args.Kill
	case model.OpPreflight:
		return st.Args.Epoch == 0 || c.fenceStops && st.Args.Alone
	case model.OpClone:
		return st.Args.Force || c.roles
	}
	return !st.Op.ByEngine()
}

func (c *cluster) start(s *server, o *model.Outcome) error {
	if s.running {
		return nil
	}
	version, crashed := s.selected.Version, s.crashed
	c.checkReadable("started on", s, s)
	c.checkMajor("started", s)
	s.starts, s.launched, s.crashed = s.starts+1, s.selected, true
	switch {
	case s.setting(s.selected) == badValue:
		return errParameter
	case version == c.rejected:
		return errData
	}
	if o.PriorExit = model.ExitNormal; crashed {
		o.PriorExit, o.Reason = model.ExitAbnormal, "killed by a signal"
	}
	s.running, s.crashed, s.converted = true, false, isOneWay(version)
	return nil
}

func (c *cluster) preflight(s *server, args *model.Args) (r model.Result) {
	if s.running || args.Alone {
		r.History, r.Position = s.history, s.position()
	}
	if args.Epoch > 0 && !s.initialised {
		r.Blockers = []string{"the server has no data"}
	}
	if v := args.Version; v != "" && args.Epoch == 0 {
		r.NoReturn = isOneWay(v) != s.converted
		if !s.readableBy(v) || v == c.rejected {
			r.Blockers = []string{"version " + v + " cannot start on these data"}
		}
	}
	return r
}

func (c *cluster) clone(s *server, args *model.Args, r *model.Result) error {
	var copied data
	if c.roles && !c.hasDataServer(func(o *server) bool { return o != s && o.connected }) {
		return errUnreachable // the engine keeps what may be the last copy
	}
	if !c.roles {
		from := &c.servers[slices.Index(addresses, args.From)-1]
		if !from.running {
			return errUnreachable
		}
		if c.tight && s.initialised {
			return errData // there is no room
		}
		c.checkReadable("cloned from", s, from)
		c.checkMajor("cloned", s)
		c.checkMajor("copied", from)
		s.conversion = conversion{}
		if s.running || c.fenceStops { // a stopped Redis only moves its files away
			copied = from.data
			copied.converted = from.converted || s.running && s.converted
		}
	}
	if s.initialised {
		r.SetAside = "preserved"
	}
	s.data, s.diverged, s.source, s.connected, s.promoted, s.writable = copied, false, 0, false, false, false
	return nil
}

func (c *cluster) follow(s *server, args *model.Args) error {
	from := &c.servers[slices.Index(addresses, args.From)-1]
	switch {
	case args.Epoch < s.epoch:
		return errEpoch
	case !from.running:
		return errUnreachable
	case !s.initialised || !from.readableBy(s.launched.Version):
		return errData
	}
	c.checkMajor("connected", s)
	c.checkMajor("followed", from)
	if s.diverged = !strings.HasPrefix(from.writes, s.writes); s.diverged {
		return errData
	}
	s.source, s.epoch, s.fenced, s.promoted, s.writable = from.node, args.Epoch, false, false, false
	return nil
}

func (c *cluster) promote(s *server, epoch uint64) error {
	switch {
	case epoch < s.epoch || epoch == s.epoch && s.fenced:
		return errEpoch
	case !s.initialised:
		return errData
	}
	c.checkPromotion(s)
	s.epoch = epoch
	c.makeWritable(s)
	return nil
}

func (c *cluster) makeWritable(s *server) {
	// A restarted PostgreSQL primary keeps its timeline.
	if !s.promoted && !(c.fenceStops && s.author == s.node) {
		c.serial++
		s.history, s.author = "h"+strconv.Itoa(c.serial), s.node
	}
	s.promoted, s.writable, s.written = true, true, false
	s.fenced, s.diverged, s.connected, s.source = false, false, false, 0
}

func (c *cluster) fence(s *server, epoch uint64) {
	s.epoch, s.fenced, s.writable = max(s.epoch, epoch), true, false
	if c.fenceStops {
		s.stop()
	}
}
