package membership

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"ferryman/agent/identity"
	"ferryman/agent/internal/lifecycle"
	"ferryman/agent/internal/peers"
	"ferryman/agent/rpc"
	"ferryman/agent/state"
	"ferryman/internal/wait"
	"ferryman/model"
)

// LeaderlessTimeout is how long a member goes without a leader before it searches for the cluster,
// which may have moved or removed it.
const LeaderlessTimeout = 10 * time.Second

// loopName identifies Joiner.Run in liveness reports.
const loopName = "membership"

// Joiner keeps this node a member of its cluster, and its member record and contacts current.
type Joiner struct {
	Group    *peers.Group
	Server   *Server // handles the request if this node is the leader
	Identity *identity.Identity
	Members  *rpc.Members
	Keys     *CertificateRenewer
	Seeds    Seeds
	Self     model.Member
	// Contacts is initially the saved contact list. Only Run may use it afterwards.
	Contacts        Contacts
	DataDir, TLSDir string
	BootID, Version string
	// Depart begins to stop the database permanently, and can be repeated.
	Depart func(reason string) error
	// Fail stops the agent and leaves the database running.
	Fail func(error)
	// CaughtUp reports whether this agent has had a leader since it started.
	CaughtUp func() bool
	// Elsewhere lists the non-local addresses to which this node's address resolves or has
	// resolved.
	Elsewhere []string
	// Held is what HeldAddress returned when the agent started.
	Held  string
	Loops *lifecycle.Loops
	Log   *slog.Logger

	keyring   atomic.Value // string
	problem   atomic.Value // string
	confirmed atomic.Bool  // see ConfirmMove
}

// Problem returns why the leader has not accepted this member's new address or record, or "".
func (j *Joiner) Problem() string {
	problem, _ := j.problem.Load().(string)
	return problem
}

// Keyring returns the digest of the members' keys that are saved on disk.
func (j *Joiner) Keyring() string {
	digest, _ := j.keyring.Load().(string)
	return digest
}

// differs reports whether two member records differ in the fields that the node itself reports.
func differs(a, b model.Member) bool {
	return a.Name != b.Name || a.Address != b.Address || a.Zone != b.Zone || a.Witness != b.Witness ||
		a.LeaveOnTerminate != b.LeaveOnTerminate ||
		len(a.Services)+len(b.Services) > 0 && !reflect.DeepEqual(a.Services, b.Services)
}

// Run sends join requests whenever the state lacks a current record of this node. It makes a node
// depart that was removed, and returns when ctx is done.
func (j *Joiner) Run(ctx context.Context) {
	defer j.Loops.Done(loopName)
	var (
		retry        = wait.MinRetry
		provisional  = len(j.Contacts.Members) > 0 // peers are authorized by contacts, not by the state
		joinIndex    uint64                        // the leader's log index when it listed the members
		dialedSeeds  bool
		lastError    string
		removedSince time.Time
		hostRecorded bool
		former       = j.formerAddress()
		lookedAround = time.Now() // for the original of this node
	)
	for ctx.Err() == nil {
		changed := j.Group.Store.Changed()
		if !j.mustJoin() {
			if provisional && j.stateListsPeers(joinIndex) {
				j.Members.Admit() // from now on the state decides
				provisional = false
				j.Log.Info("this node is a member of the cluster", "cluster", j.Identity.Self().Cluster)
			}
			delay := wait.MaxRetry
			if !provisional {
				delay = LeaderlessTimeout / 2
				j.saveContacts(j.Group.State())
				if dialedSeeds { // or they would be redialed forever
					j.Group.Network.Keep(func(p rpc.Place) bool { return p.Name != "" })
					dialedSeeds = false
				}
			}
			if former != "" {
				j.announce(ctx)
			}
			if j.CaughtUp() {
				j.confirmed.Store(false)
			}
			hostRecorded = hostRecorded || j.recordHost()
			j.problem.Store("")
			retry, lastError = wait.MinRetry, ""
			j.Loops.Beat(loopName, delay)
			wait.ForChange(ctx, changed, delay)
			continue
		}
		j.Loops.Beat(loopName, 0)
		dialedSeeds = true
		if !j.CaughtUp() && time.Since(lookedAround) > LeaderlessTimeout { // it may have been down
			if err := j.CheckOriginal(ctx); err != nil {
				j.Fail(err)
				return
			}
			lookedAround = time.Now()
		}
		reply, err := j.requestJoin(ctx)
		if reply.Copy != "" {
			j.giveWay(ctx, reply.Copy)
			return
		}
		if reply.Left == "" {
			removedSince = time.Time{}
		} else if removedSince.IsZero() {
			removedSince = time.Now()
		}
		// Depart later if an address failed: it may be a second cluster that still has this node.
		if reply.Left != "" && (err == nil || time.Since(removedSince) >= LeaderlessTimeout) {
			j.Log.Warn("this node is no longer a member; stopping the database and exiting", "reason", reply.Left)
			j.depart(ctx, reply.Left)
			return
		}
		if err != nil && !errors.Is(err, model.ErrConflict) && former != "" && mayBeCopy(j.request(), former) {
			err = fmt.Errorf("no Raft leader is reachable: %w", unconfirmed(former))
		}
		if err == nil {
			j.Members.Admit(slices.Concat(j.Contacts.Members, reply.Members)...)
			provisional, joinIndex = true, reply.Index
		} else if err.Error() != lastError && ctx.Err() == nil && len(j.Group.Raft.Configuration()) == 0 {
			j.Log.Warn("cannot join a cluster yet; retrying", "error", err)
			lastError = err.Error()
		} else if err.Error() != lastError && errors.Is(err, model.ErrConflict) {
			j.Log.Warn("the Raft leader has not accepted this node's configuration; retrying", "error", err)
			lastError = err.Error()
			j.problem.Store(lastError)
		}
		j.Loops.Beat(loopName, retry)
		wait.ForChange(ctx, changed, retry)
		retry = min(2*retry, wait.MaxRetry)
	}
}

// depart keeps trying to stop the database until the agent exits, because no leader will.
func (j *Joiner) depart(ctx context.Context, reason string) {
	var lastError string
	for retry := wait.MinRetry; ctx.Err() == nil; retry = min(2*retry, wait.MaxRetry) {
		if err := j.Depart(reason); err != nil && err.Error() != lastError {
			j.Log.Warn("cannot take this node out of service after its removal from the cluster; retrying", "error", err)
			lastError = err.Error()
		}
		j.Loops.Beat(loopName, retry)
		wait.Sleep(ctx, retry)
	}
}

func (j *Joiner) mustJoin() bool {
	s := j.Group.State()
	raft := j.Group.Raft.Status()
	if _, leads := j.Group.Raft.Leader(); leads && s.Cluster == "" {
		return false // bootstrapping
	}
	if m, ok := s.Members[j.Self.ID]; !ok || differs(m.AsDeclared(), j.Self) || !j.Keys.Recorded(s, m) {
		return true
	}
	return raft.LeaderID == "" && time.Since(raft.LastContact) > LeaderlessTimeout
}

// stateListsPeers reports whether the Raft log is applied up to joinIndex; before that, a new
// node's state may lack members. Without an index, a restarted node waits for
// the entries that it had on disk, and a new node for the whole log.
func (j *Joiner) stateListsPeers(joinIndex uint64) bool {
	raft := j.Group.Raft.Status()
	if joinIndex == 0 && raft.Opened == 0 {
		joinIndex = raft.LastIndex
	}
	return j.Group.Replayed() && raft.Applied >= joinIndex
}

// saveContacts writes the contacts if they changed, and adapts Raft's timeouts to the lease.
func (j *Joiner) saveContacts(s model.State) {
	list := Contacts{Members: rpc.Present(s), LeaseTTL: LeaseTTL(s), Format: s.Format}
	if len(list.Members) == 0 {
		return
	}
	if reflect.DeepEqual(list, j.Contacts) {
		j.keyring.Store(s.Keyring())
		return
	}
	if list.LeaseTTL != j.Contacts.LeaseTTL {
		if err := j.Group.Raft.Follow(list.LeaseTTL.Std()); err != nil {
			j.Log.Warn("cannot adapt the Raft timeouts to leaseTTL; keeping the current ones", "error", err)
		}
	}
	if err := WriteContacts(j.DataDir, list); err != nil {
		j.Log.Warn("cannot save the member list", "error", err)
		return
	}
	j.Contacts = list
	j.keyring.Store(s.Keyring())
	// Also save the members in the TLS directory, which survives when data_dir is emptied.
	if err := rpc.Introduce(j.TLSDir, list.Members); err != nil {
		j.Log.Debug("cannot save the member list in tls.dir; if data_dir is ever emptied, "+
			"this node will need a join token to rejoin",
			"error", err)
	}
}

func joinRequest(self model.Member) rpc.JoinRequest {
	return rpc.JoinRequest{
		ID: self.ID, Name: self.Name, Address: self.Address, Zone: self.Zone, Witness: self.Witness,
		LeaveOnTerminate: self.LeaveOnTerminate, Services: self.Services, Format: state.Format,
	}
}

func (j *Joiner) request() rpc.JoinRequest {
	req := joinRequest(j.Self)
	req.BootID, req.Version, req.LastIndex = j.BootID, j.Version, j.Group.Raft.Status().LastIndex
	req.Signs, req.Next, req.Foreign = j.Identity.Signs(), j.Keys.NextKey(), j.Identity.Foreign()
	req.Starting, req.Held, req.Confirmed = !j.CaughtUp(), j.Held, j.confirmed.Load()
	return req
}

// requestJoin tries every known address and follows redirects to the leader. If one node replies
// that this node was removed while another address fails, it returns both the reply and an error.
func (j *Joiner) requestJoin(ctx context.Context) (rpc.JoinReply, error) {
	req := j.request()
	if l, ok := j.Group.Raft.Leader(); ok && l != nil {
		return j.Server.Join(rpc.WithKey(ctx, j.Identity.Key()), req)
	}
	asked := map[rpc.Place]bool{}
	var errs []error
	var removed rpc.JoinReply // counts only if no one accepts the node, as there may be two clusters
	for _, p := range j.candidates(ctx) {
		if asked[p] || p.Address == j.Self.Address || ctx.Err() != nil {
			continue
		}
		asked[p] = true
		reply, err := j.send(ctx, p, req)
		if notLeader, ok := errors.AsType[rpc.NotLeader](err); ok && notLeader.Leader.Address != "" {
			if notLeader.Leader.Keys != "" && len(j.Group.Raft.Configuration()) == 0 {
				// The leader may be missing from a new node's contacts. The contact that redirected
				// to it vouches for it.
				j.Members.Admit(append(slices.Clone(j.Contacts.Members), notLeader.Leader)...)
			}
			p = rpc.Place{Name: notLeader.Leader.Name, Address: notLeader.Leader.Address}
			asked[p] = true
			reply, err = j.send(ctx, p, req)
		}
		switch {
		case errors.Is(err, model.ErrConflict) && j.formerAddress() != "":
			return reply, err // every other member would refer to the same leader
		case err != nil:
			errs = append(errs, err)
		case reply.Joined, reply.Copy != "":
			return reply, nil
		case reply.Left != "":
			removed = reply
		}
	}
	if removed.Left == "" && len(errs) == 0 {
		return removed, errors.New("no cluster address is known; set `join` to the address of a member, or " +
			"source.url to an api-server that lists the hosts; to create a new cluster, run `ferryman init`")
	}
	return removed, errors.Join(errs...)
}

func (j *Joiner) send(ctx context.Context, to rpc.Place, req rpc.JoinRequest) (rpc.JoinReply, error) {
	j.Loops.Beat(loopName, 0) // there may be many addresses
	peer, err := j.Group.Network.Peer(to.Name, to.Address)
	if err != nil {
		return rpc.JoinReply{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	reply, err := peer.Join(ctx, req)
	if own := j.Identity.Self().Cluster; err == nil && reply.Cluster != own {
		err = fmt.Errorf("%w: the node at %s is in cluster %s, but this node's certificate is for cluster %s",
			model.ErrWrongCluster, to.Address, reply.Cluster, own)
	}
	return reply, err
}

// candidates returns the known members followed by the seeds.
func (j *Joiner) candidates(ctx context.Context) (places []rpc.Place) {
	s := j.Group.State()
	for _, id := range slices.Sorted(maps.Keys(s.Members)) {
		if m := s.Members[id]; id != j.Self.ID && !m.Lost {
			places = append(places, rpc.Place{Name: m.Name, Address: m.Address})
		}
	}
	for _, c := range j.Contacts.Members {
		if c.ID != j.Self.ID {
			places = append(places, rpc.Place{Name: c.Name, Address: c.Address})
		}
	}
	for _, address := range j.Seeds.addresses(ctx) {
		places = append(places, rpc.Place{Address: address})
	}
	return places
}

// AskLeader asks the named peer who leads its cluster. Leads is empty in the reply if no one does.
// It uses a join request, the only call that any node with a certificate may make.
func AskLeader(ctx context.Context, peer peers.Peer, name string, self model.Member) (rpc.JoinReply, error) {
	req := joinRequest(self)
	req.Ask = true
	return peer.Join(ctx, req)
}
