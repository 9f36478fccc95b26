package server

import (
	"context"
	"path/filepath"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
)

// resumable reports whether data belong to a primary that the cluster promoted, and can be
// restarted as that primary.
func resumable(st datadir.State, data string) bool {
	c, err := control.Read(data)
	if err != nil || !st.Primary || c.System == st.Blank || !control.RanAsPrimary(data) {
		return false
	}
	l, err := wal.Open(filepath.Join(data, wal.DirName))
	if err != nil {
		return false
	}
	defer l.Close()
	_, err = l.Next(c.Timeline, c.Checkpoint) // without it, only archive recovery can succeed
	return err == nil
}

// outdatedTimeline reports whether the cluster has moved on from own's timeline.
func outdatedTimeline(cluster dbhooks.ClusterInfo, own wal.Position) bool {
	all := cluster.Histories
	isOwn := func(history string) bool { return wal.SameHistory(history, own.History()) }
	return slices.ContainsFunc(all, isOwn) && !isOwn(all[len(all)-1])
}

// memberTimeout bounds the queries for the other members' WAL positions.
const memberTimeout = time.Second

// keepsTimeline reports whether a restarted primary may append to its timeline. It may not if its
// disk could have lost WAL that a standby has: the two would then hold different records at the
// same LSN, which neither PostgreSQL nor pg_rewind detects.
func (c *Controller) keepsTimeline(ctx context.Context, data string, own wal.Position) bool {
	cluster, err := dbhooks.ReadClusterInfo(c.cfg.Dir)
	if err != nil || outdatedTimeline(cluster, own) {
		return false
	}
	written := c.monitor.LastWritten()
	// The server may have written more since it was last seen, so this can only prove a loss.
	if written.System == own.System && written.Timeline == own.Timeline &&
		!wal.CoversLSN(data, own, written.LSN) {
		return false
	}
	ctl, err := control.Read(data)
	if err != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	return !c.dialer.AnyMember(ctx, cluster, !ctl.IsClean(), func(member *session.Source) bool {
		end, shared := member.Lineage.EndOf(own.History())
		return shared && !wal.CoversLSN(data, own, end)
	})
}
