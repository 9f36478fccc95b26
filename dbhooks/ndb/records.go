package ndb

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"time"

	"ferryman/dbhooks/internal/files"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

// The engine's files in the data directory.
const (
	settingsFile = files.ParametersName
	launchFile   = "ferryman-launch.json"
	optionFile   = "ferryman.cnf" // also identifies the process, which names it in its arguments
)

// settings are the arguments of the last configure operation.
type settings struct {
	// Parameters are those of all roles.
	Parameters map[string]string `json:"parameters,omitempty"`
	// Initial holds the data node parameters whose change requires an initial restart.
	Initial map[string]string `json:"initial,omitempty"`
}

// launch describes how the current or last process was started.
type launch struct {
	settings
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
}

// readRecord leaves v unchanged if the file does not exist.
func (s *service) readRecord(name string, v any) error { return files.ReadJSON(s.path(name), v) }

func (s *service) writeRecord(name string, v any) error {
	raw, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return s.writeFile(name, append(raw, '\n'))
}

// writeFile replaces a file in the data directory, unless it is unchanged.
func (s *service) writeFile(name string, content []byte) error {
	return files.Ensure(s.path(name), content, 0o600)
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, fs.ErrNotExist) // what cannot be checked may hold data
}

// newLaunch describes a process that is about to fetch its configuration from a management node.
func (s *service) newLaunch(ctx context.Context, v snapshot) launch {
	l := launch{settings: v.stored, At: time.Now(), ID: v.self.ID, OOMKills: proc.OOMKills(), CertificateExpiry: s.certificateExpiry()}
	config, err := s.configAt(ctx, v.managementAddrs()...)
	if err != nil { // assume the least, which at worst causes another restart
		l.Peers, l.Nodes, l.FileSystem = v.launch.Peers, v.launch.Nodes, v.launch.FileSystem
		return l
	}
	l.Peers, l.Nodes = v.peers(), slices.Sorted(maps.Keys(config.Nodes))
	maps.DeleteFunc(l.Peers, func(id int, address string) bool { return !hasNodeAt(config, id, address) })
	l.FileSystem = config.Nodes[v.self.ID]["filesystempath"]
	return l
}

// membership compares a running data or API node with the topology.
func (s *service) membership(v snapshot) *model.Membership {
	m := &model.Membership{ID: v.launch.ID}
	if v.self.ID == 0 {
		return m
	}
	m.Generation = v.topology.Generation
	if v.launch.ID == 0 {
		m.Needs, m.Why = model.NeedsConfigure, "the running process has not been adopted by Ferryman yet"
	} else if m.Why = s.whyStale(v); m.Why != "" {
		m.Needs = model.NeedsRestart
	}
	return m
}

// whyStale returns what a running data or API node will learn only by a restart, or "".
func (s *service) whyStale(v snapshot) string {
	if v.launch.ID != v.self.ID {
		return fmt.Sprintf("the process is running with node ID %d instead of %d", v.launch.ID, v.self.ID)
	}
	peers := v.peers()
	for _, p := range v.topology.Services {
		address, isPeer := peers[p.ID]
		switch known := slices.Contains(v.launch.Nodes, p.ID); {
		case s.product.rondb && p.Role == RoleData && learnsOfMove(v, p):
		case isPeer && v.launch.Peers[p.ID] != address:
			return fmt.Sprintf("the process has not loaded the new cluster configuration, in which %s "+
				"node %d has the address %s", p.Role, p.ID, address)
		case !known && s.role == RoleData:
			return fmt.Sprintf("the process has not loaded the new cluster configuration, which adds %s "+
				"node %d", p.Role, p.ID)
		}
	}
	if s.role == RoleData && lacksPoolSlots(v) {
		return "the process has not loaded the new cluster configuration, which adds slots for connection pools"
	}
	return ""
}

// store saves the arguments of a configure operation. A running process that Ferryman did not start
// is adopted with them.
func (s *service) store(ctx context.Context, v *snapshot, next settings) error {
	if err := s.writeRecord(settingsFile, next); err != nil {
		return err
	}
	v.stored = next
	if !v.running() || v.launch.ID != 0 || v.self.ID == 0 {
		return nil
	}
	adopted := s.newLaunch(ctx, *v)
	if adopted.Nodes == nil {
		return blocked("no management node is reachable, so the running process cannot be adopted")
	}
	v.launch = adopted
	return s.writeRecord(launchFile, adopted)
}
