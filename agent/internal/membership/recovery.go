package membership

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"ferryman/agent/cluster"
	"ferryman/agent/config"
	"ferryman/agent/identity"
	"ferryman/agent/internal/lifecycle"
	"ferryman/agent/internal/peers"
	"ferryman/agent/rpc"
	"ferryman/agent/runner"
	"ferryman/agent/state"
	"ferryman/agent/state/recovery"
	"ferryman/internal/remote"
	"ferryman/model"
)

// Recovery rebuilds a cluster from this node alone. It locks the data directory while it is open,
// and changes nothing before Apply.
type Recovery struct {
	// Self is this node's ID, or empty if it will get a new one.
	Self model.NodeID
	// Past is the node's Raft log, and At is the time of its newest change.
	Past cluster.Past
	At   time.Time
	// State is the result of applying the whole log, including uncommitted entries.
	State model.State
	// Anew is set if the state comes from a backup.
	Anew bool
	// Keep are other members that stay, because they survive and have no newer log. Missed is what
	// the log lacks of the cluster's last report. The caller may set both.
	Keep   []model.NodeID
	Missed recovery.Missed

	cfg      config.Config
	identity *identity.Identity
	stores   cluster.Stores
	machine  *replayStore
	closers  []func() error
}

// OpenRecovery reads the state of the stopped agent or, if backup is not nil, that backup.
func OpenRecovery(cfg config.Config, backup []byte) (_ *Recovery, err error) {
	r := &Recovery{cfg: cfg, Anew: backup != nil}
	defer func() {
		if err != nil {
			_ = r.Close()
		}
	}()
	errNoState := fmt.Errorf("%w: there is no agent state in %s; to recover from a backup, run "+
		"`ferryman recover --from FILE`", model.ErrRefused, cfg.DataDir)
	if !r.Anew && !cluster.HasStores(cfg.DataDir) {
		return nil, errNoState
	}
	if err := lifecycle.CreateDataDir(cfg.DataDir); err != nil {
		return nil, err
	}
	lock, err := cluster.Lock(cfg.DataDir)
	if err != nil {
		return nil, err
	}
	r.closers = append(r.closers, lock.Close)
	if why := runner.ReadDeparted(lifecycle.JournalPath(cfg.DataDir)); why != "" {
		return nil, fmt.Errorf("%w: %w: %s; run the recovery on a node that is still a member",
			model.ErrRefused, lifecycle.ErrDeparted, why)
	}
	if r.identity, err = identity.Open(cfg.TLS.Dir, slog.New(slog.DiscardHandler)); err != nil {
		return nil, err
	}
	r.Self, err = lifecycle.ReadNodeID(cfg.DataDir)
	if err != nil && !(r.Anew && errors.Is(err, fs.ErrNotExist)) {
		return nil, err
	}
	has := false // an agent that started on an empty disk leaves empty stores
	if cluster.HasStores(cfg.DataDir) {
		if has, err = r.openStores(); err != nil {
			return nil, err
		}
	}
	r.machine = newReplayStore()
	switch {
	case r.Anew && has:
		err = fmt.Errorf("%w: %s contains agent state, which is newer than any backup; omit --from, "+
			"or move %s away", model.ErrRefused, cfg.DataDir, filepath.Join(cfg.DataDir, "raft"))
	case r.Anew:
		err = r.readBackup(backup)
	case !has:
		err = errNoState
	default:
		r.Past, err = cluster.Replay(r.stores, r.machine)
		r.At, err = r.machine.at, cmp.Or(r.machine.fatal, err)
	}
	if err != nil {
		return nil, err
	}
	r.State, _ = r.machine.State()
	if own := r.identity.Self().Cluster; r.State.Cluster != own {
		return nil, fmt.Errorf("%w: the state belongs to cluster %q, but the certificate in %s is for cluster %s",
			model.ErrWrongCluster, r.State.Cluster, cfg.TLS.Dir, own)
	}
	if _, ok := r.State.Members[r.Self]; !ok && !r.Anew {
		return nil, fmt.Errorf("%w: this node (%s) is not a member of cluster %s; run the recovery on a member",
			model.ErrRefused, r.Self, r.State.Cluster)
	}
	return r, nil
}

func (r *Recovery) openStores() (has bool, err error) {
	if r.stores, err = cluster.OnDisk(r.cfg.DataDir, nil); err != nil {
		return false, err
	}
	r.closers = append(r.closers, r.stores.Close)
	return r.stores.HasState()
}

func (r *Recovery) readBackup(raw []byte) error {
	b, err := state.ReadBackup(raw)
	if err == nil {
		err = r.machine.Restore(raw)
	}
	r.Past, r.At = cluster.PastOf(r.machine, b.Index, b.Term), b.At
	return err
}

// BackUpRaftData encodes a node's state for Open. Join tokens are omitted, because the stored hash
// is enough to use one.
func BackUpRaftData(l rpc.LocalReport, at time.Time) ([]byte, error) {
	l.State.Tokens = nil
	raw, err := json.Marshal(state.Backup{
		Format: l.State.Format, Index: l.Status.Applied, Term: l.Status.Term, At: at.UTC(), State: l.State,
	})
	if err == nil {
		_, err = state.ReadBackup(raw) // fail now, not when the backup is needed
	}
	return append(raw, '\n'), err
}

// Close unlocks the data directory.
func (r *Recovery) Close() error {
	var errs []error
	for _, f := range slices.Backward(r.closers) {
		errs = append(errs, f())
	}
	r.closers = nil
	return errors.Join(errs...)
}

// replayStore is a store that records the time of the newest change and any fatal error.
type replayStore struct {
	*state.Store
	at    time.Time
	fatal error
}

func newReplayStore() *replayStore {
	h := &replayStore{}
	h.Store = state.NewStore(slog.New(slog.DiscardHandler), func(err error) { h.fatal = err })
	return h
}

func (h *replayStore) Apply(index uint64, data []byte) any {
	if c, err := state.Decode(data); err == nil {
		h.at = c.At
	}
	return h.Store.Apply(index, data)
}

func (h *replayStore) Restore(data []byte) error {
	err := h.Store.Restore(data)
	if s, _ := h.State(); len(s.Events) > 0 {
		h.at = s.Events[len(s.Events)-1].Time
	}
	return err
}

// OtherMember is the current condition of another member.
type OtherMember struct {
	model.Member
	// Leads is the leader that this member reports. If it is set, the cluster has quorum.
	Leads string
	// Applied is its last applied log index. Err is set if it did not respond.
	Applied uint64
	Err     error
}

const askTimeout = 5 * time.Second

// Others contacts the other members.
func (r *Recovery) Others(ctx context.Context) []OtherMember {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	r.identity.Listen(rpc.NewMembers(peers.Directory{Store: r.machine.Store}).Judge)
	clients := rpc.NewClients(r.identity)
	defer clients.Close()
	var all []OtherMember
	for _, id := range slices.Sorted(maps.Keys(r.State.Members)) {
		if m := r.State.Members[id]; id != r.Self && !m.Lost && m.Address != r.cfg.Node.Address {
			all = append(all, OtherMember{Member: m})
		}
	}
	self := r.State.Members[r.Self]
	var calls sync.WaitGroup
	for i := range all {
		calls.Go(func() {
			o := &all[i]
			peer, err := clients.Peer(o.Name, o.Address)
			if err != nil {
				o.Err = err
				return
			}
			reply, err := AskLeader(ctx, peer, o.Name, self)
			if o.Leads, o.Err = reply.Leads, err; err == nil && o.Leads == "" {
				status, err := peer.Status(ctx, 0, 0)
				o.Applied, o.Err = status.Applied, err
			}
		})
	}
	calls.Wait()
	return all
}

// Apply makes this node the only voter. It returns the path of a prior copy of the Raft data.
func (r *Recovery) Apply(by string) (copied string, err error) {
	now := time.Now()
	if r.Anew {
		if r.Self, err = lifecycle.EnsureNodeID(r.cfg.DataDir, rand.Reader); err != nil {
			return "", err
		}
		if r.stores.Logs == nil {
			if _, err := r.openStores(); err != nil {
				return "", err
			}
		}
	} else if copied, err = cluster.SetAside(r.cfg.DataDir, now); err != nil {
		return "", err
	}
	if err := r.machine.Recover(state.Recovery{Node: r.Self, By: by, At: now, Keep: r.Keep, Missed: r.Missed,
		ClusterKey: remote.NewClusterKey()}); err != nil {
		return copied, err
	}
	r.State, _ = r.machine.State()
	// Otherwise the agent would accept the old members until it has loaded its state.
	if err := WriteContacts(r.cfg.DataDir, Contacts{LeaseTTL: LeaseTTL(r.State)}); err != nil {
		return copied, fmt.Errorf("cannot reset the saved member list: %w", err)
	}
	// The operator has chosen this host, whatever its address. If this write fails, the agent will
	// ask for confirmation again.
	_ = RecordHost(r.cfg.DataDir, r.State.Members[r.Self].Address)
	cc := cluster.NewConfig()
	cc.ID, cc.Address = string(r.Self), r.cfg.Node.Address
	var others []cluster.Server
	for _, id := range r.Keep {
		if m, ok := r.State.Members[id]; ok && id != r.Self && !m.Lost {
			others = append(others, cluster.Server{ID: string(id), Address: m.Address})
		}
	}
	_, err = cluster.Recover(cc, r.stores, r.Past, others...)
	return copied, err
}
