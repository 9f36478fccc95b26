package cluster

import (
	"context"
	"errors"
	"io"
	"sync"

	"github.com/hashicorp/raft"
)

// This file avoids a data race in hashicorp/raft 1.7.3. Its main loop stores a follower's new
// address under a lock, but the follower's goroutines read the same record without the lock when
// they handle a response. No response may therefore be handled while an address changes.

var errAddressChanging = errors.New("the node's address is being changed")

// changingAddress returns submit with replication to the old address of s suspended until raft has
// answered. Heartbeats continue, and so does replication to the new address.
func (l *leadership) changingAddress(s Server, submit func(uint64) raft.IndexFuture) func(uint64) raft.IndexFuture {
	return func(prev uint64) raft.IndexFuture {
		t, old := l.node.replication, endpoint{raft.ServerID(s.ID), raft.ServerAddress(s.Address)}
		defer t.suspend(old)()
		l.announceCommit() // raft's next request shows that it has handled the last response
		// A pipeline to a silent address can block for long. It has no responses to handle then.
		ctx, cancel := context.WithTimeout(l.ctx, commitTimeout)
		defer cancel()
		t.awaitHandled(ctx, old)
		f := submit(prev)
		l.announceCommit() // raft may have tried to send the change itself to the old address
		_ = f.Error()      // the caller reads it again
		return f
	}
}

type endpoint struct {
	id      raft.ServerID
	address raft.ServerAddress
}

// suspendable is a transport that can withhold an endpoint's responses to entries and snapshots.
type suspendable struct {
	rpcs

	mu        sync.Mutex
	suspended map[endpoint]int  // a change that has timed out may overlap with its retry
	handling  map[endpoint]bool // raft may be handling a response
	handled   broadcaster
}

func newSuspendable(inner rpcs) *suspendable {
	return &suspendable{rpcs: inner, suspended: map[endpoint]int{}, handling: map[endpoint]bool{}}
}

func (t *suspendable) suspend(e endpoint) (resume func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.suspended[e]++
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.suspended[e]--; t.suspended[e] == 0 {
			delete(t.suspended, e)
		}
	}
}

// awaitHandled returns when raft is handling no response from e, or ctx ends.
func (t *suspendable) awaitHandled(ctx context.Context, e endpoint) {
	for ctx.Err() == nil {
		handled := t.handled.changed()
		t.mu.Lock()
		busy := t.handling[e]
		t.mu.Unlock()
		if !busy {
			return
		}
		select {
		case <-handled:
		case <-ctx.Done():
		}
	}
}

// beginHandling lets raft have responses from e until endHandling, unless e is suspended.
func (t *suspendable) beginHandling(e endpoint) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.suspended[e] > 0 {
		return errAddressChanging
	}
	t.handling[e] = true
	return nil
}

func (t *suspendable) endHandling(e endpoint) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.handling, e)
	t.handled.notifyAll()
}

func (t *suspendable) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if isHeartbeatRequest(req) { // their goroutine always takes the lock
		return t.rpcs.AppendEntries(id, to, req, resp)
	}
	return t.call(endpoint{id, to}, func() error { return t.rpcs.AppendEntries(id, to, req, resp) })
}

func (t *suspendable) InstallSnapshot(
	id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse,
	data io.Reader,
) error {
	return t.call(endpoint{id, to}, func() error { return t.rpcs.InstallSnapshot(id, to, req, resp, data) })
}

// call sends a request of raft's goroutine for e, which has thus handled the previous response.
func (t *suspendable) call(e endpoint, send func() error) error {
	t.endHandling(e)
	if err := send(); err != nil {
		return err
	}
	return t.beginHandling(e)
}

func (t *suspendable) AppendEntriesPipeline(id raft.ServerID, to raft.ServerAddress) (raft.AppendPipeline, error) {
	inner, err := t.rpcs.AppendEntriesPipeline(id, to)
	if err != nil {
		return nil, err
	}
	p := suspendablePipeline{inner, t, endpoint{id, to}}
	if err := t.beginHandling(p.to); err != nil {
		return nil, errors.Join(err, p.Close())
	}
	return p, nil
}

// suspendablePipeline fails once its endpoint is suspended. Raft then waits for the goroutine that
// handles the responses, and closes the pipeline.
type suspendablePipeline struct {
	raft.AppendPipeline
	transport *suspendable
	to        endpoint
}

func (p suspendablePipeline) AppendEntries(
	req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) (raft.AppendFuture, error) {
	if err := p.transport.beginHandling(p.to); err != nil {
		return nil, err
	}
	return p.AppendPipeline.AppendEntries(req, resp)
}

func (p suspendablePipeline) Close() error {
	defer p.transport.endHandling(p.to)
	return p.AppendPipeline.Close()
}
