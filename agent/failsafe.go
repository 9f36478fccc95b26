package agent

import (
	"context"
	"fmt"
	"slices"
	"time"

	"ferryman"
	"ferryman/agent/lease"
	"ferryman/agent/rpc"
)

// failsafe is this node's part in keeping the primary serving without quorum. The safety argument
// is in docs/decisions/0016-failsafe.md.
type failsafe struct {
	confirmations lease.Confirmations // received as the primary
	promise       lease.Promise
	previousTTL   ferryman.Duration // what the previous agent or the guard may have promised
}

var _ rpc.Direct = backend{}

// Challenge implements rpc.Direct.
func (b backend) Challenge(context.Context) (rpc.Challenge, error) {
	if s, _ := b.n.store.State(); s.Format < ferryman.FormatControls || b.n.holder.Status() == nil {
		return rpc.Challenge{}, fmt.Errorf("%w: this node has no lease to extend", ferryman.ErrRefused)
	}
	return rpc.Challenge{BootID: b.n.bootID, At: b.n.deps.Clock()}, nil
}

// Confirm implements rpc.Direct.
func (b backend) Confirm(ctx context.Context, req rpc.ConfirmRequest) error {
	s, _ := b.n.store.State()
	if caller, ok := rpc.CallerFrom(ctx); !ok || s.Members[req.Node].Name != caller.Name {
		return fmt.Errorf("%w: a node can confirm only for itself", ferryman.ErrRefused)
	}
	if req.Challenge.BootID != b.n.bootID || req.Challenge.At > b.n.deps.Clock() {
		return fmt.Errorf("%w: this agent did not issue the challenge", ferryman.ErrRefused)
	}
	b.n.failsafe.confirmations.Add(req.Node, lease.Confirmation{
		At: req.Challenge.At, Length: min(req.Length, leaseTTL(s)).Std(), Members: req.Members,
	})
	return nil
}

// failsafeDeadline returns the time to which this node may extend its lease without a leader.
func (n *node) failsafeDeadline(epoch uint64) time.Duration {
	s, _ := n.store.State()
	if s.Primary.Node != n.id || s.Primary.Epoch != epoch || s.Failover != nil || n.checkUnit() != nil {
		return 0
	}
	var voters []ferryman.NodeID
	for _, server := range n.raft.Configuration() {
		if ferryman.Suffrage(server.Suffrage) == ferryman.Voter {
			voters = append(voters, ferryman.NodeID(server.ID))
		}
	}
	deadline := n.failsafe.confirmations.Deadline(s, voters)
	if now := n.deps.Clock(); deadline > now {
		n.failsafe.promise.Make(now, deadline-now) // the old primary is surveyed too
	}
	return deadline
}

// confirmWithoutLeader sends confirmations whenever this node knows no leader, until ctx is done.
func (n *node) confirmWithoutLeader(ctx context.Context) {
	c := confirmer{
		name: n.cfg.Node.Name, dataDir: n.cfg.DataDir, dial: n.direct,
		active:  func() bool { return n.raft.Status().LeaderID == "" },
		promise: func(length time.Duration) { n.failsafe.promise.Make(n.deps.Clock(), length) },
	}
	for ctx.Err() == nil {
		c.run(ctx)
		pause(ctx, confirmPoll)
	}
}

// awaitPromise holds back this node's answer to a failover's survey while the old primary may still
// be serving on its confirmation.
func (n *node) awaitPromise(ctx context.Context, s ferryman.State, st ferryman.Step) error {
	f := s.Failover
	survey := f != nil && f.Proof != "" && st.ID >= f.Survey &&
		st.Op == ferryman.OpPreflight && st.Args.Alone
	if !survey || s.Format < ferryman.FormatControls || hasFenceReceipt(s) {
		return nil
	}
	for ctx.Err() == nil {
		wait := confirmPoll
		if n.caughtUp.Load() { // which includes the promise of the previous agent
			wait = n.failsafe.promise.Remaining(n.deps.Clock())
		}
		// Another node's answer already proves that the lease has expired.
		if s, _ = n.store.State(); wait == 0 || len(s.Survey()) > 0 {
			return nil
		}
		pause(ctx, min(wait, confirmPoll))
	}
	return fmt.Errorf("step %d: %w: waiting for this node's failsafe promise to expire",
		st.ID, ferryman.ErrUnavailable)
}

// hasFenceReceipt reports whether the old primary's own agent has fenced it in the open failover.
func hasFenceReceipt(s ferryman.State) bool {
	return slices.ContainsFunc(s.Ledger, func(st ferryman.Step) bool {
		return st.ID >= s.Failover.FirstStep && st.Node == s.Failover.From &&
			st.Op == ferryman.OpFence && st.Args.Kill && st.Outcome.Done()
	})
}
