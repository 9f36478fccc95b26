package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"ferryman"
	"ferryman/dbhooks"
)

// follow replicates from a source that has all the local WAL. A standby changes its source without
// a restart; a primary is shut down first. It needs no session on the local server.
func (e *Engine) follow(ctx context.Context, args ferryman.Args) (ferryman.Result, error) {
	defer e.allowFetch()
	p, err := e.standbyFor(ctx, args)
	if err != nil {
		return ferryman.Result{}, err
	}
	c, in, err := e.awaitPosition(ctx, p, func() error { return e.abandonIfWALMissing(ctx, args.From) })
	if errors.Is(err, errUnreadableWAL) {
		e.setDiverged(err.Error())
	}
	if err != nil {
		return ferryman.Result{}, err
	}
	if c != nil {
		defer c.Close()
		e.alignToRecord(p.data, &in)
	}
	source, err := e.source(ctx, args.From)
	if err != nil {
		return ferryman.Result{Blockers: []string{err.Error()}}, err
	}
	defer source.Close()
	st, err := e.recordSource(ctx, p, in, source, args)
	if err != nil {
		return ferryman.Result{}, err
	}
	if !in.Replica || c != nil && !e.readsGenerated(p) && !in.Upstream { // a former primary
		note(ctx, "stopped the server to restart it as a standby of %s", args.From)
		return ferryman.Result{}, errors.Join(errors.New("the server was stopped because it needs a restart to become a "+
			"standby; it will replicate after its next start"),
			e.forbidWrites(p.data), end(ctx, p.data))
	}
	if err := e.signalReload(st, p); err != nil {
		return ferryman.Result{}, err
	}
	in, err = e.catchUp(ctx, p, c, in, source)
	if errors.Is(err, errReloadRejected) {
		return ferryman.Result{Blockers: []string{err.Error()}}, err
	}
	if errors.Is(err, errNoStream) {
		return e.explainNoStream(ctx, st, p, in, source, err)
	}
	if err != nil {
		return ferryman.Result{}, err
	}
	e.setDiverged("")
	return ferryman.Result{History: in.place().history(), Position: uint64(in.at)}, nil
}

// standbyFor returns the server that is to follow, after releasing a gate as a standby.
func (e *Engine) standbyFor(ctx context.Context, args ferryman.Args) (*process, error) {
	st, err := e.load()
	if err == nil {
		_, err = st.Follow(args.Epoch, args.From)
	}
	if err != nil {
		return nil, err
	}
	data, err := e.data(ctx)
	if err != nil {
		return nil, err
	}
	if e.system(st) == "" {
		return nil, cmp.Or(checkControlVersion(data), errNoData)
	}
	if g := e.findGate(data); g != nil {
		if err := e.refuseRestoredData(ctx, g); err != nil {
			return nil, err
		}
		if err := e.writeConfig(ctx, st, data); err != nil { // parameters may have changed
			return nil, err
		}
		return e.releaseAsStandby(ctx, g)
	}
	p, err := server(data)
	if err == nil && p == nil {
		err = errNotRunning
	}
	return p, err
}

// recordSource checks that the server can replicate from s, and saves and returns the new state.
func (e *Engine) recordSource(ctx context.Context, p *process, in info, s *source, args ferryman.Args) (state, error) {
	st, err := e.load()
	if err != nil {
		return st, err
	}
	next, err := st.tell(args.Sync)
	if err == nil {
		next.Marker, err = st.Follow(args.Epoch, args.From)
	}
	if err == nil {
		err = e.compare(in.place(), s)
	}
	// An adopted standby is streaming under another application_name, which is about to change.
	if err == nil && !next.Sync.By && !e.readsGenerated(p) && in.streams() {
		err = s.counts(e.cfg.Address)
	}
	archive, _ := e.userSetting(p.data, restoreSetting) // writeConfig reports an error
	if err == nil && archive == "" && !in.streams() {
		err = e.reaches(ctx, in.at, s)
	}
	if err == nil {
		err = s.keeps(ctx, slot(e.cfg.Address))
	}
	if err == nil {
		err = s.copyHistories(ctx, p.data, in.timeline)
	}
	if err == nil {
		err = in.place().names.learn(p.data, s.past.names)
	}
	if next.Rewound = ""; err == nil {
		err = e.replace(&st, next)
	}
	if err != nil {
		return st, err
	}
	return st, e.writeConfig(ctx, st, p.data)
}

// stuckAfter is how long follow waits for a standby that neither streams nor replays.
const stuckAfter = 20 * time.Second

var (
	errNoStream         = errors.New("the standby is not streaming")
	errIncompleteRecord = errors.New("the standby was stopped to discard an incomplete WAL record; " +
		"it will replicate after its next start")
)

// catchUp waits until the server streams and has all the WAL that the source had when follow began.
// c may be nil.
func (e *Engine) catchUp(ctx context.Context, p *process, c *client, in info, s *source) (info, error) {
	// PostgreSQL tries the archive before it connects, and synchronous commits may be waiting.
	if !in.follows(s.addr) && hasAny(e.cfg.Dir, fetchName) {
		if sends, _ := s.sends(ctx, in.at); sends {
			e.restrictFetch(p, fetchNothing)
		} else {
			e.allowFetch()
		}
	}
	// A standby that has received the start of a record that the new timeline lacks waits for the
	// rest until the source has written that far. Only a restart makes it read from the fork again.
	fork, _ := s.past.end(in.place().history())
	incomplete := in.timeline < s.past.timeline && in.Received > fork
	began := time.Now()
	moved, looked, checked, streams := began, began, began, false
	var progress uint64
	err := dbhooks.Poll(ctx, func(ctx context.Context) (ok bool, why string, err error) {
		why = fmt.Sprintf("this standby has replayed up to LSN %s on timeline %d; its replication "+
			"source %s is at LSN %s on timeline %d",
			in.Replayed, in.timeline, s.addr, s.past.at, s.past.timeline)
		// Poll less and less often, because catching up may take hours.
		if time.Since(looked) < min(time.Since(began)/10, time.Second) {
			return false, why, nil
		}
		replayed, received, streamed := in.Replayed, in.Received, streams
		if c != nil {
			in, err = e.look(ctx, c)
			streams = in.follows(s.addr)
		} else {
			streams, err = e.observeFromSource(ctx, p, s, &in)
			if now := p.replayProgress(); now != progress {
				progress, moved = now, time.Now()
			}
		}
		if err == nil && !streams && time.Since(checked) > time.Second {
			checked, err = time.Now(), e.ensureSourceLoaded(ctx, p, c, s.addr)
			if err == nil && time.Since(began) > resumeReplayAfter {
				err = e.resumeReplayForCommits(ctx, c, in, s)
			}
		}
		wrongSource := in.streams() && !streams
		// A connection alone is no progress while recovery is waiting for WAL that does not come.
		active := streams && streamed && (!in.idle() || in.Received != received)
		if looked = time.Now(); in.Replayed != replayed && !wrongSource || active {
			moved = looked
		}
		switch {
		case err != nil:
			return false, "", err
		case c != nil && e.keepsDelay(in): // it connects once it has replayed the WAL that it has
			return true, "", e.ensureSourceLoaded(ctx, p, c, s.addr)
		case streams && in.waitsAtFork(s.past) && looked.Sub(moved) > stuckAfter/2:
			// The timeline found in pg_wal can be ahead of the one that is being replayed.
			return false, "", errors.Join(errIncompleteRecord, e.discardIncompleteRecord(ctx, p.data, in.Replayed))
		case looked.Sub(moved) > stuckAfter:
			return false, "", fmt.Errorf("%w: %s", errNoStream, why)
		case incomplete && in.Replayed == fork && looked.Sub(began) > time.Second:
			return false, "", errors.Join(errIncompleteRecord, e.discardIncompleteRecord(ctx, p.data, fork))
		case streams:
			// The position of a source that is a standby can lie inside a record.
			complete := in.Received >= s.past.at && (c == nil || in.waits() || s.standby && in.idle()) &&
				(!incomplete || in.Replayed > fork)
			caughtUp := in.timeline >= s.past.timeline && in.Replayed >= s.past.at
			return caughtUp || complete, why, resumeDelay(p, p.data)
		case c == nil || in.held():
			e.unblockReplay(ctx, p, looked.Sub(moved))
			err = e.suspendDelay(ctx, p)
		}
		if looked.Sub(began) < time.Second { // cut wal_retrieve_retry_interval short
			p.signalChildren("startup", syscall.SIGHUP)
		}
		return false, why, err
	})
	return in, errors.Join(err, resumeDelay(p, p.data))
}

// observeFromSource updates in from the source's pg_stat_replication, and reports whether the
// local server streams.
func (e *Engine) observeFromSource(ctx context.Context, p *process, s *source, in *info) (bool, error) {
	if !p.alive() {
		return false, errExited
	}
	var flushed lsn
	err := s.ask(ctx, `select to_json(coalesce(max(flush_lsn), '0/0')) from pg_stat_replication
		where state in ('streaming', 'catchup') and application_name = `+quote(e.cfg.Address)+`::name`,
		&flushed)
	if err != nil || flushed == 0 || !p.has("walreceiver") {
		in.Replayed = lsn(p.replays().Done)
		return false, err
	}
	if in.Received, in.at = flushed, max(in.at, flushed); flushed >= s.past.at {
		in.timeline, in.names = s.past.timeline, s.past.names
	}
	return true, nil
}

// explainNoStream adds the cause to the error of a standby that does not connect.
func (e *Engine) explainNoStream(
	ctx context.Context, st state, p *process, in info, s *source, stuck error,
) (ferryman.Result, error) {
	if damage := e.dataDamage(ctx, st, p.data); damage != "" {
		e.setDiverged(damage)
		return ferryman.Result{}, fmt.Errorf("%w: %s", dbhooks.ErrDiverged, damage)
	}
	if err := e.reaches(ctx, in.at, s); err != nil {
		return ferryman.Result{}, err
	}
	cause := e.tryReplicationLogin(ctx, s.addr)
	if problem := e.configProblem(ctx, p.data); cause == nil && problem != "" {
		cause = errors.New(problem)
	}
	if cause == nil && in.Paused {
		cause = errors.New("WAL replay is paused; run pg_wal_replay_resume() on this standby")
	}
	if cause != nil { // a restart would not help, or would undo what an operator did
		return ferryman.Result{Blockers: []string{cause.Error()}}, fmt.Errorf("%w: %w", stuck, cause)
	}
	return ferryman.Result{}, fmt.Errorf("%w; the replication source accepts connections and has the required "+
		"WAL, so check this standby's server log", stuck)
}

// tryReplicationLogin connects as the WAL receiver does. pg_hba.conf has separate rules for that.
func (e *Engine) tryReplicationLogin(ctx context.Context, addr string) error {
	// With these options pg_receivewal only checks that our slot exists, and exits.
	_, err := e.run(ctx, "pg_receivewal", "--no-password", "--create-slot", "--if-not-exists",
		"--slot="+slot(e.cfg.Address), "--dbname="+e.conninfo(addr)+" connect_timeout=10")
	if err != nil {
		return fmt.Errorf("a replication connection to %s fails: %w", addr, err)
	}
	return nil
}

// source is the instance to replicate from.
type source struct {
	*client
	past    past
	sync    string // its synchronous_standby_names
	standby bool
}

func (e *Engine) source(ctx context.Context, from string) (*source, error) {
	if from == "" || from == e.cfg.Address {
		return nil, fmt.Errorf("%w: cannot replicate from %q", ferryman.ErrInvalid, from)
	}
	c, err := e.reach(ctx, from)
	if err != nil {
		return nil, fmt.Errorf("cannot connect to the replication source: %w", err)
	}
	in, err := c.look(ctx)
	s := &source{client: c, sync: in.Sync, standby: in.Replica}
	if err == nil {
		s.past, err = c.past(ctx, in)
	}
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("cannot query the replication source %s: %w", from, err)
	}
	return s, nil
}

// counts returns an error if commits on the source wait for standbys, but a standby of this name
// would not count as one.
func (s *source) counts(name string) error {
	if _, of := parseStandbyNames(s.sync); len(of) == 0 || slices.Contains(of, "*") || slices.Contains(of, name) {
		return nil
	}
	return fmt.Errorf("%w: synchronous_standby_names on %s is %s, which will not "+
		"match this standby's new application_name %s; set database.durability",
		ferryman.ErrInvalid, s.addr, s.sync, name)
}

// compare fails if the local WAL may contain changes that the source lacks.
func (e *Engine) compare(own place, s *source) error {
	if !s.past.contains(own.history(), own.at) {
		err := fmt.Errorf("%w: local WAL ends at %s and may contain changes that primary %s (at "+
			"%s) lacks; pg_rewind or a new base backup is required",
			dbhooks.ErrDiverged, own, s.addr, s.past.place)
		e.setDiverged(err.Error())
		return err
	}
	return nil
}

// reaches returns an error if the source no longer has the WAL starting at the given LSN.
func (e *Engine) reaches(ctx context.Context, at lsn, s *source) error {
	sends, err := s.sends(ctx, at)
	if err == nil && !sends {
		err = fmt.Errorf("%w: primary %s has already removed the WAL that this standby needs, "+
			"starting at LSN %s; a new base backup is required", dbhooks.ErrDiverged, s.addr, at)
		e.setDiverged(err.Error())
	}
	return err
}

// sends reports whether the source still has the WAL from the given LSN on.
func (s *source) sends(ctx context.Context, from lsn) (bool, error) {
	var log struct {
		Size  uint64 `json:"size"`
		First string `json:"first"`
	}
	err := s.ask(ctx, `select json_build_object('size', (select setting::bigint from pg_settings where name = 'wal_segment_size'),
		'first', (select min(substr(name, 9)) from pg_ls_waldir() where name ~ '^[0-9A-F]{24}$'))`, &log)
	if err != nil || log.Size == 0 {
		return false, err
	}
	return log.First <= segmentName(0, from, log.Size)[8:], nil
}
