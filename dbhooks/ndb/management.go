package ndb

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/internal/host/glob"
	"ferryman/model"
)

const (
	// configFile is the configuration that was last loaded. nextConfigFile replaces it once the
	// management nodes have accepted it.
	configFile     = "ferryman-config.ini"
	nextConfigFile = "ferryman-config.next.ini"
	cacheDir       = "config-cache"

	// configRefresh is how long Status reuses the served configuration, which is large.
	configRefresh = 5 * time.Second
)

// managementNode is the engine of ndb_mgmd.
type managementNode struct {
	*service

	servedMu sync.Mutex
	served   servedConfig

	heartbeats heartbeatWatch
	hang       hangWatch
	links      linkWatch
}

type servedConfig struct {
	mgm.Config
	pid       int
	at        time.Time
	confirmed bool // all management nodes have agreed on it, so that other nodes can fetch it
}

func (m *managementNode) Traits() model.Traits {
	t := m.traits(model.OpAddGroup, model.OpVerify, model.OpClone, model.OpUpkeep)
	// On SIGTERM, ndb_mgmd stops listening and then waits up to 30 seconds for idle sessions to
	// time out. It has nothing to save: its configuration cache is replaced atomically.
	t.StopSignal = "SIGINT"
	return t
}

// address is where this host reaches its own management node.
func (m *managementNode) address() string {
	if host := hostOf(m.cfg.Bind()); host == "" || host == "0.0.0.0" || host == "::" {
		return m.cfg.Address
	}
	return m.cfg.Bind()
}

func (m *managementNode) Status(ctx context.Context) (model.Instance, error) {
	v, err := m.statusSnapshot()
	if err != nil {
		return model.Instance{}, err
	}
	client, err := m.client(m.address())
	if err != nil {
		return model.Instance{}, err
	}
	in := model.Instance{PID: v.process.PID, Initialised: exists(m.path(configFile)), TLS: m.tlsStatus(v)}
	status, err := client.Status(ctx)
	var served servedConfig
	if err == nil {
		served, err = m.servedConfig(ctx, client, v.process.PID)
	}
	if err == nil || isRefusal(err) {
		m.hang.reset()
	}
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		in.Reason, in.Warnings = "ndb_mgmd is not listening on "+m.address(), m.cacheWarnings(v)
		if err := m.checkCanJoin(v); err != nil {
			in.Reason, in.Blockers = err.Error(), []string{err.Error()}
		}
		return in, nil
	case isRefusal(err):
		in.Initialised, in.Version = true, v.launch.Version
		setUnobservable(&in, err)
		return in, nil
	case err != nil:
		in.Running, in.Reason = true, err.Error()
		m.describeHang(&in, v)
		return in, nil
	}
	id := m.ownID(served.Config)
	self, _ := status.Node(id)
	in.Running, in.Initialised, in.Healthy = true, true, served.confirmed
	in.Version = cmp.Or(v.launch.Version, m.product.formatVersion(self.Version))
	in.Membership = &model.Membership{ID: id, Connected: connectedIDs(status)}
	in.Detail = &model.Detail{Node: &model.NodeDetail{State: string(self.State)}}
	in.Warnings = m.heartbeats.warnings(time.Now())
	if !served.confirmed {
		in.Reason = "the configuration is not in effect until all management nodes have started"
	}
	if v.topology == nil {
		m.describeAdoption(&in, v.launch.Home, served.Config, status)
	} else if v.self.ID != 0 {
		m.compare(&in, v, served.Config, status)
	}
	if in.Membership.Needs != model.NeedsRestart && served.confirmed && !m.isReplaced(v) {
		in.Blockers = append(managementBlockers(status.WithoutInactive(served.Config), id), m.startBlockers(v)...)
	}
	m.describeLinks(&in, v, status)
	return in, nil
}

// isReplaced reports whether the topology has no management node at this address. Such a node must
// stop regardless of the cluster's state, because it shares its ID with its replacement.
func (m *managementNode) isReplaced(v snapshot) bool {
	return v.topology != nil && v.self.ID == 0 && !slices.Contains(v.managementAddrs(), m.cfg.Address)
}

func (m *managementNode) servedConfig(ctx context.Context, client *mgm.Client, pid int) (servedConfig, error) {
	m.servedMu.Lock()
	defer m.servedMu.Unlock()
	if s := m.served; s.confirmed && s.pid == pid && time.Since(s.at) < configRefresh {
		return s, nil
	}
	config, err := client.Config(ctx)
	if err != nil {
		return servedConfig{}, err
	}
	m.served = servedConfig{Config: config, pid: pid, at: time.Now(), confirmed: config.Generation > 0}
	return m.served, nil
}

func (m *managementNode) forgetServedConfig() {
	m.servedMu.Lock()
	defer m.servedMu.Unlock()
	m.served = servedConfig{}
}

// ownID returns the ID of the management node at this service's address, or 0.
func (m *managementNode) ownID(config mgm.Config) int {
	for id, node := range config.Nodes {
		if _, isManagement := node["portnumber"]; isManagement && hasNodeAt(config, id, m.cfg.Address) {
			return id
		}
	}
	return 0
}

// managementBlockers returns why management node id must keep running. It may be the arbitrator,
// and a starting data node needs a final command from it.
func managementBlockers(status mgm.Status, id int) (reasons []string) {
	data := status.OfType(mgm.Data)
	if !slices.ContainsFunc(data, func(n mgm.Node) bool { return n.State == mgm.Started }) {
		return nil // nothing is being served
	}
	for _, n := range data {
		if n.State == mgm.Starting || n.State == mgm.ShuttingDown || n.State == mgm.Restarting {
			reasons = append(reasons, fmt.Sprintf("data node %d is %s", n.ID, n.State))
		}
	}
	for _, n := range status.OfType(mgm.Management) {
		if n.ID != id && n.State != mgm.Connected {
			reasons = append(reasons, fmt.Sprintf("management node %d is not connected", n.ID))
		}
	}
	return reasons
}

// compare reports what the management node needs to serve the topology and the stored parameters.
func (m *managementNode) compare(in *model.Instance, v snapshot, served mgm.Config, status mgm.Status) {
	in.Membership.Generation = v.topology.Generation
	needs := func(action model.ConfigAction, why string) {
		in.Membership.Needs, in.Membership.Why = action, why
	}
	if !v.topology.Adopted && m.cfg.Extra[keyConfigFile] != "" {
		in.Warnings = append(in.Warnings, "config_file is used only to adopt an existing cluster; move its "+
			"parameters to the desired state and remove the key")
	}
	if moved := movedManagementNode(v, served); moved != "" {
		// A reload needs every management node of the old configuration.
		needs(model.NeedsRestart, moved)
		return
	}
	want, text, err := m.desiredConfig(v)
	if err != nil {
		needs(model.NeedsConfigure, err.Error())
		return
	}
	switch why := m.whyReload(v, served, want, text); {
	case why == "":
	case exists(m.path(configFile)) && checkManagementConnected(status, served) != nil:
		// A reload fails while a management node is disconnected, so request none for now.
		in.Membership.Generation = 0
	default:
		needs(model.NeedsConfigure, why)
	}
	if given, err := m.generate(v.topology, v.stored.Parameters); err == nil && forbidPartitionedStart(given) {
		in.Warnings = append(in.Warnings, partitionedStartWarning)
	}
	if !(m.product.rondb && v.topology.Adopted) && !hasCommonDataPort(want) {
		in.Warnings = append(in.Warnings, "the data nodes do not all use the same fixed port "+
			"(ServerPort), so the replacement for a lost data node's host must reuse that host's address")
	}
}

// movedManagementNode describes a management node of the served configuration that the topology
// has removed or has at another address, or returns "".
func movedManagementNode(v snapshot, served mgm.Config) string {
	for id, node := range served.Nodes {
		if _, isManagement := node["portnumber"]; !isManagement || !served.Active(id) {
			continue
		}
		if p, placed := v.topology.ByID(id); !placed {
			return fmt.Sprintf("management node %d was removed", id)
		} else if !hasNodeAt(served, id, p.Address) {
			return fmt.Sprintf("management node %d has moved to %s", id, p.Address)
		}
	}
	return ""
}

// whyReload returns how the served configuration differs from the desired one, or "".
func (m *managementNode) whyReload(v snapshot, served mgm.Config, want *configini.Config, text []byte) string {
	for id, address := range v.peers() {
		if !hasNodeAt(served, id, address) {
			return fmt.Sprintf("the loaded cluster configuration does not list node %d at %s", id, address)
		}
	}
	if allowsPartitionedStart(served) { // as an adopted cluster may
		return "the loaded cluster configuration sets " + partitionedTimeout
	}
	if loaded, _ := os.ReadFile(m.path(configFile)); !bytes.Equal(loaded, text) {
		return "the generated config.ini has not been loaded"
	}
	if m.product.rondb && exists(m.path(nextConfigFile)) { // an activation may be half done
		return "the last change of the cluster configuration was interrupted"
	}
	return whyActivate(served, want)
}

func (m *managementNode) desiredConfig(v snapshot) (*configini.Config, []byte, error) {
	config, err := m.generate(v.topology, v.stored.Parameters)
	if err != nil {
		return nil, nil, fmt.Errorf("cannot generate config.ini: %w", err)
	}
	forbidPartitionedStart(config)
	text, err := config.Format()
	return config, text, err
}

func (m *managementNode) Command(ctx context.Context, home string) (dbhooks.Command, error) {
	v, err := m.startSnapshot()
	if err != nil {
		return dbhooks.Command{}, err
	}
	args := []string{
		m.defaultsFlag(), "--nodaemon", "--ndb-nodeid=" + strconv.Itoa(v.self.ID), "--configdir=" + m.path(cacheDir),
		"--bind-address=" + cmp.Or(hostOf(m.cfg.Bind()), "0.0.0.0"), // the protocol has no passwords
	}
	if v.running() {
		return m.command(ctx, v, home, args...)
	}
	if err := errors.Join(m.writeOptions(nil), os.MkdirAll(m.path(cacheDir), 0o700)); err != nil {
		return dbhooks.Command{}, err
	}
	source, err := m.prepareSource(ctx, v)
	if err != nil {
		return dbhooks.Command{}, err
	}
	return m.command(ctx, v, home, append(args, source...)...)
}

// prepareSource returns the arguments that say where ndb_mgmd gets its configuration: from its
// cache if possible, else from another management node, else from a file. ndb_mgmd exits if it
// disagrees with its peer, and a file takes effect only once all management nodes are running.
func (m *managementNode) prepareSource(ctx context.Context, v snapshot) ([]string, error) {
	if len(m.cachedFiles()) > 0 && v.launch.ID == v.self.ID && m.loadedCurrentManagementNodes(v) &&
		!m.mustDiscardCache(v) {
		return nil, m.checkNotReplaced(ctx, v)
	}
	if err := m.clearCache(); err != nil {
		return nil, err
	}
	if err := m.copyAdoptedConfig(v); err != nil {
		return nil, err
	}
	_, text, err := m.desiredConfig(v)
	if err == nil {
		err = m.writeFile(configFile, text)
	}
	if err != nil {
		return nil, err
	}
	for _, addr := range v.managementAddrs() {
		if addr == v.self.Address || !v.topology.Created {
			continue
		}
		switch served, err := m.configAt(ctx, addr); {
		case err != nil:
		case !hasNodeAt(served, v.self.ID, v.self.Address):
			return nil, blocked("the management node at " + addr + " must be restarted to load the new " +
				"configuration, which adds this management node")
		case served.Generation > 0:
			return []string{"--ndb-connectstring=" + addr}, nil
		}
	}
	return []string{"--initial", "--config-file=" + m.path(configFile)}, nil
}

func (m *managementNode) cachedFiles() []string {
	files, _ := glob.In(m.path(cacheDir), "ndb_*_config.bin.*")
	return files
}

// clearCache deletes ndb_mgmd's configuration cache, which can be generated or fetched again.
func (m *managementNode) clearCache() error {
	for _, file := range m.cachedFiles() {
		if err := os.Remove(file); err != nil {
			return err
		}
	}
	return nil
}

// rebuild deletes the configuration cache. If there are other management nodes, one of them must be
// serving the configuration, because loading a new one requires all of them to be running.
func (m *managementNode) rebuild(ctx context.Context) error {
	v, err := m.stoppedSnapshot()
	if err != nil {
		return err
	}
	others := slices.DeleteFunc(v.managementAddrs(), func(addr string) bool { return addr == v.self.Address })
	for _, addr := range others {
		if client, err := m.patientClient(addr); err == nil {
			if served, err := client.Config(ctx); err == nil && served.Generation > 0 {
				return m.clearCache()
			}
		}
	}
	if len(others) > 0 {
		return blocked("the configuration cache is kept, because no other management node could supply " +
			"the configuration; start the other one first")
	}
	return m.clearCache()
}

// checkNotReplaced fails if another management node does not have this one in its configuration.
// The local topology cannot show that: on a host that has just booted, it may be out of date.
func (m *managementNode) checkNotReplaced(ctx context.Context, v snapshot) error {
	for _, addr := range v.managementAddrs() {
		if addr == v.self.Address {
			continue
		}
		// An unreachable peer does not block the start, because after a power loss the hosts return
		// in any order.
		if served, err := m.configAt(ctx, addr); err == nil && !hasNodeAt(served, v.self.ID, v.self.Address) {
			return blocked(fmt.Sprintf("the management node at %s does not have node %d at %s; either this "+
				"node has been replaced, or that one must be restarted", addr, v.self.ID, v.self.Address))
		}
	}
	return nil
}

// loadedCurrentManagementNodes reports whether the configuration that was last loaded has only
// management nodes that the topology has at the same addresses.
func (m *managementNode) loadedCurrentManagementNodes(v snapshot) bool {
	text, _ := os.ReadFile(m.path(configFile))
	loaded, err := configini.Parse(text)
	if err != nil {
		return false
	}
	return !slices.ContainsFunc(loaded.OfKind(configini.Management), func(n configini.Node) bool {
		p, placed := v.topology.ByID(n.ID)
		host, port := splitAddress(p.Address)
		moved := !placed || n.Host != host || loaded.Number(n, "PortNumber", configini.ManagementPort) != port
		return moved && loaded.Active(n)
	})
}

func (m *managementNode) Do(ctx context.Context, op model.Op, args model.Args) (model.Result, error) {
	defer m.forgetServedConfig()
	switch op {
	case model.OpConfigure:
		return m.configure(ctx, args)
	case model.OpVerify:
		// Configure again: a server that was down during configure has started from its old cache,
		// and must serve the new parameters before the data nodes restart.
		_, err := m.configure(ctx, args)
		return model.Result{}, err
	case model.OpPreflight:
		return m.preflight(ctx, m, args, m.checkConfig)
	case model.OpAddGroup:
		return m.addGroup(ctx, args.Group)
	case model.OpUpkeep:
		if args.Upkeep != nil && args.Upkeep.ID == reconnectTask.ID {
			return m.stopToReconnect(ctx)
		}
		return m.killIfHung(ctx, args.Upkeep)
	case model.OpClone:
		return model.Result{}, m.rebuild(ctx)
	}
	return model.Result{}, m.unsupported(op)
}

// configure stores the parameters and has a running server distribute the resulting configuration.
func (m *managementNode) configure(ctx context.Context, args model.Args) (model.Result, error) {
	v, err := m.placedSnapshot()
	if err != nil {
		return model.Result{}, err
	}
	if err := m.copyAdoptedConfig(v); err != nil {
		return model.Result{}, err
	}
	adopting := v.running() && v.topology.Adopted && !exists(m.path(configFile))
	if adopting {
		if err := m.checkAdoptedParameters(ctx, v, args.Parameters); err != nil {
			return model.Result{}, err
		}
	}
	home := cmp.Or(args.Home, v.launch.Home)
	if err := m.checkParameters(ctx, v, home, args.Parameters); err != nil {
		return model.Result{}, fmt.Errorf("%w: %w", model.ErrInvalid, err)
	}
	if err := m.store(ctx, &v, settings{Parameters: args.Parameters}); err != nil || !v.running() {
		return model.Result{}, err
	}
	client, err := m.patientClient(m.address())
	if err != nil {
		return model.Result{}, err
	}
	served, err := client.Config(ctx)
	if isRefusal(err) {
		return model.Result{}, err
	} else if err != nil {
		return model.Result{}, blocked("ndb_mgmd is not responding: " + err.Error())
	}
	if err := m.recordUsedPool(ctx, v, client); err != nil {
		return model.Result{}, err
	}
	want, text, err := m.desiredConfig(v)
	if err != nil {
		return model.Result{}, err
	}
	if adopting { // the running configuration stays until something changes
		if err := m.writeFile(configFile, text); err != nil {
			return model.Result{}, err
		}
	}
	result := model.Result{RestartNeeded: ownParametersChanged(v, RoleManagement)}
	if movedManagementNode(v, served) != "" {
		result.RestartNeeded = true
		return result, nil
	}
	if m.whyReload(v, served, want, text) == "" && missingParameter(served, want, configini.Data) == "" {
		return result, nil
	}
	status, err := client.Status(ctx)
	if err := cmp.Or(err, checkManagementConnected(status, served)); err != nil {
		return result, err
	}
	if err = m.writeFile(nextConfigFile, text); err == nil && m.product.rondb {
		result.Notes, err = m.syncActivation(ctx, v, client, want)
	}
	if err != nil {
		return result, err
	}
	return result, m.reload(ctx, client, want)
}

// checkManagementConnected fails unless all management nodes can take part in a change.
func checkManagementConnected(status mgm.Status, served mgm.Config) error {
	for _, n := range status.WithoutInactive(served).OfType(mgm.Management) {
		if n.State != mgm.Connected {
			return blocked(fmt.Sprintf("the configuration cannot change while management node %d is down", n.ID))
		}
	}
	return nil
}

// reload distributes nextConfigFile and checks that it is served.
func (m *managementNode) reload(ctx context.Context, client *mgm.Client, want *configini.Config) error {
	if err := client.ReloadConfig(ctx, m.path(nextConfigFile)); errors.Is(err, mgm.ErrBusy) {
		return blocked(err.Error())
	} else if err != nil {
		return fmt.Errorf("cannot load %s: %w", m.path(nextConfigFile), err)
	}
	served, err := client.Config(ctx)
	if err != nil {
		return err
	}
	for _, kind := range []configini.Kind{configini.Management, configini.Data, configini.API} {
		if why := missingParameter(served, want, kind); why != "" {
			return fmt.Errorf("the management node accepted the configuration but has not applied it: %s", why)
		}
	}
	return os.Rename(m.path(nextConfigFile), m.path(configFile))
}

// addGroup makes the data nodes of a new group in the topology a node group.
func (m *managementNode) addGroup(ctx context.Context, group string) (model.Result, error) {
	v, err := m.placedSnapshot()
	if err != nil {
		return model.Result{}, err
	}
	client, err := m.patientClient(m.address())
	if err != nil {
		return model.Result{}, err
	}
	status, err := client.Status(ctx)
	if err != nil {
		return model.Result{}, err
	}
	var members, waiting []int
	for _, p := range v.topology.OfRole(RoleData) {
		n, _ := status.Node(p.ID)
		if p.Runs() && n.State != mgm.Started {
			return model.Result{}, blocked(fmt.Sprintf("data node %d is not STARTED", p.ID))
		}
		if p.Group != group {
			continue
		}
		members = append(members, p.ID)
		if n.Group == mgm.NoGroup {
			waiting = append(waiting, p.ID)
		} else if strconv.Itoa(n.Group) != group {
			return model.Result{}, fmt.Errorf("%w: data node %d is in node group %d instead of %s; "+
				"run DROP NODEGROUP %[3]d in ndb_mgm", model.ErrConflict, p.ID, n.Group, group)
		}
	}
	switch {
	case len(members) == 0:
		return model.Result{}, fmt.Errorf("%w: the cluster's layout has no node group %q", model.ErrInvalid, group)
	case len(waiting) == 0:
		return model.Result{}, nil
	}
	created, err := client.CreateNodeGroup(ctx, members...)
	if errors.Is(err, mgm.ErrBusy) {
		return model.Result{}, blocked(err.Error())
	}
	if err == nil && strconv.Itoa(created) != group {
		err = fmt.Errorf("%w: NDB created node group %d instead of %s", model.ErrConflict, created, group)
	}
	return model.Result{}, err
}
