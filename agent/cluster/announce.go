package cluster

import "github.com/hashicorp/raft"

// announceCommit announces all commits to the followers immediately, by appending an empty entry
// without waiting for it. Raft would otherwise announce them only after commitTimeout.
func (l *leadership) announceCommit() {
	l.node.calls.start(func() {
		_ = l.node.raft.Apply(encodeEntry(l.term, nil), enqueueTimeout).Error()
	})
}

// announceProposal is like announceCommit for a proposal committed in this term, but appends no
// entry. Nodes wait for each step to commit, so the disk writes of an extra entry would add to the
// write downtime of a switchover.
//
// It sends the entry again with the new commit index, as raft itself would after a lost response.
// The entry is included because this request can overtake raft's own.
func (l *leadership) announceProposal(index uint64) {
	n, entry := l.node, new(raft.Log)
	if err := n.deps.Stores.Logs.GetLog(index, entry); err != nil || entry.Term != l.term {
		l.announceCommit()
		return
	}
	request := raft.AppendEntriesRequest{
		RPCHeader: n.header(),
		Term:      l.term,
		// The leadership began with a barrier, so the previous entry has the same term.
		PrevLogEntry: index - 1, PrevLogTerm: l.term,
		Entries: []*raft.Log{entry}, LeaderCommitIndex: index,
	}
	for _, peer := range n.Configuration() {
		if peer.ID == n.cfg.ID {
			continue
		}
		n.announcing.start(func() {
			var response raft.AppendEntriesResponse
			err := n.transport.AppendEntries(raft.ServerID(peer.ID), raft.ServerAddress(peer.Address), &request, &response)
			// watch informs an unreachable follower when it returns.
			if err == nil && !response.Success && l.ctx.Err() == nil { // it lacks earlier entries
				l.announceCommit()
			}
		})
	}
}

// header returns the header with which raft sends this node's requests.
func (n *Node) header() raft.RPCHeader {
	self := n.deps.Transport.EncodePeer(raft.ServerID(n.cfg.ID), n.deps.Transport.LocalAddr())
	return raft.RPCHeader{ProtocolVersion: protocolVersion, ID: []byte(n.cfg.ID), Addr: self}
}
