package agent

import (
	"cmp"
	"context"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/database"
	"ferryman/agent/internal/desired"
	"ferryman/agent/internal/fencing"
	"ferryman/agent/internal/lifecycle"
	"ferryman/agent/internal/membership"
	"ferryman/agent/internal/nodestatus"
	"ferryman/agent/internal/notify"
	"ferryman/agent/reconcile"
	"ferryman/agent/source"
	"ferryman/dbhooks/builtin"
	"ferryman/internal/host/hostname"
	"ferryman/model"
)

// wire creates the components that depend on the runner, the identity and Raft. It starts nothing.
func (n *node) wire(known membership.Contacts, src source.Source, hosts reconcile.Hosts) {
	cfg, g, log := n.cfg, &n.group, n.log
	rejections := make(chan model.Former, 1)

	n.lease = fencing.NewLeaseManager(fencing.LeaseConfig{
		Group: g, Runner: n.runner, Guard: n.guard, CanBePrimary: n.canBePrimary, CaughtUp: &n.caughtUp,
		PreviousTTL: known.LeaseTTL, Name: cfg.Node.Name, Address: cfg.Node.Address,
		DataDir: cfg.DataDir, BootID: n.bootID,
		Clock: n.deps.Clock, Paused: n.paused, Changed: n.statusChanged, Loops: &n.loops, Log: log,
		IsArmed:     func() bool { return n.deps.Guard != nil || n.controller == nil || n.controller.IsArmed() },
		HasDeadline: func(d time.Duration) bool { return n.controller != nil && n.controller.HasDeadline(d) },
	})
	n.clusterInfo = &notify.ClusterInfoPublisher{
		Self: g.Self, Store: g.Store, Databases: cfg.All(), Services: n.services, SecretsDir: cfg.Backups.SecretsDir,
		CaughtUp: n.caughtUp.Load, Trusts: n.trust.Trusts, Changed: n.statusChanged, Log: log,
	}
	n.secrets = n.newSecretsKeeper()
	n.invitations = &membership.InvitationDesk{Config: cfg, State: g.State, Service: n.secrets.Service,
		Password: database.Password, Log: log}
	n.heartbeat = &heartbeatKeeper{
		Node: cfg.Node.Name, State: g.State, Changed: g.Store.Changed, SecretsDir: cfg.Backups.SecretsDir,
		Trusts: n.trust.Trusts, Request: controlAPI{n}.Request, Log: log, ProblemChanged: n.statusChanged,
		HasLeader: func() bool { return g.Raft.Status().LeaderID != "" },
	}
	for _, s := range n.services {
		if s.Backups != nil {
			n.heartbeat.Engine = s.Backups
		}
	}
	n.executor = &Executor{
		Group: g, Runner: n.runner, AwaitMembership: n.removal.AwaitStep,
		CheckTrust: n.trust.CheckStep, AwaitPromise: n.lease.AwaitPromise, InformEngines: n.clusterInfo.Publish,
	}
	n.observer = &nodestatus.Observer{Group: g, Runner: n.runner, Services: n.services,
		MountProblem: func() string { return n.host.mountProblem(cfg.Instance) }}

	accepted := func() *model.Document {
		if a := g.State().Accepted; a != nil {
			return &a.Document
		}
		return nil
	}
	if file, ok := src.(*source.File); ok {
		file.Replaces(accepted)
	}
	n.localFile = &desired.FileWatcher{Parse: n.trust.Parse, Changed: func() { n.board.Refresh() }, Accepted: accepted}
	if n.deps.Source == nil {
		n.localFile.Path = cfg.Source.File
	}
	localStatus := func(ctx context.Context, since uint64, timeout time.Duration) (model.NodeStatus, error) {
		return n.board.Await(ctx, since, timeout)
	}
	n.dns = &notify.DNSPublisher{
		Send: notify.DNSBackend(cfg.DNS).Send, Limits: notify.DNSBackend(cfg.DNS).Limits,
		Trusts: n.trust.Trusts, Changed: func() { signal(n.wakeLoop) }, Log: log,
	}
	n.loop = reconcile.New(reconcile.Config{
		Self:   g.Self,
		Limits: cfg.Cluster.Limits(),
		Store:  g.Store,
		Peers:  Client{Local: n.executor, LocalStatus: localStatus, Rejections: rejections},
		Source: src,
		Files:  n.localFile.Path != "",
		Parse:  n.trust.Parse,
		Renews: n.trust.AddsSignatures,
		Allows: n.trust.CheckStep,
		Hosts:  hosts,
		DNS:    n.dns,
		Lease:  n.lease.Granter,
		Wake:   n.wakeLoop,
		Log:    log,

		CheckSuccessor: n.lease.CheckSuccessor,
	})

	n.certificate = &membership.CertificateRenewer{
		Group: g, Identity: n.identity, Members: n.members, Node: cfg.Node.Name, Dir: cfg.TLS.Dir,
		Changed: n.statusChanged, Log: log,
	}
	n.membership = &membership.Server{
		Group: g, Identity: n.identity, Loop: n.loop, MaxVoters: cfg.Cluster.MaxVoters,
		Members: n.members, Started: time.Now(), Accepts: n.accepts, Log: log,
	}
	n.joiner = &membership.Joiner{
		Group: g, Server: n.membership, Identity: n.identity, Members: n.members, Keys: n.certificate,
		Seeds: n.seeds(hosts), Self: n.self, Contacts: known, DataDir: cfg.DataDir, TLSDir: cfg.TLS.Dir,
		BootID: n.bootID, Version: n.deps.Version, Depart: n.runner.Depart, Fail: n.fail,
		CaughtUp: n.caughtUp.Load, Held: membership.HeldAddress(cfg.DataDir), Loops: &n.loops, Log: log,
	}
	n.duplicates = &membership.DuplicateChecker{
		Group: g, Self: n.self, Report: n.loop.Report, Suspects: rejections, Depart: n.runner.Depart, Log: log,
	}

	n.endpoints = &notify.EndpointUpdater{
		Group: g, Observer: n.observer, Server: n.deps.Clients, Config: cfg.Clients(), Witness: cfg.Node.Witness,
		CaughtUp: n.caughtUp.Load, Clock: n.deps.Clock, ProbeDatabase: n.probeDatabase, Changed: n.statusChanged,
		Log: log,
	}
	if n.deps.Clients == nil && n.controller != nil {
		n.endpoints.Server = n.controller
	}
	if db := cfg.Clients(); n.host != nil && len(n.services) > 0 && builtin.Get(db.Engine).Pooler {
		n.pooler = &notify.PoolerDirector{
			Group: g, Database: db, Dir: cfg.PoolerDir(), Unit: cfg.Instance.PoolerUnit(), Units: n.host.units,
			CaughtUp: n.caughtUp.Load, Trusts: n.trust.Trusts, Changed: n.statusChanged,
			Taken: []string{cmp.Or(cfg.Node.Listen, cfg.Node.Address), cmp.Or(db.Listen, db.Address), db.HealthListen, cfg.Telemetry.Listen},
		}
		if cfg.Supervisor() == config.SupervisorSystemd {
			n.pooler.Program = "/usr/bin/ferryman"
		}
		n.endpoints.Pooler = n.pooler
	}
	clusterName := model.ClusterName(n.clusterID())
	n.hooks = notify.NewHookNotifier(notify.HookConfig{
		Hooks: cfg.Hooks, Self: n.self, Cluster: clusterName, DataDir: cfg.DataDir, Store: g.Store,
		Runner: n.runner, CaughtUp: n.caughtUp.Load, Request: controlAPI{n}.Request, Log: log,
		HoldsLease:    func() bool { return n.lease.Holder.Status() != nil },
		LeaderContact: func() time.Time { return g.Raft.Status().LastContact },
	})
	if n.hooks != nil && n.controller != nil {
		n.controller.SetCluster(clusterName)
	}

	n.pending = &nodestatus.Probe{Every: pendingPoll, Changed: n.statusChanged, Read: func() string {
		return lifecycle.PendingVersion(cfg.Instance.Qualify(lifecycle.RestartRequiredFile), n.deps.Version)
	}}
	n.configCheck = &nodestatus.Probe{Every: configCheckInterval, Changed: n.statusChanged, Read: n.configProblem}
	n.dnsCheck = &nodestatus.Probe{Every: pendingPoll, Changed: n.statusChanged, Read: n.dnsProblem}
	n.mountCheck = &nodestatus.Probe{Every: configCheckInterval, Changed: n.statusChanged, Read: func() string {
		return n.host.mountProblem(cfg.Instance, n.runner.Status().Services...)
	}}
	n.hostProbe = &nodestatus.HostProbe{
		Instance: cfg.Instance, Services: n.services, Changed: n.statusChanged, Log: log,
		Running:  func() []model.ServiceStatus { return n.runner.Status().Services },
		Turn:     func() model.Turn { return g.State().Turns[g.Self] },
		Problems: func(ctx context.Context) []string { return n.host.permissionProblems(ctx, cfg.Instance) },
	}
	n.packages = &nodestatus.PackageProbe{
		State: g.State, Modified: nodestatus.PackagesChanged, Changed: n.statusChanged, Log: log,
		Installed: func(name string) (string, error) { return n.releases.InstalledVersion(name) },
	}
	n.diskProbe = &nodestatus.DiskProbe{
		Self: g.Self, Config: cfg, Ballasts: database.Ballasts, Running: n.runner.Status,
		State: g.State, CaughtUp: n.caughtUp.Load, Log: log,
	}
	n.names = &hostname.Watcher{
		DataDir: cfg.DataDir, Addresses: func() []string { return n.addressesInUse(known) },
		Changed: n.statusChanged, Log: log,
	}
	n.board = nodestatus.NewBoard(n.collectStatus)
}
