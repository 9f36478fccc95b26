package agent

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"ferryman/agent/cluster"
	"ferryman/agent/config"
	"ferryman/agent/database"
	"ferryman/agent/guard"
	"ferryman/agent/identity"
	"ferryman/agent/installer"
	"ferryman/agent/internal/desired"
	"ferryman/agent/internal/fencing"
	"ferryman/agent/internal/lifecycle"
	"ferryman/agent/internal/membership"
	"ferryman/agent/internal/nodestatus"
	"ferryman/agent/internal/notify"
	"ferryman/agent/internal/peers"
	"ferryman/agent/internal/remotectl"
	"ferryman/agent/internal/secrets"
	"ferryman/agent/reconcile"
	"ferryman/agent/rpc"
	"ferryman/agent/runner"
	"ferryman/agent/state"
	"ferryman/dbhooks"
	"ferryman/internal/host/hostname"
	"ferryman/model"
	"ferryman/upgrade/install"
)

// node is an opened agent. It holds the data directory, the listeners and all components.
type node struct {
	cfg       config.Config
	deps      Deps
	log       *slog.Logger
	self      model.Member
	bootID    string
	formerIPs []netip.Addr // of node.address, before this start
	identity  *identity.Identity
	trust     *desired.Verifier
	members   *rpc.Members
	group     peers.Group

	runner       *runner.Runner
	services     []runner.Service
	releases     *install.Store // nil with a fake host
	canBePrimary bool
	guard        *fencing.GuardMonitor
	host         *host                    // nil without a real host
	controller   *fencing.GuardController // nil without a real guard

	loop        *reconcile.Loop
	lease       *fencing.LeaseManager
	executor    *Executor
	observer    *nodestatus.Observer
	membership  *membership.Server
	joiner      *membership.Joiner
	certificate *membership.CertificateRenewer
	duplicates  *membership.DuplicateChecker
	removal     *membership.RemovalWatcher
	endpoints   *notify.EndpointUpdater
	clusterInfo *notify.ClusterInfoPublisher
	heartbeat   *heartbeatKeeper
	invitations *membership.InvitationDesk
	secrets     *secrets.Rotator
	hooks       *notify.HookNotifier
	pooler      *notify.PoolerDirector // nil if the node cannot have a pooler
	dns         *notify.DNSPublisher
	remote      *remotectl.Server
	localFile   *desired.FileWatcher
	pending     *nodestatus.Probe // the installed version that awaits a restart
	configCheck *nodestatus.Probe
	mountCheck  *nodestatus.Probe
	dnsCheck    *nodestatus.Probe
	hostProbe   *nodestatus.HostProbe
	packages    *nodestatus.PackageProbe
	diskProbe   *nodestatus.DiskProbe
	names       *hostname.Watcher
	board       *nodestatus.Board
	loops       lifecycle.Loops

	telemetryListener net.Listener // nil without telemetry.listen
	controlListener   net.Listener // nil without control_socket

	stopping, databasesStay atomic.Bool // as in model.NodeStatus
	writesSeen              writesSeen

	caughtUp    atomic.Bool   // the state is as new as it was before the agent started
	wakeLoop    chan struct{} // Raft's status may have changed
	statusStale chan struct{}
	exits       chan exitReason // the first reason wins
	closers     []func() error
}

// open creates a node from its data directory. After an error, everything is closed again.
func open(ctx context.Context, cfg config.Config, deps Deps) (_ *node, err error) {
	if deps.Rand == nil {
		deps.Rand = rand.Reader
	}
	if deps.Clock == nil {
		deps.Clock = guard.Boottime
	}
	n := &node{
		cfg:  cfg,
		deps: deps,
		log:  deps.Log.With("node", cfg.Node.Name),
		self: model.Member{
			Name: cfg.Node.Name, Address: cfg.Node.Address, Zone: cfg.Node.Zone, Witness: cfg.Node.Witness,
			Want: model.WantActive, LeaveOnTerminate: cfg.LeaveOnTerminate,
		},
		removal:     membership.NewRemovalWatcher(),
		wakeLoop:    make(chan struct{}, 1),
		statusStale: make(chan struct{}, 1),
		exits:       make(chan exitReason, 1),
	}
	n.group.Store = state.NewStore(n.log, n.fail)
	defer func() {
		if err != nil {
			n.close()
		}
	}()

	if err := n.openDataDir(); err != nil {
		return nil, err
	}
	n.loadNames()
	if err := n.checkNoOldAgents(ctx); err != nil { // before anything that they could not undo
		return nil, err
	}
	if err := n.openTelemetry(); err != nil {
		return nil, err
	}
	if err := n.openRunner(ctx); err != nil {
		return nil, err
	}
	if reason := n.runner.Departed(); reason != "" {
		return nil, fmt.Errorf("%w: %s; to reuse this host as a new node, move everything except tls out of %s "+
			"and start the agent", ErrDeparted, reason, cfg.DataDir)
	}
	if err := n.openIdentity(ctx); err != nil {
		return nil, err
	}
	known, err := membership.LoadContacts(cfg.DataDir, cfg.TLS.Dir, n.log)
	if err == nil {
		err = known.CheckOwnAddress(n.self)
	}
	if err != nil {
		return nil, err
	}
	if known.LeaseTTL == 0 && known.Format == 0 {
		known.LeaseTTL = n.expectedShortLease(ctx)
	}
	if err := n.openRaft(ctx, known); err != nil {
		return nil, err
	}
	src, hosts := deps.Source, deps.Hosts
	if src == nil && hosts == nil {
		if src, hosts, err = desired.Open(cfg.Source, n.apiServer()); err != nil {
			return nil, err
		}
	}
	n.wire(known, src, hosts)
	if err := n.openRemote(); err != nil {
		return nil, err
	}
	if err := n.openControl(); err != nil {
		return nil, err
	}
	return n, nil
}

func (n *node) openDataDir() error {
	if err := lifecycle.CreateDataDir(n.cfg.DataDir); err != nil {
		return err
	}
	lock, err := cluster.Lock(n.cfg.DataDir)
	if err != nil {
		return err
	}
	n.closers = append(n.closers, lock.Close)
	if n.self.ID, err = lifecycle.EnsureNodeID(n.cfg.DataDir, n.deps.Rand); err != nil {
		return err
	}
	n.group.Self = n.self.ID
	n.bootID, err = lifecycle.RandomID(n.deps.Rand)
	return err
}

// openRunner creates the runner and the guard. The runner's callbacks are not used before run, so
// they may refer to components that wire creates later.
func (n *node) openRunner(ctx context.Context) (err error) {
	d := runner.Deps{
		Services: n.deps.Services,
		Units:    n.deps.Units,
		Store:    n.deps.Releases,
		Journal:  n.deps.Journal,
		Exit:     n.exitAfterStep,
		Hold: func(ctx context.Context, epoch uint64) (context.Context, context.CancelFunc, error) {
			return n.lease.Hold(ctx, epoch)
		},
		Before: func(ctx context.Context, s model.Step) {
			n.hooks.BeforeStep(ctx, s)
			n.pooler.BeforeStep(ctx, s)
		},
		RestartPooler: func(ctx context.Context) error { return n.pooler.Restart(ctx) },
		Paused:        n.paused, Repository: n.repository, State: func() model.State { return n.group.State() },
		StateChanged:  n.group.Store.Changed,
		CheckTakeOver: func(ctx context.Context, r dbhooks.Repository) error { return n.heartbeat.CheckTakeOver(ctx, r) },
		CheckRestore: func(ctx context.Context, job *dbhooks.BackupJob) error {
			return CheckRestore(ctx, n.heartbeat.Engine, n.group.State(), job)
		},
		OwnerHadTLS:   func(ctx context.Context, r dbhooks.Repository) (bool, error) { return n.heartbeat.OwnerHadTLS(ctx, r) },
		Self:          func() model.NodeID { return n.self.ID },
		ManagerIsBusy: installer.ManagerIsBusy,
		HasLeader:     func() bool { return n.group.Raft.Status().LeaderID != "" },
		CaughtUp:      n.caughtUp.Load,
		DialBackup: func(ctx context.Context, s model.Step, address string) (io.ReadWriteCloser, error) {
			return n.executor.DialBackup(ctx, s, address)
		},
		Leased: func() bool { return n.group.State().Primary.Lease != nil },
		LosingLease: func() bool {
			s := n.group.State()
			return s.Failover != nil && s.Primary.Node == n.self.ID && s.Primary.Lease.IsEnforced()
		},
		Beat: func(slot string, next time.Duration) { n.loops.Beat(slot+" monitoring", next) },
		Log:  n.log,
	}
	if d.Units == nil {
		h, err := openHost(ctx, n.cfg, n.deps.Version, n.envelope, n.log)
		if err != nil {
			return err
		}
		n.host, n.closers = h, append(n.closers, h.close)
		d.Services, d.Units, d.Store, d.Release = h.services, h.units, h.releases, lifecycle.RunningRelease(h.releases)
		n.controller, n.releases, d.StartHostTask = h.guard, h.releases, n.startHostTask
		if h.addPackage != nil {
			d.AddPackage = n.addPackage
		}
	}
	if d.Journal == nil {
		d.Journal = lifecycle.JournalPath(n.cfg.DataDir)
	}
	n.services = d.Services
	for _, s := range d.Services {
		n.self.Services = append(n.self.Services, s.Service)
		n.canBePrimary = n.canBePrimary || database.HasPrimary(s.Engine)
	}
	if n.runner, err = runner.New(d); err != nil {
		return err
	}
	n.guard = &fencing.GuardMonitor{Guard: fencing.NoGuard{}}
	if n.deps.Guard != nil {
		n.guard.Guard = n.deps.Guard
	} else if n.controller != nil {
		n.guard.Guard, n.controller.OnRearm = n.controller, n.runner.Look
	}
	return nil
}

// envelope returns the signed envelope of the active desired state, or nil.
func (n *node) envelope() []byte {
	if a := n.group.State().Accepted; a != nil {
		return a.Envelope
	}
	return nil
}

// openIdentity reads the node's certificate and trusted keys, enrolling first if necessary.
func (n *node) openIdentity(ctx context.Context) (err error) {
	dir := n.cfg.TLS.Dir
	if !identity.Exists(dir) {
		if err := n.enroll(ctx); err != nil {
			return err
		}
	}
	if n.identity, err = identity.Open(dir, n.log); err != nil {
		return err
	}
	if name := n.identity.Self().Name; name != n.cfg.Node.Name {
		return fmt.Errorf("the certificate in %s belongs to node %s, but node.name is %s: %w",
			dir, name, n.cfg.Node.Name, model.ErrConflict)
	}
	n.trust, err = desired.OpenVerifier(n.cfg.Source, n.cfg.DataDir, n.clusterID())
	return err
}

func (n *node) enroll(ctx context.Context) error {
	token, err := membership.ReadToken(n.cfg.JoinTokenFile, n.cfg.TLS.Dir)
	if err != nil {
		return err
	}
	hosts := n.deps.Hosts
	if hosts == nil {
		if _, hosts, err = desired.Open(n.cfg.Source, n.apiServer()); err != nil {
			return err
		}
	}
	return membership.Enroll(ctx, n.cfg.TLS.Dir, n.cfg.Node.Name, token, n.seeds(hosts))
}

func (n *node) seeds(hosts reconcile.Hosts) membership.Seeds {
	return membership.Seeds{Join: n.cfg.Join, Hosts: hosts, Self: n.cfg.Node.Address, Log: n.log}
}

func (n *node) clusterID() string { return n.identity.Self().Cluster }

// expectedShortLease returns the leaseTTL in the source's desired state if Raft's default timings
// are too slow for it, and otherwise zero. A new node must know that before it opens Raft, which
// cannot be made as fast later.
func (n *node) expectedShortLease(ctx context.Context) model.Duration {
	src, _, err := desired.Open(n.cfg.Source, n.apiServer())
	if err != nil || src == nil || n.deps.Source != nil {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second) // only a node's first start waits
	defer cancel()
	raw, _, err := src.Fetch(ctx, "")
	if err != nil {
		return 0 // Raft.Slow reports any consequence
	}
	accepted, err := n.trust.Parse(raw)
	ttl := membership.LeaseTTL(model.State{Accepted: &accepted})
	if defaults := cluster.NewConfig(); err != nil || defaults.Pace(ttl.Std()).Heartbeat >= defaults.Lease {
		return 0
	}
	return ttl
}

// openRaft opens the peer port, Raft's stores and Raft itself.
func (n *node) openRaft(ctx context.Context, known membership.Contacts) (err error) {
	g := &n.group
	n.members = rpc.NewMembers(peers.Directory{Store: g.Store})
	n.identity.Listen(n.members.Judge)
	n.members.Admit(known.Members...)
	if n.deps.Network != nil {
		var custom Network
		custom, err = n.deps.Network(n.cfg, n.identity, n.members, n.log)
		g.Network = customNetwork{custom}
	} else {
		g.Network, err = peers.Listen(ctx, n.cfg.Node.Listen, n.identity, n.members, n.log)
	}
	if err != nil {
		return err
	}
	n.closers = append(n.closers, g.Network.Close)

	var stores cluster.Stores
	if n.deps.Stores != nil {
		stores = *n.deps.Stores
	} else {
		if stores, err = cluster.OnDisk(n.cfg.DataDir, n.log); err != nil {
			return err
		}
		n.closers = append(n.closers, stores.Close)
		stores.OnFullDisk(func() bool {
			return slices.ContainsFunc(n.cfg.All(), func(db config.Database) bool { return nodestatus.ShareBallast(database.Ballasts(db)) })
		})
	}
	cc := cluster.NewConfig().Pace(known.LeaseTTL.Std())
	if n.deps.Raft != nil {
		cc = n.deps.Raft(cc)
	}
	cc.ID, cc.Address = string(n.self.ID), n.cfg.Node.Address
	g.Raft, err = cluster.Open(cc, g.Store, cluster.Deps{
		Transport: g.Network.Transport(cc), Stores: stores, Logger: n.log,
	})
	if err != nil {
		return err
	}
	n.closers = append(n.closers, g.Raft.Close)
	if stored := g.State().Cluster; stored != "" && stored != n.clusterID() {
		return fmt.Errorf("%w: the data in %s belongs to cluster %s, but the certificate is for cluster %s",
			model.ErrWrongCluster, n.cfg.DataDir, stored, n.clusterID())
	}
	return membership.Bootstrap(g, n.cfg.DataDir, n.cfg.Node.Address, n.clusterID(), n.log)
}

// close closes what was opened, in reverse order. Closing twice is harmless.
func (n *node) close() error {
	var errs []error
	for _, closer := range slices.Backward(n.closers) {
		errs = append(errs, closer())
	}
	n.closers = nil
	return errors.Join(errs...)
}
