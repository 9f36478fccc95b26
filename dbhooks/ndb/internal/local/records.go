package local

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/binaries"
	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

const (
	// ConsentFile lets the data node start without the nodes that it names.
	ConsentFile = "ferryman-partial-start.json"
	// consentLasts is the time within which the start must begin. Later, the situation may no
	// longer be the one that the operator checked.
	consentLasts = 10 * time.Minute
)

// Settings are the arguments of the last configure operation.
type Settings struct {
	// Parameters are those of all roles.
	Parameters map[string]string `json:"parameters,omitempty"`
	// Initial holds the data node parameters whose change requires an initial restart.
	Initial map[string]string `json:"initial,omitempty"`
}

// Data returns the parameters of the data nodes.
func (s Settings) Data() configini.Params { return model.ParametersOf(s.Parameters, product.RoleData) }

// Launch describes how the current or last process was started.
type Launch struct {
	Settings
	At      time.Time `json:"at"`
	ID      int       `json:"id"`
	Home    string    `json:"home,omitempty"`
	Version string    `json:"version,omitempty"` // empty for an adopted process
	// Peers holds the management and data nodes' addresses that the process is known to have.
	Peers map[int]string `json:"peers,omitempty"`
	// Nodes lists every node ID in the process's configuration.
	Nodes []int `json:"nodes,omitempty"`
	// FileSystem is a data node's FileSystemPath.
	FileSystem string `json:"fileSystem,omitempty"`
	// Without lists the data nodes that an operator has allowed a data node to start without.
	Without []int `json:"without,omitempty"`
	// OOMKills is the kernel's count of out-of-memory kills when the process was started.
	OOMKills *int `json:"oomKills,omitempty"`
	// CertificateExpiry belongs to the certificate that the process loaded. It never reloads it.
	CertificateExpiry time.Time `json:"certificateExpiry,omitzero"`
	// Authorities are the fingerprints of Ferryman's CAs that it loaded, the signer's first.
	Authorities []string `json:"authorities,omitempty"`
}

// NewLaunch describes a process that is about to fetch its configuration from a management node.
func (s *Service) NewLaunch(ctx context.Context, v Snapshot) Launch {
	l := Launch{Settings: v.Stored, At: time.Now(), ID: v.Self.ID, OOMKills: proc.OOMKills(), CertificateExpiry: s.Certs.certificateExpiry()}
	l.Authorities = s.Certs.authorities()
	config, err := s.Cluster.ConfigAt(ctx, v.ManagementAddrs()...)
	if err != nil { // assume the least, which at worst causes another restart
		l.Peers, l.Nodes, l.FileSystem = v.Launch.Peers, v.Launch.Nodes, v.Launch.FileSystem
		return l
	}
	l.Peers, l.Nodes = v.Peers(), slices.Sorted(maps.Keys(config.Nodes))
	maps.DeleteFunc(l.Peers, func(id int, address string) bool { return !cluster.HasNodeAt(config, id, address) })
	l.FileSystem = config.Nodes[v.Self.ID]["filesystempath"]
	return l
}

// Membership compares a running data or API node with the topology.
func (s *Service) Membership(v Snapshot) *model.Membership {
	m := &model.Membership{ID: v.Launch.ID}
	if v.Self.ID == 0 {
		return m
	}
	m.Generation = v.Topology.Generation
	if v.Launch.ID == 0 {
		m.Needs, m.Why = model.NeedsConfigure, "the running process has not been adopted by Ferryman yet"
	} else if m.Why = s.whyStale(v); m.Why != "" {
		m.Needs = model.NeedsRestart
	}
	return m
}

// whyStale returns what a running data or API node will learn only by a restart, or "".
func (s *Service) whyStale(v Snapshot) string {
	if v.Launch.ID != v.Self.ID {
		return fmt.Sprintf("the process is running with node ID %d instead of %d", v.Launch.ID, v.Self.ID)
	}
	peers := v.Peers()
	for _, p := range v.Topology.Services {
		address, isPeer := peers[p.ID]
		switch known := slices.Contains(v.Launch.Nodes, p.ID); {
		case s.Product.RonDB && p.Role == product.RoleData && learnsOfMove(v, p):
		case isPeer && v.Launch.Peers[p.ID] != address:
			return fmt.Sprintf("the process has not loaded the new cluster configuration, in which %s "+
				"node %d has the address %s", p.Role, p.ID, address)
		case !known && s.Role == product.RoleData:
			return fmt.Sprintf("the process has not loaded the new cluster configuration, which adds %s "+
				"node %d", p.Role, p.ID)
		}
	}
	if s.Role == product.RoleData && LacksPoolSlots(v) {
		return "the process has not loaded the new cluster configuration, which adds slots for connection pools"
	}
	return s.Certs.WhyRestart(v)
}

// Store saves the arguments of a configure operation. A running process that Ferryman did not start
// is adopted with them.
func (s *Service) Store(ctx context.Context, v *Snapshot, next Settings) error {
	if err := s.Certs.Require(*v); err != nil {
		return err
	}
	if err := s.WriteRecord(workdir.SettingsFile, next); err != nil {
		return err
	}
	v.Stored = next
	if !v.Running() || v.Launch.ID != 0 || v.Self.ID == 0 {
		return nil
	}
	adopted := s.NewLaunch(ctx, *v)
	if adopted.Nodes == nil {
		return Blocked("no management node is reachable, so the running process cannot be adopted")
	}
	v.Launch = adopted
	return s.WriteRecord(workdir.LaunchFile, adopted)
}

// OwnParametersChanged reports whether a role's stored parameters differ from those with which its
// process was started.
func OwnParametersChanged(v Snapshot, role string) bool {
	return !maps.Equal(model.ParametersOf(v.Stored.Parameters, role), model.ParametersOf(v.Launch.Parameters, role))
}

type Consent struct {
	Absent []int     `json:"absent"`
	At     time.Time `json:"at"`
}

// ConsentedAbsence returns the data nodes without which the operator has allowed this one to start.
func (s *Service) ConsentedAbsence() []int {
	var c Consent
	if s.ReadRecord(ConsentFile, &c) != nil || time.Since(c.At).Abs() > consentLasts {
		return nil
	}
	return c.Absent
}

func (s Settings) poolSize() int { return option.PoolSize(option.ServerOptions(s.Parameters)) }

// PoolIDs returns the node IDs of SQL node id's connection pool, if one is configured. A node
// beyond the first block, which can be added while a rollout removes the pools, gets only one.
func (s Settings) PoolIDs(id int) (ids []int) {
	for n := 0; n < s.poolSize() && (n == 0 || id < product.FirstSQLID+option.SlotBlock); n++ {
		ids = append(ids, option.PoolID(id, n))
	}
	return ids
}

// LacksPoolSlots reports whether a running data node would refuse connections of the stored pool.
func LacksPoolSlots(v Snapshot) bool {
	return slices.ContainsFunc(option.PoolSlots(v.Stored.poolSize()), func(id int) bool { return !slices.Contains(v.Launch.Nodes, id) })
}

// LaunchCommand returns the command that runs the server with args, and records the launch. The
// caller has written the server's files.
func (s *Service) LaunchCommand(ctx context.Context, v Snapshot, home string, args ...string) (dbhooks.Command, error) {
	program, err := s.Programs.Server(home)
	if err != nil {
		return dbhooks.Command{}, err
	}
	c := dbhooks.Command{Exec: append([]string{program}, args...), Env: binaries.Environment(), Dir: s.Cfg.Dir}
	if v.Running() { // the record must go on describing that process
		return c, nil
	}
	l := s.NewLaunch(ctx, v)
	if l.Version, err = s.Programs.ReleaseVersion(ctx, home); err != nil {
		return dbhooks.Command{}, err
	}
	l.Home, l.Without = home, s.ConsentedAbsence()
	return c, s.WriteRecord(workdir.LaunchFile, l)
}

// learnsOfMove reports whether a running process can reach data node p without a restart. RonDB
// tells it the new host, but not the port.
func learnsOfMove(v Snapshot, p model.Placement) bool {
	if !slices.Contains(v.Launch.Nodes, p.ID) {
		return false
	}
	if v.Topology.Adopted { // see keepAdoptedPorts
		return true
	}
	if known, wasActive := v.Launch.Peers[p.ID]; wasActive {
		return cluster.PortOf(known) == cluster.PortOf(p.Address)
	}
	// The process knows p only as an inactive node, which was given the port of an active data
	// node. Which one is unknown, so p's port must equal that of all of them.
	return !slices.ContainsFunc(v.Topology.OfRole(product.RoleData), func(other model.Placement) bool {
		known, wasActive := v.Launch.Peers[other.ID]
		return wasActive && cluster.PortOf(known) != cluster.PortOf(p.Address)
	})
}
