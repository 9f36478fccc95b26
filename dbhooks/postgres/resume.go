package postgres

import (
	"context"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"ferryman/dbhooks"
)

// ranAsPrimary reports whether data were last used by a primary and would start as one.
func ranAsPrimary(data string) bool {
	c, err := readControl(data)
	return err == nil && c.state != inReplica && c.state != shutDownInReplica &&
		!hasAny(data, signalName, recoverySignal, backupLabelName)
}

// resumable reports whether data belong to a primary that the cluster promoted, and can be
// restarted as that primary.
func resumable(st state, data string) bool {
	c, err := readControl(data)
	if err != nil || !st.Primary || c.system == st.Blank || !ranAsPrimary(data) {
		return false
	}
	l, err := openWAL(filepath.Join(data, walDir))
	if err != nil {
		return false
	}
	defer l.Close()
	_, err = l.next(c.timeline, c.checkpoint) // without it, only archive recovery can succeed
	return err == nil
}

func hasAny(dir string, names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		return exists(filepath.Join(dir, name))
	})
}

// outdatedTimeline reports whether the cluster has moved on from own's timeline.
func outdatedTimeline(cluster dbhooks.ClusterInfo, own place) bool {
	all := cluster.Histories
	isOwn := func(history string) bool { return same(history, own.history()) }
	return slices.ContainsFunc(all, isOwn) && !isOwn(all[len(all)-1])
}

// memberTimeout bounds the queries for the other members' WAL positions.
const memberTimeout = time.Second

// keepsTimeline reports whether a restarted primary may append to its timeline. It may not if its
// disk could have lost WAL that a standby has: the two would then hold different records at the
// same LSN, which neither PostgreSQL nor pg_rewind detects.
func (e *Engine) keepsTimeline(ctx context.Context, data string, own place) bool {
	cluster, err := dbhooks.ReadClusterInfo(e.cfg.Dir)
	if err != nil || outdatedTimeline(cluster, own) {
		return false
	}
	e.mu.Lock()
	written := e.written
	e.mu.Unlock()
	// The server may have written more since it was last seen, so this can only prove a loss.
	if written.system == own.system && written.timeline == own.timeline &&
		!coversLSN(data, own, written.at) {
		return false
	}
	c, err := readControl(data)
	if err != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	return !e.anyMember(ctx, cluster, !c.clean(), func(member *source) bool {
		end, shared := member.past.end(own.history())
		return shared && !coversLSN(data, own, end)
	})
}

// anotherPrimary reports whether another member is reachable and accepts writes.
func (e *Engine) anotherPrimary(ctx context.Context, cluster dbhooks.ClusterInfo) bool {
	ctx, cancel := context.WithTimeout(ctx, queryTime)
	defer cancel()
	return e.anyMember(ctx, cluster, false, func(member *source) bool { return !member.standby })
}

// anyMember reports whether test is true of another member. For a member that cannot be queried,
// the result is ifUnreachable.
func (e *Engine) anyMember(
	ctx context.Context, cluster dbhooks.ClusterInfo, ifUnreachable bool, test func(*source) bool,
) bool {
	results := make([]bool, len(cluster.Members))
	var asking sync.WaitGroup
	for i, addr := range cluster.Members {
		if addr == e.cfg.Address {
			continue
		}
		asking.Go(func() {
			results[i] = ifUnreachable
			if member, err := e.source(ctx, addr); err == nil {
				defer member.Close()
				results[i] = test(member)
			}
		})
	}
	asking.Wait()
	return slices.Contains(results, true)
}

// coversLSN reports whether the WAL in data, whose last complete record ends at own, extends to at.
// WAL is flushed and sent in whole pages, so at may lie inside an unfinished record.
func coversLSN(data string, own place, at lsn) bool {
	if at <= own.at {
		return true
	}
	l, err := openWAL(filepath.Join(data, walDir))
	if err != nil {
		return false
	}
	defer l.Close()
	_, err = l.at(own.timeline, at-1)
	return err == nil && uint64(at)%l.page == 0
}
