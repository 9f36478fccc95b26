package cluster

import (
	"context"
	"fmt"

	"github.com/hashicorp/raft"

	"ferryman/model"
)

// ConfirmLeadership is like Barrier, but does not announce the commit to the followers, which saves
// each node a disk write. It fails with model.ErrNotLeader unless Leader would succeed.
func (n *Node) ConfirmLeadership(ctx context.Context) error {
	l := n.established()
	if l == nil {
		return model.ErrNotLeader
	}
	_, _, err := l.commit(ctx, encodeEntry(l.term, nil))
	return err
}

// ConfirmTerm returns nil once a majority of the voters has been in this leader's term after the
// call began, which proves that no successor was elected before the call. Unlike ConfirmLeadership
// it writes to no disk, and does not wait for proposals that are in progress. Raft's VerifyLeader
// cannot do this, because it also counts nonvoters.
func (n *Node) ConfirmTerm(ctx context.Context) error {
	l := n.established()
	if l == nil {
		return model.ErrNotLeader
	}
	// Set PrevLogTerm so that the transport does not take this request for a heartbeat and delay
	// it. Followers ignore the field when PrevLogEntry is zero.
	request := &raft.AppendEntriesRequest{RPCHeader: n.header(), Term: l.term, PrevLogTerm: l.term}
	servers := n.Configuration()
	answers, voters := make(chan bool, len(servers)), 0
	for _, s := range servers {
		if s.Suffrage != Voter {
			continue
		}
		voters++
		if s.ID == n.cfg.ID {
			answers <- n.raft.CurrentTerm() == l.term
		} else if !n.announcing.start(func() {
			var response raft.AppendEntriesResponse
			err := n.transport.AppendEntries(raft.ServerID(s.ID), raft.ServerAddress(s.Address), request, &response)
			answers <- err == nil && response.Success && response.Term == l.term
		}) {
			return ErrClosed
		}
	}
	confirmed := 0
	for range voters {
		select {
		case ok := <-answers:
			if ok {
				confirmed++
			}
		case <-l.ctx.Done():
			return context.Cause(l.ctx)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if confirmed > voters/2 {
			return nil
		}
	}
	return fmt.Errorf("only %d of %d voters confirmed Raft term %d", confirmed, voters, l.term)
}
