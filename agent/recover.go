package agent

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

	"ferryman"
	"ferryman/agent/cluster"
	"ferryman/agent/config"
	"ferryman/agent/identity"
	"ferryman/agent/rpc"
	"ferryman/agent/runner"
	"ferryman/agent/state"
	"ferryman/internal/datadir"
)

// Recovery makes a cluster that lost its quorum for good go on with this node alone. It
// holds the data directory while it is open, and changes nothing before Carry.
type Recovery struct {
	// Self is this node, empty where it gets a new id. Past is what it has of the log, and At
	// the time of the newest change in it.
	Self ferryman.NodeID
	Past cluster.Past
	At   time.Time
	// State is what all that comes to, committed or not.
	State ferryman.State
	// Anew tells that it comes from a backup.
	Anew bool

	cfg      config.Config
	identity *identity.Identity
	stores   cluster.Stores
	machine  *hindsight
	closers  []func() error
}

// OpenRecovery reads what the stopped agent of this configuration has, or, where it has
// nothing any more, a backup.
func OpenRecovery(cfg config.Config, backup []byte) (_ *Recovery, err error) {
	r := &Recovery{cfg: cfg, Anew: backup != nil}
	defer func() {
		if err != nil {
			_ = r.Close()
		}
	}()
	nothing := fmt.Errorf("%w: there is no agent's state in %s; with a backup, `ferryman recover --from FILE` begins from that", ferryman.ErrRefused, cfg.DataDir)
	if !r.Anew && !cluster.HasStores(cfg.DataDir) {
		return nil, nothing
	}
	if err := datadir.Create(cfg.DataDir); err != nil {
		return nil, err
	}
	lock, err := cluster.Lock(cfg.DataDir)
	if err != nil {
		return nil, err
	}
	r.closers = append(r.closers, lock.Close)
	if why := runner.ReadDeparted(datadir.Journal(cfg.DataDir)); why != "" {
		return nil, fmt.Errorf("%w: %w: %s; recover it on one that did not", ferryman.ErrRefused, ErrDeparted, why)
	}
	if r.identity, err = identity.Open(cfg.TLS.Dir, slog.New(slog.DiscardHandler)); err != nil {
		return nil, err
	}
	r.Self, err = datadir.ReadNodeID(cfg.DataDir)
	if err != nil && !(r.Anew && errors.Is(err, fs.ErrNotExist)) {
		return nil, err
	}
	has := false // an agent that started on an empty disk left stores without anything in them
	if cluster.HasStores(cfg.DataDir) {
		if has, err = r.openStores(); err != nil {
			return nil, err
		}
	}
	r.machine = newHindsight()
	switch {
	case r.Anew && has:
		err = fmt.Errorf("%w: %s holds the agent's state, which is newer than a backup: leave out --from; or move %s away", ferryman.ErrRefused, cfg.DataDir, filepath.Join(cfg.DataDir, "raft"))
	case r.Anew:
		err = r.readBackup(backup)
	case !has:
		err = nothing
	default:
		r.Past, err = cluster.Replay(r.stores, r.machine)
		r.At, err = r.machine.at, cmp.Or(r.machine.broken, err)
	}
	if err != nil {
		return nil, err
	}
	r.State, _ = r.machine.State()
	if own := r.identity.Self().Cluster; r.State.Cluster != own {
		return nil, fmt.Errorf("%w: the state is that of cluster %q, the certificate in %s is for %s", ferryman.ErrWrongCluster, r.State.Cluster, cfg.TLS.Dir, own)
	}
	if _, ok := r.State.Members[r.Self]; !ok && !r.Anew {
		return nil, fmt.Errorf("%w: this node, %s, is no member of cluster %s any more, or was none yet; recover it on one that is", ferryman.ErrRefused, r.Self, r.State.Cluster)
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

// Backup is what a node knows, for a file that OpenRecovery reads. Join tokens are not in
// it: what is known of one is enough to use it.
func Backup(l rpc.LocalReport, at time.Time) ([]byte, error) {
	l.State.Tokens = nil
	raw, err := json.Marshal(state.Backup{Format: l.State.Format, Index: l.Status.Applied, Term: l.Status.Term, At: at.UTC(), State: l.State})
	if err == nil {
		_, err = state.ReadBackup(raw) // better now than when it is needed
	}
	return append(raw, '\n'), err
}

// Close gives the data directory back.
func (r *Recovery) Close() error {
	var errs []error
	for _, f := range slices.Backward(r.closers) {
		errs = append(errs, f())
	}
	r.closers = nil
	return errors.Join(errs...)
}

// hindsight is a store that remembers when the newest change was made, and why it could
// not go on.
type hindsight struct {
	*state.Store
	at     time.Time
	broken error
}

func newHindsight() *hindsight {
	h := &hindsight{}
	h.Store = state.NewStore(slog.New(slog.DiscardHandler), func(err error) { h.broken = err })
	return h
}

func (h *hindsight) Apply(index uint64, data []byte) any {
	if c, err := state.Decode(data); err == nil {
		h.at = c.At
	}
	return h.Store.Apply(index, data)
}

func (h *hindsight) Restore(data []byte) error {
	err := h.Store.Restore(data)
	if s, _ := h.State(); len(s.Events) > 0 {
		h.at = s.Events[len(s.Events)-1].Time
	}
	return err
}

// Other is another member of before, as it is now.
type Other struct {
	ferryman.Member
	Voter bool
	// Leads names who leads the cluster, as this one says: there is a quorum.
	Leads string
	// Applied is the last entry that it is known to have. Err says why it does not answer.
	Applied uint64
	Err     error
}

// askOthers bounds the question to all others.
const askOthers = 5 * time.Second

// Others asks the other members of before whether they are there.
func (r *Recovery) Others(ctx context.Context) []Other {
	ctx, cancel := context.WithTimeout(ctx, askOthers)
	defer cancel()
	r.identity.Listen(rpc.NewMembers(membership{r.machine.Store}).Judge)
	clients := rpc.NewClients(r.identity)
	defer clients.Close()
	var all []Other
	for _, id := range slices.Sorted(maps.Keys(r.State.Members)) {
		if m := r.State.Members[id]; id != r.Self && !m.Lost && m.Address != r.cfg.Node.Address {
			all = append(all, Other{Member: m, Voter: slices.ContainsFunc(r.Past.Servers, func(s cluster.Server) bool {
				return s.ID == string(id) && s.Suffrage == cluster.Voter
			})})
		}
	}
	self := r.State.Members[r.Self]
	var asking sync.WaitGroup
	for i := range all {
		asking.Go(func() {
			o := &all[i]
			peer, err := clients.Peer(o.Name, o.Address)
			if err != nil {
				o.Err = err
				return
			}
			reply, err := whoLeads(ctx, peer, o.Name, self)
			if o.Leads, o.Err = reply.Leads, err; err == nil && o.Leads == "" {
				status, err := peer.Status(ctx, 0, 0)
				o.Applied, o.Err = status.Applied, err
			}
		})
	}
	asking.Wait()
	return all
}

// Carry makes this node the whole cluster. What was there is copied first; copied says where.
func (r *Recovery) Carry(by string) (copied string, err error) {
	now := time.Now()
	if r.Anew {
		if r.Self, err = datadir.EnsureNodeID(r.cfg.DataDir, rand.Reader); err != nil {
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
	if err := r.machine.Recover(r.Self, by, now); err != nil {
		return copied, err
	}
	r.State, _ = r.machine.State()
	// Otherwise the agent would listen to the others until it knows its own state.
	raw, err := json.Marshal(contacts{LeaseTTL: leaseTTL(r.State)})
	if err == nil {
		err = runner.OpenFile(filepath.Join(r.cfg.DataDir, contactsFile)).Save(raw)
	}
	if err != nil {
		return copied, fmt.Errorf("forget whom this node knew: %w", err)
	}
	cc := cluster.NewConfig()
	cc.ID, cc.Address = string(r.Self), r.cfg.Node.Address
	_, err = cluster.Recover(cc, r.stores, r.Past)
	return copied, err
}
