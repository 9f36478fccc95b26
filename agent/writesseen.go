package agent

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"ferryman/internal/host/atomicfile"
	"ferryman/internal/wait"
	"ferryman/model"
)

// This file keeps NodeStatus.WritesSeen, from which a new leader dates an outage that began while
// there was none. The time is a file's modification time, which is never synced: a power failure
// can make the outage seem longer by the file system's commit interval.

const (
	writesSeenFile = "writes-seen"
	// leaderSettles is how long a new leader may need to find an outage and record it.
	leaderSettles = 8 * time.Second
)

type writesSeen struct {
	at      atomic.Pointer[time.Time]
	settled atomic.Uint64 // a Raft term whose leader this node has followed for leaderSettles
}

// seesWrites reports whether a database of this node can commit, or a settled leader has recorded
// no outage.
func (n *node) seesWrites(services []model.ServiceStatus) bool {
	s, raft := n.group.State(), n.group.Raft.Status()
	_, deployed := s.Complete[model.PartDatabase]
	return deployed && s.Outage == nil && raft.LeaderID != "" && raft.Term == n.writesSeen.settled.Load() ||
		slices.ContainsFunc(services, mayCommit)
}

func mayCommit(svc model.ServiceStatus) bool {
	in := svc.LastKnown()
	lacksReplicas := in.Detail != nil && max(len(in.Replicas), len(in.Detail.Streams)) < in.SyncReplicas
	return in.Writable && !in.CommitsStalled && !lacksReplicas
}

// lastSawWrites returns NodeStatus.WritesSeen.
func (n *node) lastSawWrites(services []model.ServiceStatus) time.Time {
	if at := n.writesSeen.at.Load(); at != nil && !n.seesWrites(services) {
		return *at
	}
	return time.Time{}
}

func (n *node) writesSeenPath() string { return filepath.Join(n.cfg.DataDir, writesSeenFile) }

// recordWritesSeen renews the time every second while the node sees writes, until ctx is done.
func (n *node) recordWritesSeen(ctx context.Context) {
	path := n.writesSeenPath()
	if info, err := os.Stat(path); err == nil {
		n.writesSeen.at.Store(new(info.ModTime()))
	}
	var term uint64
	for led := time.Now(); wait.Sleep(ctx, wait.Tick(time.Second)); {
		now, raft, services := time.Now(), n.group.Raft.Status(), n.runner.Status().Services
		if raft.LeaderID == "" || raft.Term != term || slices.ContainsFunc(services, model.ServiceStatus.AwaitsObservation) {
			term, led = raft.Term, now
		} else if now.Sub(led) >= leaderSettles {
			n.writesSeen.settled.Store(term)
		}
		if !n.seesWrites(services) {
			continue
		}
		n.writesSeen.at.Store(&now)
		// A failure costs only this statistic, and the disk's faults are reported elsewhere.
		_ = abandonable(ctx, func() error {
			err := os.Chtimes(path, now, now)
			if errors.Is(err, fs.ErrNotExist) {
				return atomicfile.Write(path, nil, 0o600)
			}
			return err
		})
	}
}

// forgetWritesSeen is for a planned stop. Unless the host stops too, the databases serve on without
// the agent, and the time would date a later outage too early.
func (n *node) forgetWritesSeen() {
	if stays, known := n.hostStaysUp(); stays || !known {
		_ = os.Remove(n.writesSeenPath()) // it may not exist
	}
}
