package ndb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/internal/engines/engine"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

// service holds what the engines of all roles have in common.
type service struct {
	product product
	role    string
	cfg     dbhooks.Config

	found     locked.Value[process]   // the result of the last search
	foundNone locked.Value[time.Time] // when the last snapshot found no process

	mu      sync.Mutex
	clients map[string]*mgm.Client // by their addresses, because a client remembers which one answers
	// findProcess replaces the search of /proc in tests.
	findProcess func() (process, error)
	// readTables is selectAll, except in tests.
	readTables func(ctx context.Context, v snapshot, names ...string) ([][]row, error)
	// disk is diskOf, except in tests.
	disk func(dir string) *model.Disk
}

// process is a running server.
type process struct {
	proc.ID
	args []string
}

func (s *service) traits(ops ...model.Op) model.Traits {
	return model.Traits{
		Tiers: s.product.tiers(), Roles: s.product.roles(), MaxDownPerGroup: 1,
		Ops: append(ops, model.OpConfigure, model.OpPreflight),
	}
}

func (s *service) path(name string) string { return filepath.Join(s.cfg.Dir, name) }

func (s *service) unsupported(op model.Op) error {
	return fmt.Errorf("%s on a %s node: %w", op, s.role, model.ErrUnsupported)
}

// snapshot is what the host knows of the service without asking a server.
type snapshot struct {
	topology *model.Topology // nil until the services have been placed
	self     model.Placement // zero for a spare
	stored   settings
	launch   launch
	process  process // zero if none is running

	// These are as in dbhooks.ClusterInfo.
	incomplete bool
	leaving    bool
	wave       []int
}

func (v snapshot) running() bool { return v.process.PID != 0 }

// isLeaving reports whether the service or its host is being removed.
func (v snapshot) isLeaving() bool { return v.leaving || v.self.Stage == model.StageLeaving }

// spareSearch is how often Status searches all processes for the server of a spare service.
const spareSearch = 10 * time.Second

func (s *service) snapshot() (snapshot, error) { return s.takeSnapshot(0) }

// statusSnapshot is like snapshot, but may miss a spare service's new process for a while.
func (s *service) statusSnapshot() (snapshot, error) { return s.takeSnapshot(spareSearch) }

func (s *service) takeSnapshot(searchEvery time.Duration) (v snapshot, err error) {
	info, err := dbhooks.ReadClusterInfo(s.cfg.Dir)
	if err != nil {
		return v, err
	}
	v.topology, v.incomplete, v.leaving, v.wave = info.Topology, info.Incomplete, info.Leaving, info.Wave
	v.self, _ = v.topology.ByID(info.ID)
	err = errors.Join(s.readRecord(settingsFile, &v.stored), s.readRecord(launchFile, &v.launch))
	if err != nil {
		return v, err
	}
	if v.self.ID == 0 && time.Since(s.foundNone.Load()) < searchEvery {
		return v, nil
	}
	if v.process, err = s.process(); err == nil && !v.running() {
		s.foundNone.Store(time.Now())
	}
	if v.launch.Version == "" && len(v.process.args) > 0 && filepath.IsAbs(v.process.args[0]) {
		if home := filepath.Dir(filepath.Dir(v.process.args[0])); exists(filepath.Join(home, "bin")) {
			v.launch.Home = home // an adopted server's installation
		}
	}
	return v, err
}

// placedSnapshot is like snapshot, but fails unless the topology includes the service.
func (s *service) placedSnapshot() (snapshot, error) {
	v, err := s.snapshot()
	if err == nil && v.self.ID == 0 {
		err = fmt.Errorf("%w: the service has no node ID", engine.ErrSpare)
	}
	return v, err
}

// stoppedSnapshot is like placedSnapshot, but also fails while the server is running.
func (s *service) stoppedSnapshot() (snapshot, error) {
	v, err := s.placedSnapshot()
	if err == nil && v.running() {
		err = blocked("the " + s.role + " node is running")
	}
	return v, err
}

// startSnapshot is like placedSnapshot, but also fails for a service that must not start yet. The
// host starts every unit at boot.
func (s *service) startSnapshot() (snapshot, error) {
	v, err := s.placedSnapshot()
	if err == nil && !v.running() && (!v.self.Runs() || !exists(s.path(settingsFile))) {
		err = fmt.Errorf("%w: the service is being added or removed", engine.ErrSpare)
	}
	return v, err
}

// managementAddrs returns the management nodes' addresses, oldest first. Clients use the first that
// responds, and a new management node cannot admit them until the data nodes have restarted.
func (v snapshot) managementAddrs() (addrs []string) {
	all := v.topology.OfRole(RoleManagement)
	slices.SortStableFunc(all, func(a, b model.Placement) int { return cmp.Compare(a.Since, b.Since) })
	for _, p := range all {
		addrs = append(addrs, p.Address)
	}
	return addrs
}

func (v snapshot) connectString() string { return strings.Join(v.managementAddrs(), ",") }

// peers returns the addresses of the management and data nodes, by node ID. A process learns them
// when it starts and never again.
func (v snapshot) peers() map[int]string {
	peers := map[int]string{}
	for _, p := range slices.Concat(v.topology.OfRole(RoleManagement), v.topology.OfRole(RoleData)) {
		peers[p.ID] = p.Address
	}
	return peers
}

// splitAddress returns the host and port of an address that the configuration has validated.
func splitAddress(address string) (host string, port int) {
	host, text, _ := net.SplitHostPort(address)
	port, _ = strconv.Atoi(text)
	return host, port
}

func hostOf(address string) string {
	host, _ := splitAddress(address)
	return host
}

func portOf(address string) int {
	_, port := splitAddress(address)
	return port
}

// startBlockers returns a reason not to stop the node if it could not start again.
func (s *service) startBlockers(v snapshot) []string {
	why := whyFull(s.disk(s.cfg.Dir)) // a start writes files
	if err := s.checkCertificate(v.stored.Parameters); err != nil && !v.isLeaving() {
		why = err.Error()
	}
	if why != "" {
		return []string{"the " + s.role + " node could not start again: " + why}
	}
	return nil
}

// blocked returns an error for reasons, or nil if there are none.
func blocked(reasons ...string) error {
	if len(reasons) == 0 {
		return nil
	}
	return &dbhooks.BlockedError{Reasons: reasons}
}

// setUnobservable marks a server that is alive but cannot be queried.
func setUnobservable(in *model.Instance, err error) {
	in.Running, in.Healthy, in.Version = true, false, cmp.Or(in.Version, "unknown")
	in.Unobservable, in.Reason = err.Error(), err.Error()
}

// isRefusal reports whether err is a management node's own answer, which proves that it is alive.
func isRefusal(err error) bool {
	_, refused := errors.AsType[*mgm.Error](err)
	return refused || errors.Is(err, mgm.ErrTLSRequired) || errors.Is(err, mgm.ErrProtocol) || isTLSFailure(err)
}
