package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"time"

	"ferryman"
	"ferryman/dbhooks"
)

// sessionPatience is how long an operation that can do without an SQL session tries to get one.
const sessionPatience = 2 * time.Second

// trySession connects to the local server and queries it.
func (e *Engine) trySession(ctx context.Context, limit time.Duration) (*client, info, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	c, err := e.dial(ctx)
	if err != nil {
		return nil, info{}, err
	}
	in, err := e.look(ctx, c)
	if err != nil {
		c.Close()
		return nil, info{}, err
	}
	return c, in, nil
}

// awaitPosition waits until it is known how much WAL the server p has. The client is nil if the
// answer came from the disk because the server gives no session. While the server is starting,
// giveUp is called repeatedly and can end the wait with an error.
func (e *Engine) awaitPosition(ctx context.Context, p *process, giveUp func() error) (c *client, in info, err error) {
	began := time.Now()
	var replayed lsn
	moved, looked := began, time.Time{}
	why := "the server is replaying WAL"
	err = dbhooks.Poll(ctx, func(ctx context.Context) (_ bool, _ string, err error) {
		if time.Since(looked) < min(time.Since(began)/10, time.Second) {
			return false, why, nil
		}
		if c != nil {
			c.Close()
		}
		c, in, err = e.trySession(ctx, sessionPatience)
		if looked = time.Now(); in.Replayed != replayed {
			replayed, moved = in.Replayed, looked
		}
		switch {
		case !p.alive():
			return false, "", errExited
		case err == nil && (!in.replays() || looked.Sub(moved) < sessionPatience):
			return !in.replays(), why, nil
		case err != nil:
			why = err.Error()
			if starting := isStartingOrStopping(err) || isNotListening(err); starting && looked.Sub(began) < sessionPatience {
				return false, why, giveUp()
			}
		}
		// The server refuses sessions, or its replay is waiting for the archive.
		if st, err := e.load(); err != nil || ctx.Err() != nil || !diskIsCurrent(st, p) {
			return false, why, cmp.Or(err, giveUp())
		}
		if c != nil {
			c.Close()
			c = nil
		}
		in, err = e.infoFromDisk(ctx, p)
		if err == nil && p.phase() != "ready" {
			err = e.checkConsistent(ctx, p.data, in.at)
		}
		if err != nil && looked.Sub(began) < stuckAfter { // it may yet fetch the missing segment
			return false, err.Error(), nil
		}
		return true, "", err
	})
	if err != nil && c != nil {
		c.Close()
		c = nil
	}
	return c, in, err
}

// diskIsCurrent reports whether pg_wal shows what the server will have replayed when it is
// promoted. Data that were rewound or restored still depend on WAL from elsewhere.
func diskIsCurrent(st state, p *process) bool {
	return !p.frozen() && !p.stops() && !hasAny(p.data, recoverySignal) &&
		(p.phase() == "ready" || st.Rewound == "" && !hasAny(p.data, backupLabelName))
}

var errUnreadableWAL = errors.New("the server accepts no connections and its WAL is unreadable")

var minRecoveryPoint = regexp.MustCompile(`(?m)^Minimum recovery ending location: +(\S+)`)

// checkConsistent fails if the data files may contain changes from beyond end, the end of the WAL.
func (e *Engine) checkConsistent(ctx context.Context, data string, end lsn) error {
	if _, err := e.inspect(ctx, data); err != nil {
		return fmt.Errorf("%w: %w", errUnreadableWAL, err)
	}
	text, err := e.run(ctx, "pg_controldata", "-D", data)
	m := minRecoveryPoint.FindStringSubmatch(text)
	if m == nil {
		return err
	}
	needed, err := parseLSN(m[1])
	if now, _ := e.held(ctx); needed > max(end, now.at) { // it may be receiving more
		return fmt.Errorf("%w: the WAL ends at LSN %s, but recovery must reach LSN %s", errUnreadableWAL, end, needed)
	}
	return err
}

// infoFromDisk returns the role and position of a server, or of a gate if p is nil.
func (e *Engine) infoFromDisk(ctx context.Context, p *process) (info, error) {
	own, err := e.held(ctx)
	if err != nil {
		return info{}, fmt.Errorf("%w: %w", errUnreadableWAL, err)
	}
	return info{
		Replica: p == nil || !p.isPrimary(), Replayed: own.at, drained: true,
		system: own.system, timeline: own.timeline, at: own.at, names: own.names,
	}, nil
}

// scanned remembers how far the WAL of one server process has been read.
type scanned struct {
	started  string
	timeline uint32
	at       lsn
}

// refine records the position of a primary, and corrects that of a standby unless it is busy
// replaying a stream. A connection to a dead host counts as a stream until it times out.
func (e *Engine) refine(data string, in *info) {
	if !in.Replica {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.written = in.place()
	} else if !in.streams() || in.idle() {
		e.alignToRecord(data, in)
	}
}

// alignToRecord sets a standby's position to the end of the last complete record in pg_wal. The
// received LSN can lie inside a record that will never be completed, and after a restart the server
// reports only what it has replayed.
func (e *Engine) alignToRecord(data string, in *info) {
	if !in.Replica || in.at == in.Replayed && !in.waits() {
		return
	}
	e.mu.Lock()
	from := e.scanned
	e.mu.Unlock()
	if from.started != in.Started || from.at <= in.Replayed {
		from = scanned{in.Started, in.timeline, in.Replayed}
	}
	l, err := openWAL(filepath.Join(data, walDir))
	if err != nil {
		return
	}
	defer l.Close()
	if timeline, at, err := l.end(from.timeline, from.at); err == nil {
		from.timeline, from.at = timeline, at
	} else if _, err := l.at(from.timeline, from.at-1); err != nil {
		return // the segment is gone, so this is not known to be the end
	}
	if in.streams() && from.at > in.at { // more has arrived since, and may not be flushed yet
		return
	}
	in.timeline, in.at, in.names = from.timeline, from.at, nameTimelines(data, from.timeline)
	in.drained = in.drained || in.at == in.Replayed
	e.mu.Lock()
	defer e.mu.Unlock()
	e.scanned = from
}

// preflightAlone answers the preflight of a failover, from the disk if the server gives no session.
func (e *Engine) preflightAlone(ctx context.Context, args ferryman.Args) (ferryman.Result, error) {
	p, err := e.postmaster()
	var c *client
	var in info
	if p != nil && !p.lingers() {
		c, in, err = e.awaitPosition(ctx, p, ctx.Err)
	}
	if err != nil {
		return ferryman.Result{}, err
	}
	if c != nil {
		defer c.Close()
	}
	st, err := e.load()
	if err != nil {
		return ferryman.Result{}, err
	}
	if c == nil {
		return e.preflightDown(ctx, st, args)
	}
	return e.preflight(ctx, st, c, in, args)
}

// postmaster returns the local server's postmaster, or nil if there is none.
func (e *Engine) postmaster() (*process, error) {
	data, err := e.pgdata()
	if err != nil {
		return nil, err
	}
	return server(data)
}
