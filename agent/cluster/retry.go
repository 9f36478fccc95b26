package cluster

import (
	"time"

	"github.com/hashicorp/raft"

	"ferryman/internal/wait"
)

// firstRetry is the first pause before entries are sent again. It doubles up to commitTimeout.
const firstRetry = 10 * time.Millisecond

// retrying is a transport that repeats a request with log entries until the peer responds, because
// after a dozen failures raft sleeps for ten seconds between attempts. A peer that had returned
// would answer heartbeats for that long, but could not help to commit anything.
type retrying struct {
	rpcs
	node *Node
}

func (t retrying) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	n := t.node
	if err := n.logs.checkStall(); err != nil {
		return err
	}
	changed := n.turned.changed() // as when a heartbeat succeeds again
	failure := t.rpcs.AppendEntries(id, to, req, resp)
	l := n.established()
	if failure == nil || isHeartbeatRequest(req) || l == nil || l.term != req.Term || !l.mayRetry(id, to) {
		return failure
	}
	n.log.Warn("cannot send the Raft log to a node; retrying", "address", string(to), "error", failure)
	for pause := firstRetry; l.mayRetry(id, to); pause = min(2*pause, commitTimeout) {
		wait.ForChange(l.ctx, changed, pause)
		changed = n.turned.changed()
		if t.rpcs.AppendEntries(id, to, req, resp) == nil {
			l.announceCommit() // makes raft try again now
			break
		}
	}
	// Raft must start over. After a success it would take the peer to have caught up, and send the
	// backlog at the rate of one batch for each new entry.
	return failure
}

// mayRetry reports whether raft's goroutine for a peer has nothing else to do. A transfer of
// leadership needs that goroutine, even after it has timed out, and blocks all commits meanwhile.
func (l *leadership) mayRetry(id raft.ServerID, to raft.ServerAddress) bool {
	s, member := byID(l.node.Configuration(), string(id))
	_, offered := l.offered.Load(string(id))
	return l.ctx.Err() == nil && member && s.Address == string(to) && !offered
}

func isHeartbeatRequest(r *raft.AppendEntriesRequest) bool {
	return r.PrevLogEntry == 0 && r.PrevLogTerm == 0 && r.LeaderCommitIndex == 0 && len(r.Entries) == 0
}
