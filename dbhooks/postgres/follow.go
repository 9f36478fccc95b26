package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"ferryman"
	"ferryman/dbhooks"
)

// follow replicates from a source that has all that is here. A running server takes on another
// source without a restart; one that is a primary has to end first.
func (e *Engine) follow(ctx context.Context, st state, c *client, in info, args ferryman.Args) (ferryman.Result, error) {
	next := st
	var err error
	if next.Marker, err = st.Follow(args.Epoch, args.From); err == nil {
		next, err = next.tell(args.Sync)
	}
	if err != nil {
		return ferryman.Result{}, err
	}
	if st.Blank == in.system {
		return ferryman.Result{}, errNoData
	}
	next.Rewound = ""
	data, err := e.data(ctx)
	if err != nil {
		return ferryman.Result{}, err
	}
	source, err := e.source(ctx, args.From)
	if err != nil {
		return ferryman.Result{}, err
	}
	defer source.Close()
	if err := e.compare(in.place(), source); err != nil {
		return ferryman.Result{}, err
	}
	if !next.Sync.By && !e.generated(in.Config) && in.streams() { // under a name of its own so far
		if err := source.counts(e.cfg.Address); err != nil {
			return ferryman.Result{}, err
		}
	}
	if !in.Restores && !in.streams() { // else it may come by the WAL in another way
		if err := e.reaches(ctx, in.at, source); err != nil {
			return ferryman.Result{}, err
		}
	}
	if err := source.keeps(ctx, slot(e.cfg.Address)); err != nil {
		return ferryman.Result{}, err
	}
	if err := in.place().names.learn(data, source.past.names); err != nil {
		return ferryman.Result{}, err
	}
	if err := e.replace(&st, next); err != nil {
		return ferryman.Result{}, err
	}
	if err := e.writeConfig(ctx, st, data); err != nil {
		return ferryman.Result{}, err
	}
	if !in.Replica || !e.generated(in.Config) && !in.Upstream { // an old primary, started by hand
		return ferryman.Result{}, errors.Join(errors.New("it follows from its next start on: start it"), end(ctx, data))
	}
	if err := e.reload(ctx, st, c, nil); err != nil {
		return ferryman.Result{}, err
	}
	if in, err = e.catchUp(ctx, c, source); err != nil {
		return ferryman.Result{}, err
	}
	e.setDiverged("")
	return ferryman.Result{History: in.place().history(), Position: uint64(in.at)}, nil
}

// stuckAfter is how long a standby that is told to follow may neither stream nor replay.
const stuckAfter = 20 * time.Second

// catchUp waits until the server streams, and has what the source had when it was told to.
func (e *Engine) catchUp(ctx context.Context, c *client, s *source) (in info, err error) {
	began := time.Now()
	moved, looked := began, began
	err = dbhooks.Poll(ctx, func(ctx context.Context) (ok bool, why string, err error) {
		why = fmt.Sprintf("at %s of timeline %d; %s is at %s of %d", in.Replayed, in.timeline, s.addr, s.past.at, s.past.timeline)
		if time.Since(looked) < min(time.Since(began)/10, time.Second) { // it may take hours
			return false, why, nil
		}
		before := in
		if in, err = e.look(ctx, c); err != nil {
			return false, "", err
		}
		if looked = time.Now(); in.Replayed != before.Replayed || in.streams() && before.streams() {
			moved = looked
		}
		if looked.Sub(moved) > stuckAfter {
			return false, "", cmp.Or(e.reaches(ctx, in.at, s),
				fmt.Errorf("it does not stream, %s: the database's log says why; pg_hba.conf there needs a line for replication", why))
		}
		if in.held() && !in.follows(s.addr) {
			return false, why, c.endReaders(ctx)
		}
		has := in.timeline >= s.past.timeline && in.Replayed >= s.past.at || in.waits() && in.Received >= s.past.at
		return in.follows(s.addr) && has, why, nil
	})
	return in, err
}

// source is the instance to replicate from.
type source struct {
	*client
	past past
	sync string // its synchronous_standby_names
}

func (e *Engine) source(ctx context.Context, from string) (*source, error) {
	if from == "" || from == e.cfg.Address {
		return nil, fmt.Errorf("%w: source %q", ferryman.ErrInvalid, from)
	}
	c, err := e.reach(ctx, from)
	if err != nil {
		return nil, fmt.Errorf("the source: %w", err)
	}
	in, err := c.look(ctx)
	s := &source{client: c, sync: in.Sync}
	if err == nil {
		s.past, err = c.past(ctx, in)
	}
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("the source %s: %w", from, err)
	}
	return s, nil
}

// counts fails where the source's commits wait for standbys, and for none of that name.
func (s *source) counts(name string) error {
	if _, of := confirms(s.sync); len(of) == 0 || slices.Contains(of, "*") || slices.Contains(of, name) {
		return nil
	}
	return fmt.Errorf("%w: commits on %s wait for %s, and as a member this standby is named %s: set database.durability",
		ferryman.ErrInvalid, s.addr, s.sync, name)
}

// compare fails when the source may not have what is here.
func (e *Engine) compare(own place, s *source) error {
	if !s.past.contains(own.history(), own.at) {
		err := fmt.Errorf("%w: it has the log up to %s of history %s, which %s (at %s of %s) may not have; rewind or clone it",
			dbhooks.ErrDiverged, own.at, own.history(), s.addr, s.past.at, s.past.history())
		e.setDiverged(err.Error())
		return err
	}
	return nil
}

// reaches fails when the source cannot send what comes after a place.
func (e *Engine) reaches(ctx context.Context, at lsn, s *source) error {
	sends, err := s.sends(ctx, at)
	if err == nil && !sends {
		err = fmt.Errorf("%w: it was away for so long that %s has not kept the log from %s on; clone it", dbhooks.ErrDiverged, s.addr, at)
		e.setDiverged(err.Error())
	}
	return err
}

// sends says whether the source still has the log from a place on.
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

// verify waits for the position to be replayed: what is read here then has it.
func (e *Engine) verify(ctx context.Context, st state, c *client, in info, args ferryman.Args) (ferryman.Result, error) {
	data, err := e.data(ctx)
	if err != nil {
		return ferryman.Result{}, err
	}
	looked := true // just before
	err = dbhooks.Poll(ctx, func(ctx context.Context) (ok bool, why string, err error) {
		if args.History == "" {
			return true, "", nil
		}
		if !looked {
			in, err = e.look(ctx, c)
		}
		if looked = false; err != nil {
			return false, "", err
		}
		own := past{place: in.place()}
		if in.Replica && !in.held() { // a promotion ends who holds it up
			own.at = in.Replayed
		}
		own.before = branches(data, in.timeline)
		return own.contains(args.History, lsn(args.Position)), fmt.Sprintf("has %s of history %s and not %s of %s", own.at, own.history(), lsn(args.Position), args.History), nil
	})
	if err != nil {
		return ferryman.Result{}, err
	}
	result := ferryman.Result{Position: uint64(in.at), History: in.place().history()}
	if version := in.version(); args.Version != "" && version != args.Version {
		return result, fmt.Errorf("runs version %s and not %s", version, args.Version)
	}
	return result, e.runsWith(ctx, c, args.Parameters)
}
