package postgres

import (
	"context"
	"fmt"
	"time"

	"ferryman"
	"ferryman/dbhooks"
)

// verify waits until the position has been replayed. Without a session it waits until the position
// is in pg_wal, all of which a promotion replays.
func (e *Engine) verify(ctx context.Context, args ferryman.Args) (ferryman.Result, error) {
	data, err := e.data(ctx)
	if err != nil {
		return ferryman.Result{}, err
	}
	var c *client
	var in info
	p, err := server(data)
	needsSession := p != nil && (args.Version != "" || len(args.Parameters) > 0)
	if p != nil && !needsSession {
		if at, ok := e.hasReplayed(ctx, p, args.Place()); ok {
			return ferryman.Result{Position: uint64(at.at), History: at.history()}, nil
		}
	}
	switch {
	case err != nil:
	case p != nil:
		c, in, err = e.awaitPosition(ctx, p, ctx.Err)
	case e.findGate(data) != nil:
		if err = e.verifyAtGate(ctx, data, args); err == nil {
			in, err = e.infoFromDisk(ctx, nil)
		}
	default:
		err = errNotRunning
	}
	if err == nil && c == nil && needsSession {
		c, in, err = e.trySession(ctx, connectTime)
	}
	if err != nil {
		return ferryman.Result{}, err
	}
	if c != nil {
		defer c.Close()
	}
	want, fresh := lsn(args.Position), true
	replayed, moved := in.Replayed, time.Now()
	err = dbhooks.Poll(ctx, func(ctx context.Context) (ok bool, why string, err error) {
		switch {
		case fresh:
			fresh = false
		case c != nil:
			in, err = e.look(ctx, c)
		default:
			in, err = e.infoFromDisk(ctx, p)
		}
		own := past{in.place(), branches(data, in.timeline)}
		if in.Replayed != replayed {
			replayed, moved = in.Replayed, time.Now()
		}
		// Once its stream has ended, a standby asks the archive even for WAL that it has received.
		fetching := in.Startup == "RestoreCommand" && time.Since(moved) > archivePatience
		// A promotion removes whatever blocks replay, so received WAL counts in those cases.
		if in.Replica && !in.held() && !fetching {
			own.at = in.Replayed
		}
		why = fmt.Sprintf("the server has reached %s but not yet the required position, %s",
			own.place, args.Place())
		return args.History == "" || own.contains(args.History, want), why, err
	})
	if err != nil {
		return ferryman.Result{}, err
	}
	result := ferryman.Result{Position: uint64(in.at), History: in.place().history()}
	if !needsSession {
		return result, nil
	}
	if version := in.version(); args.Version != "" && version != args.Version {
		return result, fmt.Errorf("the server is running version %s instead of %s", version, args.Version)
	}
	parameters := args.Parameters
	if in.Replica && in.Upstream {
		if parameters, err = c.withoutRaisedLimits(ctx, parameters); err != nil {
			return result, err
		}
	}
	return result, e.runsWith(ctx, c, parameters)
}

// shortcutTime bounds hasReplayed, whose failure only adds to the time without writes. It exceeds
// the session's lock_timeout, so that a lock does not cost the session.
const shortcutTime = 200 * time.Millisecond

// hasReplayed returns the position of a standby if it is known to have replayed want. It uses the
// monitoring session, because writes are blocked during a switchover and a login takes longer.
func (e *Engine) hasReplayed(ctx context.Context, p *process, want ferryman.Place) (place, bool) {
	ctx, cancel := context.WithTimeout(ctx, shortcutTime)
	defer cancel()
	c, in, err := e.watch(ctx, p)
	if err != nil {
		return place{}, false
	}
	e.keep(c)
	replayed := past{in.place(), branches(p.data, in.timeline)}
	replayed.at = in.Replayed
	return in.place(), in.Replica && !in.replays() && replayed.contains(want.History, lsn(want.Position))
}

// verifyAtGate checks the version and the parameters with which a waiting server will start.
func (e *Engine) verifyAtGate(ctx context.Context, data string, args ferryman.Args) error {
	var status ferryman.Instance
	e.gateStatus(ctx, nil, data, &status)
	if args.Version != "" && status.Version != args.Version {
		return fmt.Errorf("the server is running version %s instead of %s", status.Version, args.Version)
	}
	stored, err := e.parameters()
	for name, want := range args.Parameters {
		if err == nil && stored[name] != want {
			err = fmt.Errorf("the server will start with %s = %q instead of %q", name, stored[name], want)
		}
	}
	return err
}
