package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"ferryman/agent/cluster"
	"ferryman/agent/internal/membership"
	"ferryman/agent/rpc"
	"ferryman/agent/state/recovery"
	"ferryman/model"
)

// The calls of `ferryman recover` from outside. Both work without a quorum.
const (
	MethodSurvey  = "SurveyForRecovery" // returns a Survivor
	MethodRecover = "Recover"           // takes a RecoveryOrder
)

// peerPatience is how long a survey waits for the other members.
const peerPatience = 3 * time.Second

// Survivor is what a running agent knows about a loss of quorum.
type Survivor struct {
	rpc.LocalReport
	// Term and Index are those of the last entry in its Raft log, and Servers is its configuration.
	Term    uint64           `json:"logTerm"`
	Index   uint64           `json:"logIndex"`
	Servers []cluster.Server `json:"servers"`
	// Peers has the members that respond to this one, with the leader that each reports, if any.
	Peers    map[string]string `json:"peers,omitempty"`
	RollCall RollCall          `json:"rollCall"`
}

// RecoveryOrder makes an agent rebuild the cluster from its own Raft log.
type RecoveryOrder struct {
	// BootID binds the order to one run of the agent, which accepts no call twice. No quorum is
	// therefore needed to prevent a replay.
	BootID string `json:"bootId"`
	// Term and Index identify the end of the log that the operator has seen.
	Term  uint64 `json:"logTerm"`
	Index uint64 `json:"logIndex"`
	// Keep are the other survivors. None may have a newer log.
	Keep []model.NodeID `json:"keep,omitempty"`
	recovery.Missed
}

// orderedRecovery is the reason for an exit after which the Raft data are rebuilt.
type orderedRecovery struct {
	RecoveryOrder
	by string
}

func (orderedRecovery) Error() string { return "an operator is recovering the cluster from this node" }
func (orderedRecovery) Unwrap() error { return ErrRestart }

func (n *node) surveyForRecovery(ctx context.Context, _ string, _ []byte) (_ any, err error) {
	s := Survivor{Servers: n.group.Raft.Configuration(), Peers: map[string]string{}}
	asking, cancel := context.WithTimeout(ctx, peerPatience)
	defer cancel()
	var calls sync.WaitGroup
	var mu sync.Mutex
	for id, m := range n.group.State().Members {
		if id == n.self.ID || m.Lost {
			continue
		}
		calls.Go(func() {
			peer, err := n.group.Network.Peer(m.Name, m.Address)
			if err != nil {
				return
			}
			if reply, err := membership.AskLeader(asking, peer, m.Name, n.self); err == nil {
				mu.Lock()
				defer mu.Unlock()
				s.Peers[m.Name] = reply.Leads
			}
		})
	}
	calls.Wait()
	s.Term, s.Index = n.group.Raft.LastEntry()
	s.RollCall = n.heartbeat.RollCall()
	s.LocalReport, err = controlAPI{n}.Local(ctx)
	return s, err
}

// acceptRecovery makes the agent exit. Raft's stores can be rewritten only while they are closed.
func (n *node) acceptRecovery(_ context.Context, by string, arguments []byte) (any, error) {
	o := orderedRecovery{by: by}
	if err := json.Unmarshal(arguments, &o.RecoveryOrder); err != nil {
		return nil, err
	}
	switch term, index := n.group.Raft.LastEntry(); {
	case n.group.Raft.Status().LeaderID != "":
		return nil, fmt.Errorf("%w: no recovery is needed: %s has a Raft leader", model.ErrRefused, n.self.Name)
	case o.BootID != n.bootID || o.Term != term || o.Index != index:
		return nil, fmt.Errorf("%w: the agent on %s has restarted, or its Raft log has changed, since it was "+
			"examined; repeat the command", model.ErrRefused, n.self.Name)
	}
	n.exit(exitReason{err: o})
	return nil, nil
}

// recoverAsOrdered rebuilds the Raft data of the stopped agent.
func (a *Agent) recoverAsOrdered(o orderedRecovery) error {
	r, err := membership.OpenRecovery(a.cfg, nil)
	if err != nil {
		return err
	}
	defer r.Close()
	if r.Past.Term != o.Term || r.Past.Index != o.Index {
		return errors.New("a Raft leader has reached this node since the operator examined it")
	}
	r.Keep, r.Missed = o.Keep, o.Missed
	copied, err := r.Apply(o.by)
	if err == nil {
		a.deps.Log.Warn("rebuilt the cluster from this node", "by", o.by, "previous_state", copied)
	}
	return err
}
