package notify

import (
	"context"
	"errors"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/runner"
	"ferryman/agent/state"
	"ferryman/dbhooks"
	"ferryman/dbhooks/builtin"
	"ferryman/internal/dbca"
	"ferryman/internal/wait"
	"ferryman/model"
)

const (
	// refreshInterval is how often a file that was deleted or could not be written is restored.
	refreshInterval = 5 * time.Second
	// clusterInfoPoll is how often the publisher checks whether the state has become current.
	clusterInfoPoll = 500 * time.Millisecond
	// notifyTimeout bounds a call of dbhooks.ClusterInfoListener, which a step may be waiting for.
	notifyTimeout = 2 * time.Second
)

// ClusterInfoPublisher writes the files and notifies the engines.
type ClusterInfoPublisher struct {
	Self      model.NodeID
	Store     *state.Store
	Databases []config.Database
	Services  []runner.Service
	CaughtUp  func() bool
	// SecretsDir is the host's directory of backup secrets.
	SecretsDir string
	// Trusts reports whether the settings of the active desired state may be passed on.
	Trusts func(model.State) bool
	// Changed is called when Paused may have become true, or Generation has changed.
	Changed func()
	Log     *slog.Logger

	mu       sync.Mutex // serializes writes, so that an older state never replaces a newer one
	failing  bool
	notified map[string]*dbhooks.ClusterInfo // by service
	paused   atomic.Bool
	passed   atomic.Uint64
}

// Generation returns the generation of the desired state that all engines have been informed of.
func (p *ClusterInfoPublisher) Generation() uint64 { return p.passed.Load() }

// Paused reports whether all engines have been informed of a pause.
func (p *ClusterInfoPublisher) Paused() bool { return p.paused.Load() }

// Run keeps the files current until ctx is done.
func (p *ClusterInfoPublisher) Run(ctx context.Context) {
	for ctx.Err() == nil {
		changed, delay := p.Store.Changed(), clusterInfoPoll
		// While the Raft log is being replayed, the file is newer than the state.
		if p.CaughtUp() {
			p.Publish(ctx)
			delay = refreshInterval
		}
		wait.ForChange(ctx, changed, delay)
	}
}

// Publish updates the file of each service. A failure is only logged, because a failover must also
// work on a full disk.
func (p *ClusterInfoPublisher) Publish(ctx context.Context) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s, _ := p.Store.State()
	if s.Accepted == nil && s.Unmanaged == nil && !p.paused.Load() {
		return
	}
	trusted := p.Trusts(s)
	var err error
	for _, db := range p.Databases {
		// The directory of a custom engine belongs to the user's program, which may need it empty.
		if db.DataDir == "" || builtin.Get(db.Engine).External {
			continue
		}
		info := fromState(s, p.Self, db.Slot)
		if policy := s.BackupPolicy(); s.WritesBackups() {
			repository := dbhooks.NewRepository(policy.Repository, s.Cluster, p.SecretsDir)
			info.Backups = &repository
		}
		if policy := s.SecondBackupPolicy(); policy != nil {
			info.SecondBackups = new(dbhooks.NewRepository(policy.Repository, s.Cluster, p.SecretsDir))
		}
		info.Standby, info.WantsTLS = standbySource(s, p.SecretsDir), s.TLSPolicy().Managed
		if info.TLS = managedTLS(s, p.Self); info.TLS == nil && s.TLSPolicy().Managed && builtin.Get(db.Engine).TLSOnly {
			// The server must not start in plaintext meanwhile.
			info.TLS = &dbhooks.ManagedTLS{Port: s.TLSPolicy().Port, Only: s.TLSPolicy().Only}
		}
		if !trusted {
			previous, _ := dbhooks.ReadClusterInfo(db.DataDir)
			info.Settings, info.ApplyDelays = previous.Settings, previous.ApplyDelays
			info.ProtectSlots, info.LeaseTTL, info.Poolers = previous.ProtectSlots, previous.LeaseTTL, previous.Poolers
			info.PoolerLookup = previous.PoolerLookup
			info.Topology, info.ID, info.TLS, info.WantsTLS = previous.Topology, previous.ID, previous.TLS, previous.WantsTLS
			info.Backups, info.SecondBackups, info.Standby = previous.Backups, previous.SecondBackups, previous.Standby
		}
		err = errors.Join(err, p.write(ctx, db, info))
	}
	if err != nil && !p.failing {
		p.Log.Warn("cannot pass the current cluster information to the database engine; retrying", "error", err)
	}
	p.failing = err != nil
	p.paused.Store(err == nil && s.Unmanaged != nil)
	before := p.passed.Load()
	if err == nil && trusted && s.Accepted != nil {
		p.passed.Store(s.Accepted.Document.Generation)
	}
	if s.Unmanaged != nil || p.passed.Load() != before {
		p.Changed()
	}
}

// write saves info and notifies the engine of a change. The caller holds p.mu.
func (p *ClusterInfoPublisher) write(ctx context.Context, db config.Database, info dbhooks.ClusterInfo) error {
	if err := dbhooks.WriteClusterInfo(db.DataDir, info); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, notifyTimeout)
	defer cancel()
	for _, s := range p.Services {
		listener, ok := s.Engine.(dbhooks.ClusterInfoListener)
		if !ok || s.Slot != db.Slot || reflect.DeepEqual(p.notified[s.Slot], &info) {
			continue
		}
		if err := listener.ClusterInfoChanged(ctx); err != nil {
			return err
		}
		if p.notified == nil {
			p.notified = map[string]*dbhooks.ClusterInfo{}
		}
		p.notified[s.Slot] = &info
	}
	return nil
}

// fromState returns what the engine of a service on node self needs to know of s.
func fromState(s model.State, self model.NodeID, service string) dbhooks.ClusterInfo {
	info := dbhooks.ClusterInfo{Settings: s.Settings(self), Paused: s.Unmanaged != nil}
	info.Poolers, info.PoolerLookup = s.PoolerPolicy().Enabled, s.PoolerPolicy().Enabled && s.Format >= model.FormatTenantPooler
	info.Leaving = s.Members[self].Want == model.WantLeaving
	if s.Accepted != nil && builtin.Resolve(s.Accepted.Document.Database.Engine).LogicalSlots {
		db := s.Accepted.Document.WithDefaults().Database
		info.ProtectSlots, info.LeaseTTL = s.ProtectsLogicalSlots(), db.Failover.LeaseTTL
	}
	if s.Slots != nil {
		info.SlotsEpoch = s.Slots.Epoch
		for _, gap := range s.Slots.Gaps {
			info.LostSlots = append(info.LostSlots, gap.Slot)
		}
	}
	if s.Major.IsReserve(self) {
		info.MaxUndoDowntime = s.MaxMajorDowntime()
	}
	placement, _ := s.Topology.Find(self, service)
	info.Topology, info.ID = s.Topology, placement.ID
	info.Incomplete = s.PartlyRestored || s.Topology != nil && s.Restore.Committed()
	if s.Topology != nil && s.Restore.In(model.RestoreComplete) {
		info.Restored = s.Restore.Since
	}
	if s.Topology != nil && s.Rollout != nil {
		if update := s.Rollout.Updates[self]; update.Part == model.PartDatabase && update.Service == service {
			info.NextVersion = update.Goal.Target.For(placement.Role).Version
		}
	}
	if r := s.Restore; r.In(model.RestoreReady) && r.Restored != nil {
		info.RestoreNeeds = r.Restored.Needs
	}
	if s.Rollout.Open() && len(s.Rollout.Updates) > 1 {
		for node, update := range s.Rollout.Updates {
			if p, placed := s.Topology.Find(node, update.Service); placed {
				info.Wave = append(info.Wave, p.ID)
			}
		}
		slices.Sort(info.Wave)
	}
	for _, m := range s.Members {
		for _, svc := range m.Services {
			if svc.Slot != service {
				continue
			}
			info.Members = append(info.Members, svc.Address)
			if delay := s.Settings(m.ID).ApplyDelay; delay > 0 {
				if info.ApplyDelays == nil {
					info.ApplyDelays = map[string]model.Duration{}
				}
				info.ApplyDelays[svc.Address] = delay
			}
		}
	}
	for _, b := range s.BackupSets() {
		if b.Prepare.Step > 0 && b.Policy.Repository.Path != "" {
			info.UsedDirectories = append(info.UsedDirectories, b.Policy.Repository.Path)
		}
	}
	slices.Sort(info.Members)
	info.Members = slices.Compact(info.Members)
	if s.Primary.Slot == service {
		info.Epoch = s.Primary.Epoch
		// No engine needs the new epoch yet, and writing the file would delay the promotion.
		if sw := s.Switchover; sw != nil && sw.Committed && !info.Paused {
			info.Epoch--
		}
		for _, st := range s.Steps {
			if st.Op == model.OpPromote && st.Args.Epoch == info.Epoch && st.Outcome.Done() {
				info.KeptSlots = st.Outcome.Result.Slots
				break
			}
		}
		all := append(slices.Clone(s.Histories), s.Primary.Before, s.Primary.History)
		info.Histories = slices.Compact(slices.DeleteFunc(all, func(h string) bool { return h == "" }))
	}
	return info
}

// standbySource returns the replication source of a standby cluster, or nil for any other cluster.
func standbySource(s model.State, secretsDir string) *dbhooks.StandbySource {
	if s.Standby == nil {
		return nil
	}
	source := &dbhooks.StandbySource{Addresses: s.StandbyPolicy().Sources, CA: s.StandbyPolicy().SourceCA}
	// Withhold a replacing cluster's repository: using it can overwrite data, so the operator
	// decides.
	if policy := s.BackupPolicy(); policy != nil && s.ReplacedBy == "" {
		repository := dbhooks.NewRepository(policy.Repository, s.Cluster, secretsDir)
		source.Repository = &repository
	}
	return source
}

// managedTLS returns nil unless the cluster has a usable database CA.
func managedTLS(s model.State, self model.NodeID) *dbhooks.ManagedTLS {
	ca, policy := s.DatabaseCA, s.TLSPolicy()
	if ca == nil || ca.Current == "" || !s.IssuesCertificates() || slices.ContainsFunc(ca.Trusted(), func(certificate string) bool {
		_, err := dbca.Authority(certificate).Parse()
		return err != nil
	}) {
		return nil
	}
	// Clients reach a local load balancer or pool by the loopback address.
	names := slices.Concat([]string{s.Members[self].Name, "localhost", "127.0.0.1", "::1"}, policy.Names, s.DNSPolicy().Names())
	return &dbhooks.ManagedTLS{Signer: ca.Current, Trusted: ca.Trusted(), Names: names, Verifiable: ca.Verifiable(),
		Port: policy.Port, Only: policy.Only}
}
