package replication

import (
	"context"
	"fmt"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// Verify waits until the position has been replayed. Without a session it waits until the position
// is in pg_wal, all of which a promotion replays.
func (m *Manager) Verify(ctx context.Context, args model.Args) (model.Result, error) {
	data, err := m.data.Path()
	if err != nil {
		return model.Result{}, err
	}
	var c *session.Client
	var in session.Info
	p, err := postmaster.Find(data)
	needsSession := p != nil && (args.Version != "" || len(args.Parameters) > 0)
	if p != nil && !needsSession {
		if at, ok := m.hasReplayed(ctx, p, args.Place()); ok {
			return model.Result{Position: uint64(at.LSN), History: at.History()}, nil
		}
	}
	switch {
	case err != nil:
	case p != nil:
		c, in, err = m.monitor.AwaitPosition(ctx, p, ctx.Err)
	case m.server.FindGate(data) != nil:
		if err = m.verifyAtGate(ctx, data, args); err == nil {
			in, err = m.monitor.InfoFromDisk(nil)
		}
	default:
		err = postmaster.ErrNotRunning
	}
	if err == nil && c == nil && needsSession {
		c, in, err = m.monitor.TrySession(ctx, session.ConnectTimeout)
	}
	if err != nil {
		return model.Result{}, err
	}
	if c != nil {
		defer c.Close()
	}
	want, fresh := wal.LSN(args.Position), true
	replayed, moved := in.Replayed, time.Now()
	err = dbhooks.Poll(ctx, func(ctx context.Context) (ok bool, why string, err error) {
		switch {
		case fresh:
			fresh = false
		case c != nil:
			in, err = m.monitor.QueryInfo(ctx, c)
		default:
			in, err = m.monitor.InfoFromDisk(p)
		}
		own := wal.Lineage{Position: in.Position(), Ancestors: wal.ReadBranches(data, in.Timeline)}
		if in.Replayed != replayed {
			replayed, moved = in.Replayed, time.Now()
		}
		// Once its stream has ended, a standby asks the archive even for WAL that it has received.
		// PostgreSQL 14 has no wait event for that.
		fetching := time.Since(moved) > serverconf.ArchivePatience && (in.Startup == session.EventRestoreCommand || p.IsFetching())
		// If replay is blocked or fetching, received WAL is enough, because a promotion unblocks
		// it.
		if in.Replica && !in.IsReplayBlocked() && !fetching {
			own.LSN = in.Replayed
		}
		why = fmt.Sprintf("the server has reached %s but not yet the required position, %s",
			own.Position, args.Place())
		return args.History == "" || own.Contains(args.History, want), why, err
	})
	if err != nil {
		return model.Result{}, err
	}
	result := model.Result{Position: uint64(in.LSN), History: in.Position().History()}
	if !needsSession {
		return result, nil
	}
	if version := in.ReleaseName(); args.Version != "" && version != args.Version {
		return result, fmt.Errorf("the server is running version %s instead of %s", version, args.Version)
	}
	parameters := args.Parameters
	if in.Replica && in.Upstream {
		if parameters, err = serverconf.WithoutRaisedLimits(ctx, c, parameters); err != nil {
			return result, err
		}
	}
	if err := m.settings.CheckRunning(ctx, c, parameters); err != nil {
		return result, err
	}
	return result, m.settings.CheckHandshake(ctx, c, parameters)
}

// shortcutTime bounds hasReplayed, because a slow failure prolongs the write downtime. It exceeds
// lock_timeout, so that a lock wait ends on the server and the session stays usable.
const shortcutTime = 200 * time.Millisecond

// hasReplayed returns the position of a standby if it is known to have replayed want. It uses the
// monitoring session, because writes are blocked during a switchover and a login takes longer.
func (m *Manager) hasReplayed(ctx context.Context, p *postmaster.Process, want model.Place) (wal.Position, bool) {
	ctx, cancel := context.WithTimeout(ctx, shortcutTime)
	defer cancel()
	c, in, err := m.monitor.Watch(ctx, p)
	if err != nil {
		return wal.Position{}, false
	}
	m.monitor.Release(c)
	replayed := wal.Lineage{Position: in.Position(), Ancestors: wal.ReadBranches(p.Data, in.Timeline)}
	replayed.LSN = in.Replayed
	return in.Position(), in.Replica && !in.IsReplaying() && replayed.Contains(want.History, wal.LSN(want.Position))
}

// verifyAtGate checks the version and the parameters with which a waiting server will start.
func (m *Manager) verifyAtGate(ctx context.Context, data string, args model.Args) error {
	var status model.Instance
	m.server.GateStatus(ctx, nil, data, &status)
	if args.Version != "" && status.Version != args.Version {
		return fmt.Errorf("the server is running version %s instead of %s", status.Version, args.Version)
	}
	stored, err := m.data.Parameters()
	for name, want := range args.Parameters {
		if err == nil && stored[name] != want {
			err = fmt.Errorf("the server will start with %s = %q instead of %q", name, stored[name], want)
		}
	}
	return err
}
