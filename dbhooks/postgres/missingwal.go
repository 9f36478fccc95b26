package postgres

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"
)

// abandonIfWALMissing gives up rewound or restored data that cannot get the WAL needed for
// consistency: only a previous source had it, or it has been removed.
func (e *Engine) abandonIfWALMissing(ctx context.Context, from string) error {
	st, err := e.load()
	if err != nil || st.Rewound == "" {
		return err
	}
	data, err := e.data(ctx)
	if err != nil {
		return err
	}
	lacks := "WAL that exists only on " + st.Rewound
	if st.Rewound == from {
		segment := e.lostSegment(ctx, data, from)
		if segment == "" {
			return nil
		}
		lacks = "WAL segment " + segment + ", which is neither in the WAL archive nor on " + from
	}
	next := st
	next.Torn, next.Rewound = true, ""
	if err := e.replace(&st, next); err != nil {
		return err
	}
	note(ctx, "stopped the standby, because its recovery needs %s", lacks)
	return errors.Join(fmt.Errorf("recovery needs %s; the server was stopped and requires a new base backup", lacks),
		e.shut(ctx, data))
}

// lostSegment returns the WAL segment that the server has long been waiting for if the source has
// recycled it, or "".
func (e *Engine) lostSegment(ctx context.Context, data, from string) string {
	// Their modification times are those of the last WAL fetch and of the server's start.
	for _, name := range []string{walDir, "postmaster.opts"} {
		if at, err := changed(filepath.Join(data, name)); err != nil || time.Since(at) < stuckAfter {
			return ""
		}
	}
	p, _ := server(data)
	if p == nil {
		return ""
	}
	segment := e.awaitedSegment(ctx, data)
	if len(segment) != 24 || !endsWith(data, segment) {
		return ""
	}
	c, err := e.reach(ctx, from)
	if err != nil {
		return ""
	}
	defer c.Close()
	var oldest string
	err = c.ask(ctx, `select to_json(min(substr(name, 9) collate "C")) from pg_ls_waldir()
		where length(name) = 24`, &oldest)
	if err != nil || oldest <= segment[8:] {
		return ""
	}
	return segment
}

// awaitedSegment returns the WAL segment that recovery needs next, or "" if that is unknown.
func (e *Engine) awaitedSegment(ctx context.Context, data string) string {
	if _, first, err := backupStart(data, nil); err == nil { // replay has not begun
		return first
	}
	end, err := e.held(ctx)
	if err != nil {
		return ""
	}
	l, err := openWAL(filepath.Join(data, walDir))
	if err != nil {
		return ""
	}
	defer l.Close()
	return segmentName(end.timeline, end.at, l.segment)
}

// maxFailedStarts is how many starts may fail with rewound or restored data.
const maxFailedStarts = 3

// tries counts the starts with rewound or restored data. A server writes postmaster.opts once it
// has validated its configuration and bound its port.
type tries struct {
	N    int   `json:"n"`
	Last int64 `json:"last"` // modification time of postmaster.opts at the last start
}

// countStart counts a failed start. After maxFailedStarts it marks the rewound or restored data as
// Torn, so that a clone replaces them. It does so only while their source is a primary, which then
// has every write that this node acknowledged.
func (e *Engine) countStart(ctx context.Context, st *state, data string) error {
	at, _ := changed(filepath.Join(data, "postmaster.opts"))
	if p, err := server(data); err != nil || p != nil || st.Rewound == "" || st.Torn ||
		at.IsZero() || at.UnixNano() == st.Tries.Last {
		return nil
	}
	next := *st
	next.Tries = tries{st.Tries.N + 1, at.UnixNano()}
	if next.Tries.N >= maxFailedStarts {
		if c, err := e.reach(ctx, st.Rewound); err == nil {
			defer c.Close()
			// On failure the data are kept.
			_ = c.ask(ctx, "select to_json(not pg_is_in_recovery())", &next.Torn)
		}
	}
	return e.replace(st, next)
}
