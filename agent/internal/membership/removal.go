package membership

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"ferryman/agent/rpc"
	"ferryman/agent/source"
	"ferryman/agent/state/recovery"
	"ferryman/internal/wait"
	"ferryman/model"
)

const (
	// inquiryTimeout limits how long a step waits to learn whether the node is still a member.
	inquiryTimeout = 3 * time.Second
	// longOutage is the time without a leader after which the node inquires again.
	longOutage = recovery.Silence / 2
	// rereadEvery is how often it reads the repositories, which may have been unreachable.
	rereadEvery = time.Minute
	leaderPoll  = 100 * time.Millisecond
)

// RemovalWatcher makes a node depart that a recovery has removed. Such nodes can have a quorum
// among themselves, and would then enable writes and publish their primary's address.
//
// Only those actions wait for an inquiry. Raft and the lease do not, so that an unreachable
// informant cannot interrupt a primary that is serving.
type RemovalWatcher struct {
	inquired atomic.Pointer[chan struct{}] // closed when the latest inquiry has found no removal
	removed  context.Context               // done once the node is known to be removed; the cause says by whom
	remove   context.CancelCauseFunc
}

// Informants are those who may know of a recovery.
type Informants struct {
	Contacts []rpc.Node
	// Server may be nil. It calls Removed itself, for any response that says so.
	Server *source.Client
	// Repositories returns the latest recovery that is recorded beside the backups.
	Repositories func(context.Context, model.NodeID) recovery.Past
	// Report asks this node's own Raft leader.
	Report func(context.Context) (model.Report, error)
}

// NewRemovalWatcher returns a watcher whose inquiry has not begun.
func NewRemovalWatcher() *RemovalWatcher {
	w := &RemovalWatcher{}
	w.inquired.Store(new(make(chan struct{})))
	w.removed, w.remove = context.WithCancelCause(context.Background())
	return w
}

// Removed records that, according to informant, a recovery has removed this node.
func (w *RemovalWatcher) Removed(informant string) {
	w.remove(fmt.Errorf("according to %s, the cluster was recovered without this node", informant))
}

// Run asks the informants when the agent starts and after each long loss of quorum. It departs as
// soon as Removed has been called.
func (w *RemovalWatcher) Run(ctx context.Context, j *Joiner, in Informants) {
	member, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(w.removed, cancel)()
	returned := time.Now()
	var first sync.WaitGroup
	first.Go(func() { in.askServer(member) })
	first.Go(func() {
		if informant := j.findRecovered(member, in.Contacts); informant != "" {
			w.Removed("node " + informant)
		}
	})
	// The repositories are named in the state, which Raft replays only once there is a leader.
	for !j.Group.Replayed() && member.Err() == nil {
		wait.ForChange(member, j.Group.Store.Changed(), leaderPoll)
	}
	w.askRepositories(member, j, in, returned)
	first.Wait()
	for member.Err() == nil && w.removed.Err() == nil {
		close(*w.inquired.Load())
		returned = w.awaitReturn(member, j, in, returned)
		var again sync.WaitGroup
		again.Go(func() { in.askServer(member) })
		w.askRepositories(member, j, in, returned)
		again.Wait()
	}
	if ctx.Err() == nil {
		reason := context.Cause(w.removed).Error()
		j.Log.Warn("this node is no longer a member; stopping the database and exiting", "reason", reason)
		j.depart(ctx, reason)
	}
}

// awaitReturn begins a new inquiry once the node has had no leader for longOutage, and returns the
// time at which it has one again. returned is the end of the previous outage.
func (w *RemovalWatcher) awaitReturn(ctx context.Context, j *Joiner, in Informants, returned time.Time) time.Time {
	now := func() time.Time { return time.Now().Round(0) } // only the wall clock counts a suspension
	read := time.Now()
	reread := func(returned time.Time) {
		if time.Since(read) >= rereadEvery {
			w.askRepositories(ctx, j, in, returned)
			read = time.Now()
		}
	}
	for led := now(); wait.Sleep(ctx, wait.Tick(time.Second)) && now().Sub(led) < longOutage; reread(returned) {
		if j.Group.Leader().ID != "" {
			led = now()
		}
	}
	w.inquired.Store(new(make(chan struct{})))
	for returned = now(); j.Group.Leader().ID == "" && ctx.Err() == nil; {
		reread(returned) // without a lease, a primary does not stop by itself
		returned = now()
		wait.ForChange(ctx, j.Group.Store.Changed(), leaderPoll)
	}
	return returned
}

func (in Informants) askServer(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, inquiryTimeout)
	defer cancel()
	// Right after a boot, the network may not be ready.
	for in.Server != nil && errors.Is(in.Server.Exchange(ctx, http.MethodHead, source.PathStatus, 0, nil, nil), model.ErrUnavailable) {
		if !wait.Sleep(ctx, wait.MinRetry) {
			return
		}
	}
}

// askRepositories calls Removed if a recorded recovery stands against this node, which has been
// part of a quorum again since returned.
func (w *RemovalWatcher) askRepositories(ctx context.Context, j *Joiner, in Informants, returned time.Time) {
	if ctx.Err() != nil {
		return
	}
	reading, cancel := context.WithTimeout(ctx, inquiryTimeout)
	defer cancel()
	e := recovery.Evidence{Past: new(in.Repositories(reading, j.Self.ID))}
	if !recovery.Judge(e).Stands() {
		return
	}
	// The others may have kept their quorum while this node was away. A second repository may have
	// used up the time, but no writes are due before this is known.
	asking, cancel := context.WithTimeout(ctx, inquiryTimeout)
	defer cancel()
	r, err := in.Report(asking)
	for err != nil && wait.Sleep(asking, leaderPoll) {
		r, err = in.Report(asking)
	}
	if err != nil {
		r.State = j.Group.State()
	} else if r.View.Since.Before(returned) {
		returned = r.View.Since
	}
	e.Past.Known, e.Signs = r.State.RecoveredAt(), recovery.SignsOfQuorum(r.State, returned, e.Past.At)
	if ctx.Err() == nil && recovery.Judge(e).Stands() {
		w.Removed("the backup repository")
	}
}

// findRecovered returns a contact whose cluster was recovered without this node, or "". That does
// not count if another contact has a leader and still has this node; see DuplicateChecker.
func (j *Joiner) findRecovered(ctx context.Context, contacts []rpc.Node) (informant string) {
	ctx, cancel := context.WithTimeout(ctx, inquiryTimeout)
	defer cancel()
	replies := make([]rpc.JoinReply, len(contacts))
	var calls sync.WaitGroup
	for i, c := range contacts {
		if c.ID == j.Self.ID || c.Address == j.Self.Address {
			continue
		}
		calls.Go(func() {
			peer, err := j.Group.Network.Peer(c.Name, c.Address)
			if err != nil {
				return
			}
			if r, err := AskLeader(ctx, peer, c.Name, j.Self); err == nil && r.Leads != "" && r.Cluster == j.Identity.Self().Cluster {
				if replies[i] = r; r.Left == "" {
					cancel()
				}
			}
		})
	}
	calls.Wait()
	var signs []recovery.Sign
	for i, r := range replies {
		if r.Leads != "" && r.Left == "" {
			signs = append(signs, recovery.Sign{Node: contacts[i].Name, Fact: "has a Raft leader and this node"})
		}
	}
	for i, r := range replies {
		if recovery.Judge(recovery.Evidence{Past: pastIn(r, j.Group.State()), Signs: signs}).Stands() {
			return contacts[i].Name
		}
	}
	return ""
}

// await waits for the end of the inquiry. It fails if the node has been removed.
func (w *RemovalWatcher) await(ctx context.Context) error {
	select {
	case <-*w.inquired.Load():
	case <-w.removed.Done():
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	return context.Cause(w.removed)
}

// AwaitStep delays a step that can enable writes until the inquiry is over.
func (w *RemovalWatcher) AwaitStep(ctx context.Context, s model.Step) error {
	if s.Op != model.OpPromote && s.Op != model.OpUnfence && s.Op != model.OpStart {
		return nil
	}
	if err := w.await(ctx); err != nil {
		return fmt.Errorf("cannot start operation %d (%s): %w: %w", s.ID, s.Op, model.ErrUnavailable, err)
	}
	return nil
}

// WhileMember returns a task that begins after the inquiry, and is canceled by a removal.
func (w *RemovalWatcher) WhileMember(task func(context.Context)) func(context.Context) {
	return func(ctx context.Context) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(w.removed, cancel)()
		if w.await(ctx) == nil {
			task(ctx)
		}
	}
}
