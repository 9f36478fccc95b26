package mgmnode

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"

	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

// Generator generates the config.ini of a management node.
type Generator struct{ *local.Service }

const (
	// ConfigFile is the configuration that was last loaded. NextConfigFile replaces it once the
	// management nodes have accepted it.
	ConfigFile     = "ferryman-config.ini"
	NextConfigFile = "ferryman-config.next.ini"
	CacheDir       = "config-cache"
)

// UsedPoolFile holds the largest pool size that a management node has seen in use.
const UsedPoolFile = "ferryman-used-pool"

const (
	// toolSlots is the number of API slots for ndb_restore, ndbinfo_select_all and other clients.
	toolSlots = 8
	// lastToolID is the highest node ID that NDB allows, which no role uses.
	lastToolID = 255
	// noDataNode is a valid NodeIdServer that is beyond the IDs of data nodes.
	noDataNode = "63"
	// closedPort is a value for Proxy, the port to which the node NodeId2 connects.
	closedPort = "1"
)

func kindOf(role string) configini.Kind {
	switch role {
	case product.RoleManagement:
		return configini.Management
	case product.RoleData:
		return configini.Data
	}
	return configini.API
}

// ConfigParams returns the parameters that belong in config.ini.
func ConfigParams(parameters map[string]string) map[configini.Kind]configini.Params {
	api := model.ParametersOf(parameters, product.RoleSQL)
	maps.DeleteFunc(api, func(name, _ string) bool { return option.IsServerOption(name) })
	return map[configini.Kind]configini.Params{
		configini.Management: model.ParametersOf(parameters, product.RoleManagement),
		configini.Data:       model.ParametersOf(parameters, product.RoleData),
		configini.API:        api,
	}
}

// Generate returns the config.ini of a topology. It sets no DataDir, so that each node uses its
// working directory, which only its own host knows.
func (s *Generator) Generate(t *model.Topology, parameters map[string]string) (*configini.Config, error) {
	// The planner keeps the members of a group on separate hosts, which may share an address.
	layout := configini.Layout{Replicas: t.Replicas, Params: ConfigParams(parameters)}
	for _, role := range []string{product.RoleManagement, product.RoleData} {
		if option.RequiresTLS(t, parameters, role) && !option.IsOn(parameters, role, option.RequireTLS) {
			params := configini.Params{option.RequireTLS: "true"}
			maps.Copy(params, layout.Params[kindOf(role)])
			layout.Params[kindOf(role)] = params
		}
	}
	for _, p := range t.Services {
		m := configini.Member{Kind: kindOf(p.Role), ID: p.ID, Group: configini.NoGroup}
		m.Host, m.Port = cluster.SplitAddress(p.Address)
		if p.Role == product.RoleData && t.GroupExists(p.Group) {
			m.Group, _ = strconv.Atoi(p.Group)
		}
		if m.Kind == configini.API {
			m.Params = configini.Params{"Dedicated": "1"} // no other client may take the slot
		}
		layout.Members = append(layout.Members, m)
	}
	adopted, err := s.AdoptedConfig()
	if err != nil {
		return nil, err
	}
	if s.Product.RonDB {
		addInactiveNodes(&layout, t, adopted)
	}
	config, err := configini.Generate(layout)
	if err != nil {
		return nil, err
	}
	// A lost host's name may be removed from DNS, which by default keeps all nodes from starting.
	config.Other = []configini.Section{{Name: "tcp default", Params: configini.Params{"AllowUnresolvedHostnames": "true"}}}
	if adopted != nil {
		inherit(config, adopted)
	}
	addPoolSlots(config, t, max(option.PoolSize(option.ServerOptions(parameters)), workdir.ReadNumber(s.Path(UsedPoolFile))))
	addSpareSlots(config, t)
	addLocationDomains(config, t)
	// RonDB's running nodes learn a new host, but keep the port and the direction of each
	// connection.
	if !s.Product.RonDB {
		config.Other = append(config.Other, connectionSections(t, config.Other, option.RequiresTLS(t, parameters, product.RoleData))...)
	} else if adopted != nil {
		keepAdoptedPorts(config, adopted)
	}
	return config, nil
}

// addLocationDomains gives each node the number of its zone, so that it prefers to read there. A
// slot of a connection pool is known by its host.
func addLocationDomains(config *configini.Config, t *model.Topology) {
	const name, maxDomains = "LocationDomainId", 16
	for _, n := range config.Nodes {
		i := slices.IndexFunc(t.Services, func(p model.Placement) bool { return cluster.HostOf(p.Address) == n.Host })
		if _, chosen := config.Value(n, name); chosen || i < 0 || !config.Active(n) {
			continue
		}
		if domain := slices.Index(t.Zones, t.Services[i].Zone) + 1; domain > 0 && domain <= maxDomains {
			n.Params[name] = strconv.Itoa(domain)
		}
	}
}

func addSpareSlots(config *configini.Config, t *model.Topology) {
	add := func(id int, params configini.Params) {
		if _, taken := config.Node(id); !taken {
			config.Nodes = append(config.Nodes, configini.Node{Kind: configini.API, ID: id, Params: params})
		}
	}
	for _, role := range t.Roles {
		if !role.Clients {
			continue
		}
		last := role.FirstID + option.SlotBlock - 1
		for _, p := range t.OfRole(role.Name) {
			for p.ID > last && p.ID <= role.LastID {
				last += option.SlotBlock
			}
		}
		for id := role.FirstID; id <= min(last, role.LastID); id++ {
			add(id, configini.Params{"Dedicated": "1"})
		}
	}
	for id := lastToolID - toolSlots + 1; id <= lastToolID; id++ {
		add(id, configini.Params{})
	}
}

// connectionSections returns [tcp] sections that make the newer of two data nodes connect to the
// older one. After a host is replaced, the group's surviving node still has the old address and
// cannot restart to learn the new one, but it accepts connections from any address. This needs
// equal ports on both nodes, because NDB uses the port of the node that is the server by default.
//
// NDB does not mark the connection of a [tcp] section as requiring TLS. Its server would then bind
// its port twice, with and without TLS, and fail to start. With TLS, therefore, the default
// direction gets no section. In the other one neither node is the server, and the older one's
// attempts go to a closed port, as they went to the lost host.
func connectionSections(t *model.Topology, existing []configini.Section, tls bool) (sections []configini.Section) {
	data := t.OfRole(product.RoleData)
	for i, a := range data {
		for _, b := range data[i+1:] {
			if a.Since == b.Since || cluster.PortOf(a.Address) != cluster.PortOf(b.Address) || hasConnection(existing, a.ID, b.ID) {
				continue
			}
			params := configini.Params{"NodeId1": strconv.Itoa(a.ID), "NodeId2": strconv.Itoa(b.ID)}
			switch isDefault := a.Since < b.Since; {
			case tls && isDefault:
				continue
			case tls:
				params["NodeIdServer"], params["Proxy"] = noDataNode, closedPort
			case isDefault:
				params["NodeIdServer"] = params["NodeId1"]
			default:
				params["NodeIdServer"] = params["NodeId2"]
			}
			sections = append(sections, configini.Section{Name: "tcp", Params: params})
		}
	}
	return sections
}

// HasCommonDataPort reports whether all data nodes listen on the same fixed port.
func HasCommonDataPort(config *configini.Config) bool {
	ports := map[int]bool{}
	for _, n := range config.OfKind(configini.Data) {
		if config.Active(n) {
			ports[config.Number(n, "ServerPort", 0)] = true
		}
	}
	return len(ports) == 1 && !ports[0]
}

func hasConnection(sections []configini.Section, a, b int) bool {
	return slices.ContainsFunc(sections, func(s configini.Section) bool {
		one, _ := s.Params.Get("NodeId1")
		two, _ := s.Params.Get("NodeId2")
		ends := []string{one, two}
		return slices.Contains(ends, strconv.Itoa(a)) && slices.Contains(ends, strconv.Itoa(b))
	})
}

// AdoptedFile is a copy of the config.ini that the cluster had when it was adopted.
const AdoptedFile = "ferryman-adopted.ini"

// AdoptedConfig returns nil unless this is a management node of an adopted cluster.
func (s *Generator) AdoptedConfig() (*configini.Config, error) {
	config, _, err := ReadConfig(s.Path(AdoptedFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return config, err
}

// inherit keeps what the desired state cannot express, or what cannot change in a running cluster:
// the settings of individual nodes that are still on their hosts, the slots of other NDB API
// clients, inactive management nodes, and the connection sections.
func inherit(config, adopted *configini.Config) {
	for i := range config.Nodes {
		n := &config.Nodes[i]
		if n.Kind == configini.Data { // either all data nodes have an order, or none
			delete(n.Params, "HeartbeatOrder")
		}
		old, ok := adopted.Node(n.ID)
		if !ok || old.Kind != n.Kind || old.Host != "" && old.Host != n.Host {
			continue
		}
		n.Host = old.Host
		delete(n.Params, "ServerPort") // its running peers expect the old port, even a dynamic one
		delete(n.Params, "Dedicated")  // its own option file may not name the ID
		own := maps.Clone(old.Params)
		for _, name := range []string{"DataDir", "ServerPort"} {
			if value, ok := adopted.Defaults[n.Kind].Get(name); ok {
				if _, set := own.Get(name); !set {
					own[name] = value
				}
			}
		}
		for name, value := range own {
			if !strings.EqualFold(name, "NodeGroup") && !strings.EqualFold(name, "NodeActive") {
				maps.DeleteFunc(n.Params, func(key, _ string) bool { return strings.EqualFold(key, name) })
				n.Params[name] = value
			}
		}
	}
	continueHeartbeatOrder(config, adopted)
	for _, n := range slices.Concat(adopted.OfKind(configini.Management), adopted.OfKind(configini.API)) {
		if _, placed := config.Node(n.ID); placed || n.Kind == configini.Management && adopted.Active(n) {
			continue
		}
		if _, own := n.Params.Get("NodeActive"); !own && !adopted.Active(n) {
			n.Params["NodeActive"] = "0" // it came from a default section
		}
		config.Nodes = append(config.Nodes, n)
	}
	config.Other = adopted.Other
}

// continueHeartbeatOrder gives a HeartbeatOrder to the data nodes that were replaced or added, if
// the adopted ones have one.
func continueHeartbeatOrder(config, adopted *configini.Config) {
	last := 0
	for _, n := range adopted.OfKind(configini.Data) {
		last = max(last, adopted.Number(n, "HeartbeatOrder", 0))
	}
	for _, n := range config.OfKind(configini.Data) {
		if _, set := n.Params.Get("HeartbeatOrder"); !set && last > 0 {
			old, _ := adopted.Node(n.ID)
			n.Params["HeartbeatOrder"] = strconv.Itoa(adopted.Number(old, "HeartbeatOrder", last+n.ID))
		}
	}
}

// MissingParameter describes a parameter of a kind of node that has another value in a served
// configuration, or returns "". Nodes with a value of their own in want are not compared.
func MissingParameter(served mgm.Config, want *configini.Config, kind configini.Kind) string {
	for _, n := range want.OfKind(kind) {
		for _, name := range slices.Sorted(maps.Keys(want.Defaults[kind])) {
			if strings.EqualFold(name, PartitionedTimeout) {
				continue // another management node may have overridden it already
			}
			value, _ := want.Value(n, name)
			// Enumerations are served as numbers, and some parameters not at all.
			actual, shown := served.Nodes[n.ID][strings.ToLower(name)]
			_, notNumber := configini.ParseSize(value)
			if shown && notNumber == nil && !configini.SameValue(actual, value) {
				return fmt.Sprintf("node %d has %s=%s instead of %s", n.ID, name, actual, value)
			}
		}
	}
	return ""
}

// After StartPartitionedTimeout, starting data nodes form a cluster although the missing ones could
// be running as another, and they ask no arbitrator. Ferryman restarts every node that exits,
// including the loser of an arbitration, so it always serves the value 0, which waits indefinitely.
// A check before each start would not do: the network can fail during the start.
const (
	PartitionedTimeout    = "StartPartitionedTimeout"
	KeyPartitionedTimeout = 116 // in mgm.Values

	PartitionedStartWarning = PartitionedTimeout + " is overridden with 0, because a data node that is " +
		"restarted during a network partition would form a second cluster; remove the parameter"
)

// ForbidPartitionedStart overrides the timeout wherever config sets it, and reports whether it did.
func ForbidPartitionedStart(config *configini.Config) (changed bool) {
	sections := []configini.Params{config.Defaults[configini.Data]}
	for _, n := range config.OfKind(configini.Data) {
		sections = append(sections, n.Params)
	}
	for _, params := range sections {
		for name, value := range params {
			if strings.EqualFold(name, PartitionedTimeout) && !configini.SameValue(value, "0") {
				params[name], changed = "0", true
			}
		}
	}
	return changed
}

// allowsPartitionedStart reports whether a served configuration has the timeout for any node.
func allowsPartitionedStart(served mgm.Config) bool {
	for _, node := range served.Nodes {
		if value := node[strings.ToLower(PartitionedTimeout)]; value != "" && value != "0" {
			return true
		}
	}
	return false
}

// Address is where this host reaches its own management node.
func (m *Generator) Address() string {
	if host := cluster.HostOf(m.Cfg.Bind()); host == "" || host == "0.0.0.0" || host == "::" {
		return m.Cfg.Address
	}
	return m.Cfg.Bind()
}

// MovedManagementNode describes a management node of the served configuration that the topology
// has removed or has at another address, or returns "".
func MovedManagementNode(v local.Snapshot, served mgm.Config) string {
	for id, node := range served.Nodes {
		if _, isManagement := node["portnumber"]; !isManagement || !served.Active(id) {
			continue
		}
		if p, placed := v.Topology.ByID(id); !placed {
			return fmt.Sprintf("management node %d was removed", id)
		} else if !cluster.HasNodeAt(served, id, p.Address) {
			return fmt.Sprintf("management node %d has moved to %s", id, p.Address)
		}
	}
	return ""
}

// WhyReload returns how the served configuration differs from the desired one, or "".
func (m *Generator) WhyReload(v local.Snapshot, served mgm.Config, want *configini.Config, text []byte) string {
	for id, address := range v.Peers() {
		if !cluster.HasNodeAt(served, id, address) {
			return fmt.Sprintf("the loaded cluster configuration does not list node %d at %s", id, address)
		}
	}
	if allowsPartitionedStart(served) { // as an adopted cluster may
		return "the loaded cluster configuration sets " + PartitionedTimeout
	}
	if loaded, _ := os.ReadFile(m.Path(ConfigFile)); !bytes.Equal(loaded, text) {
		return "the generated config.ini has not been loaded"
	}
	if m.Product.RonDB && workdir.Exists(m.Path(NextConfigFile)) { // an activation may be half done
		return "the last change of the cluster configuration was interrupted"
	}
	return whyActivate(served, want)
}

func (m *Generator) DesiredConfig(v local.Snapshot) (*configini.Config, []byte, error) {
	config, err := m.Generate(v.Topology, v.Stored.Parameters)
	if err != nil {
		return nil, nil, fmt.Errorf("cannot generate config.ini: %w", err)
	}
	ForbidPartitionedStart(config)
	text, err := config.Format()
	return config, text, err
}

// CheckManagementConnected fails unless all management nodes can take part in a change.
func CheckManagementConnected(status mgm.Status, served mgm.Config) error {
	for _, n := range status.WithoutInactive(served).OfType(mgm.Management) {
		if n.State != mgm.Connected {
			return local.Blocked(fmt.Sprintf("the configuration cannot change while management node %d is down", n.ID))
		}
	}
	return nil
}

// addPoolSlots declares the slots of all pools that can exist, so that a new SQL node needs no
// restart of the data nodes. A slot names its host, or a replaced host could return and take it.
func addPoolSlots(config *configini.Config, t *model.Topology, size int) {
	for n := size - 1; n > 0; n-- {
		for id := product.FirstSQLID; id < product.FirstSQLID+option.SlotBlock; id++ {
			if _, taken := config.Node(option.PoolID(id, n)); !taken {
				owner, _ := t.ByID(id)
				config.Nodes = append(config.Nodes, configini.Node{
					Kind: configini.API, ID: option.PoolID(id, n), Host: cluster.HostOf(owner.Address), Params: configini.Params{"Dedicated": "1"},
				})
			}
		}
	}
}
