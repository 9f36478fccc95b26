// Package local has what a host knows of its service, and what all roles do alike.
package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/engine"
	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/ndb/internal/binaries"
	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/ndbinfo"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

// Service holds what the engines of all roles have in common.
type Service struct {
	*workdir.Dir
	Procs    *ProcessFinder
	Cluster  *cluster.Clients
	Programs *binaries.Locator
	Certs    *Certificates
	// ReadTables is SelectAll, except in tests.
	ReadTables func(ctx context.Context, v Snapshot, names ...string) ([][]ndbinfo.Row, error)
	// Disk is DiskOf, except in tests.
	Disk func(dir string) *model.Disk

	foundNone locked.Value[time.Time] // when the last snapshot found no process
}

// New returns the service that cfg describes.
func New(p product.Product, cfg dbhooks.Config) *Service {
	dir := &workdir.Dir{Product: p, Role: cfg.Extra[option.KeyTier], Cfg: cfg}
	s := &Service{
		Dir: dir, Procs: &ProcessFinder{Dir: dir}, Cluster: &cluster.Clients{Dir: dir},
		Programs: &binaries.Locator{Dir: dir}, Certs: &Certificates{Dir: dir}, Disk: workdir.DiskOf,
	}
	s.ReadTables = s.SelectAll
	return s
}

// Snapshot is what the host knows of the service without asking a server.
type Snapshot struct {
	Topology *model.Topology // nil until the services have been placed
	Self     model.Placement // zero for a spare
	Stored   Settings
	Launch   Launch
	Process  Process // zero if none is running

	// These are as in dbhooks.ClusterInfo.
	Incomplete  bool
	leaving     bool
	Wave        []int
	CA          *dbhooks.ManagedTLS
	NextVersion string
	Restored    time.Time
}

func (v Snapshot) Running() bool { return v.Process.PID != 0 }

// IsLeaving reports whether the service or its host is being removed.
func (v Snapshot) IsLeaving() bool { return v.leaving || v.Self.Stage == model.StageLeaving }

// spareSearch is how often Status searches all processes for the server of a spare service.
const spareSearch = 10 * time.Second

func (s *Service) Snapshot() (Snapshot, error) { return s.takeSnapshot(0) }

// StatusSnapshot is like snapshot, but may miss a spare service's new process for a while.
func (s *Service) StatusSnapshot() (Snapshot, error) { return s.takeSnapshot(spareSearch) }

func (s *Service) takeSnapshot(searchEvery time.Duration) (v Snapshot, err error) {
	info, err := dbhooks.ReadClusterInfo(s.Cfg.Dir)
	if err != nil {
		return v, err
	}
	v.Topology, v.Incomplete, v.leaving, v.Wave = info.Topology, info.Incomplete, info.Leaving, info.Wave
	v.Self, _ = v.Topology.ByID(info.ID)
	v.CA, v.NextVersion, v.Restored = info.TLS, info.NextVersion, info.Restored
	err = errors.Join(s.ReadRecord(workdir.SettingsFile, &v.Stored), s.ReadRecord(workdir.LaunchFile, &v.Launch))
	if err != nil {
		return v, err
	}
	if v.Self.ID == 0 && time.Since(s.foundNone.Load()) < searchEvery {
		return v, nil
	}
	if v.Process, err = s.Procs.Find(); err == nil && !v.Running() {
		s.foundNone.Store(time.Now())
	}
	if v.Launch.Version == "" && len(v.Process.Args) > 0 && filepath.IsAbs(v.Process.Args[0]) {
		if home := filepath.Dir(filepath.Dir(v.Process.Args[0])); workdir.Exists(filepath.Join(home, "bin")) {
			v.Launch.Home = home // an adopted server's installation
		}
	}
	return v, err
}

// PlacedSnapshot is like snapshot, but fails unless the topology includes the service.
func (s *Service) PlacedSnapshot() (Snapshot, error) {
	v, err := s.Snapshot()
	if err == nil && v.Self.ID == 0 {
		err = fmt.Errorf("%w: the service has no node ID", engine.ErrSpare)
	}
	return v, err
}

// StoppedSnapshot is like PlacedSnapshot, but also fails while the server is running.
func (s *Service) StoppedSnapshot() (Snapshot, error) {
	v, err := s.PlacedSnapshot()
	if err == nil && v.Running() {
		err = Blocked("the " + s.Role + " node is running")
	}
	return v, err
}

// StartSnapshot is like PlacedSnapshot, but also fails for a service that must not start yet. The
// host starts every unit at boot.
func (s *Service) StartSnapshot() (Snapshot, error) {
	v, err := s.PlacedSnapshot()
	if err == nil && !v.Running() && (!v.Self.Runs() || !workdir.Exists(s.Path(workdir.SettingsFile))) {
		err = fmt.Errorf("%w: the service is being added or removed", engine.ErrSpare)
	} else if err == nil && !v.Running() {
		err = s.Certs.Require(v)
	}
	return v, err
}

// ManagementAddrs returns the management nodes' addresses, oldest first. Clients use the first that
// responds, and a new management node cannot admit them until the data nodes have restarted.
func (v Snapshot) ManagementAddrs() (addrs []string) {
	all := v.Topology.OfRole(product.RoleManagement)
	slices.SortStableFunc(all, func(a, b model.Placement) int { return cmp.Compare(a.Since, b.Since) })
	for _, p := range all {
		addrs = append(addrs, p.Address)
	}
	return addrs
}

func (v Snapshot) ConnectString() string { return strings.Join(v.ManagementAddrs(), ",") }

// Peers returns the addresses of the management and data nodes, by node ID. A process learns them
// when it starts and never again.
func (v Snapshot) Peers() map[int]string {
	peers := map[int]string{}
	for _, p := range slices.Concat(v.Topology.OfRole(product.RoleManagement), v.Topology.OfRole(product.RoleData)) {
		peers[p.ID] = p.Address
	}
	return peers
}

// StartBlockers returns a reason not to stop the node if it could not start again.
func (s *Service) StartBlockers(v Snapshot) []string {
	why := workdir.WhyFull(s.Disk(s.Cfg.Dir)) // a start writes files
	if err := s.Certs.Check(v.Stored.Parameters); err != nil && !v.IsLeaving() {
		why = err.Error()
	}
	if why != "" {
		return []string{"the " + s.Role + " node could not start again: " + why}
	}
	return nil
}

// Blocked returns an error for reasons, or nil if there are none.
func Blocked(reasons ...string) error {
	if len(reasons) == 0 {
		return nil
	}
	return &dbhooks.BlockedError{Reasons: reasons}
}

// SetUnobservable marks a server that is alive but cannot be queried.
func SetUnobservable(in *model.Instance, err error) {
	in.Running, in.Healthy, in.Version = true, false, cmp.Or(in.Version, "unknown")
	in.Unobservable, in.Reason = err.Error(), err.Error()
}

// IsManaged reports whether Ferryman controls the running process, and could start another.
func (s *Service) IsManaged(v Snapshot) bool {
	return v.Self.ID != 0 && v.Launch.ID != 0 && v.Running() && (s.IsOwn(v.Process.Args) || s.Procs.InUnit(v.Process.PID))
}

// SelectAll returns the rows of each named ndbinfo table. It runs ndbinfo_select_all only once,
// because connecting is slow. It fails if the last table is empty.
func (s *Service) SelectAll(ctx context.Context, v Snapshot, names ...string) ([][]ndbinfo.Row, error) {
	ctx, cancel := context.WithTimeout(ctx, ndbinfo.SelectTimeout)
	defer cancel()
	program, err := s.Programs.Tool(v.Launch.Home, "ndbinfo_select_all")
	if err == nil {
		err = s.WriteOptions(nil)
	}
	// The program takes up to a second to disconnect, during which the rows would become stale. It
	// is killed instead, once the heading of one more table shows that the others are complete.
	out := &ndbinfo.TableOutput{Want: len(names) + 1, Complete: cancel}
	if err == nil {
		args := []string{s.DefaultsFlag(), "--ndb-connectstring=" + v.ConnectString(),
			"--connect-retries=1", "--connect-retry-delay=1"}
		err = binaries.RunTo(ctx, out, program, slices.Concat(args, names, []string{"nodes"})...)
	}
	tables := ndbinfo.ParseTables(out.String())
	if len(tables) > len(names) && len(tables[len(names)-1]) > 0 {
		return tables[:len(names)], nil
	}
	if err == nil || len(tables) > len(names) {
		err = fmt.Errorf("the output of ndbinfo_select_all is missing a table: %.200q", out)
	}
	return nil, fmt.Errorf("cannot read the ndbinfo tables (reading them needs a free [api] slot): %w", err)
}

func FirstFew(all []string) string { return FirstOf(all, 3) }

func FirstOf(all []string, few int) string {
	if len(all) > few {
		return fmt.Sprintf("%s, and %d more", strings.Join(all[:few], ", "), len(all)-few)
	}
	return strings.Join(all, ", ")
}

// Neighbor returns another service of a role on this service's host.
func (v Snapshot) Neighbor(role string) (model.Placement, bool) {
	for _, p := range v.Topology.OfRole(role) {
		if v.Self.ID != 0 && p.ID != v.Self.ID && cluster.HostOf(p.Address) == cluster.HostOf(v.Self.Address) {
			return p, true
		}
	}
	return model.Placement{}, false
}
