package agent

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"ferryman/agent/state/recovery"
	"ferryman/dbhooks"
	"ferryman/dbhooks/nativebackup"
	"ferryman/internal/backupstore"
	"ferryman/internal/wait"
	"ferryman/model"
)

// This file lets a node without a Raft leader find hosts that run behind a network partition. It
// announces a roll call in the repository's heartbeat, which every node then renews under its own
// name. Only changes count, so the hosts' clocks need not agree.

const (
	listenEvery = 3 * time.Second
	answerAfter = 20 * time.Second
)

// RollCall is what a node without a Raft leader has seen in the first backup repository.
type RollCall struct {
	// Problem says why the node cannot watch the heartbeat.
	Problem string `json:"problem,omitempty"`
	// Lasted is how long it has watched.
	Lasted time.Duration `json:"lasted"`
	// Running are the hosts that have renewed the heartbeat within recovery.Silence.
	Running []string `json:"running,omitempty"`
}

// rollCall is the progress of a RollCall. It is copied for each change.
type rollCall struct {
	err                 error
	began, called, read time.Time
	last                backupstore.Tenure
	heard               map[string]time.Time
}

// RollCall returns the result so far.
func (k *heartbeatKeeper) RollCall() (r RollCall) {
	switch c := k.roll.Load(); {
	case k.Engine == nil || k.State().BackupSet(false) == nil:
		r.Problem = "it has no backup repository"
	case c == nil:
	case c.err != nil:
		r.Problem = c.err.Error()
	case time.Since(c.read) > answerAfter:
		r.Problem = "the backup repository is not responding"
	case !c.began.IsZero():
		r.Lasted, r.Running = c.read.Sub(c.began), c.running()
	}
	return r
}

func (c *rollCall) running() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.heard)), func(name string) bool { return c.read.Sub(c.heard[name]) >= recovery.Silence })
}

// callRoll holds a roll call whenever the node has no Raft leader, until ctx is done.
func (k *heartbeatKeeper) callRoll(ctx context.Context) {
	for k.Engine != nil && wait.Sleep(ctx, wait.Tick(listenEvery)) {
		s := k.State()
		b := s.BackupSet(false)
		if b == nil || k.HasLeader() {
			k.roll.Store(nil)
			continue
		}
		k.roll.CompareAndSwap(nil, &rollCall{read: time.Now()})
		next := *k.roll.Load()
		err := abandonable(ctx, func() error { return k.listen(ctx, s, b, &next) })
		if err != nil {
			k.roll.Store(&rollCall{err: err}) // answers may have been missed, so it begins again
		} else {
			k.roll.Store(&next)
		}
	}
}

// listen reads the heartbeat into c, and announces the roll call if that is due.
func (k *heartbeatKeeper) listen(ctx context.Context, s model.State, b *model.BackupSet, c *rollCall) error {
	if !k.Trusts(s) {
		return fmt.Errorf("%s cannot verify the desired state", k.Node)
	}
	ctx, cancel := context.WithTimeout(ctx, checkEvery)
	defer cancel()
	r := dbhooks.NewRepository(b.Policy.Repository, s.Cluster, k.SecretsDir)
	store, closeStore, err := nativebackup.OpenStore(r)
	if err != nil {
		return err
	}
	defer closeStore()
	folder := nativebackup.OwnerFolder(k.Engine, r)
	t, err := backupstore.ReadTenure(ctx, store, folder)
	if err != nil {
		return err
	} else if t.Cluster != s.Cluster {
		return fmt.Errorf("backup repository %s does not belong to this cluster", b.Repository)
	}
	now, heard := time.Now(), map[string]time.Time{}
	maps.Copy(heard, c.heard)
	if c.began.IsZero() {
		c.began = now
	} else {
		for name, at := range t.Renewals {
			if !at.Equal(c.last.Renewals[name]) {
				heard[name] = now
			}
		}
	}
	c.err, c.read, c.last, c.heard = nil, now, t, heard
	if isCalled(t) && time.Since(c.called) < renewAfter {
		return nil
	}
	c.called, t.RollCall = now, now.UTC()
	return backupstore.WriteHeartbeat(ctx, store, folder, k.renewed(t, t.Damaged))
}

func isCalled(t backupstore.Tenure) bool { return time.Since(t.RollCall).Abs() < silentAfter }

// owesAnswer reports whether a roll call is waiting for this node's heartbeat.
func (k *heartbeatKeeper) owesAnswer(t backupstore.Tenure) bool {
	return isCalled(t) && time.Since(t.Renewals[k.Node]).Abs() >= answerAfter
}

// renewed returns the heartbeat that follows t. During a roll call it keeps the others' answers.
func (k *heartbeatKeeper) renewed(t backupstore.Tenure, damaged []string) backupstore.Tenure {
	now := time.Now().UTC()
	next := backupstore.Tenure{Cluster: t.Cluster, Heartbeat: now, Damaged: damaged, TLS: t.TLS, Renewals: map[string]time.Time{}}
	if isCalled(t) {
		next.RollCall = t.RollCall
		maps.Copy(next.Renewals, t.Renewals)
	}
	next.Renewals[k.Node] = now
	return next
}

// abandonable runs f, but returns once ctx is done. A hung network file system ignores ctx, and
// must not keep the agent from exiting.
func abandonable(ctx context.Context, f func() error) error {
	done := make(chan error, 1)
	go func() { done <- f() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
