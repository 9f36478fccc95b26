// Package patroni converts a node's Patroni configuration into the agent's configuration, the
// host's PostgreSQL settings and the cluster's desired state. It reports every setting that has no
// equivalent. It does not read or write files.
package patroni

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
)

// Weight is the importance of a remark.
type Weight int

// The weights, most important first.
const (
	First    Weight = iota // needs a decision or action before Ferryman takes over
	Differs                // works differently in Ferryman
	Needless               // is no longer needed
)

// Remark explains how a Patroni setting was handled.
type Remark struct {
	Weight Weight
	Key    string // the Patroni key
	At     string // where it was set, such as "patroni.yml:12"; empty if unset
	Text   string
}

// Config is the Patroni configuration of one node.
type Config struct {
	local   *value // merged from the files and the environment
	remarks []Remark
}

// Read parses a node's configuration files and environment. Later files override earlier ones, and
// the environment overrides all of them. env may be nil.
func Read(files []File, env *File) (*Config, error) {
	c := &Config{local: section("")}
	for _, f := range files {
		v, err := read(f, c.say)
		if err != nil {
			return nil, err
		}
		merge(c.local, v)
	}
	if env != nil {
		v, err := environment(*env)
		if err != nil {
			return nil, err
		}
		merge(c.local, v)
	}
	pg := c.local.get("postgresql")
	if pg.str("data_dir")+pg.str("listen")+pg.str("connect_address") == "" {
		hint := ""
		if c.local.get("ttl") != nil || c.local.get("loop_wait") != nil {
			hint = "; this looks like the output of `patronictl show-config`, which belongs in --dcs"
		}
		return nil, fmt.Errorf("%s: not a Patroni node configuration: postgresql.data_dir, listen and "+
			"connect_address are missing%s", names(files), hint)
	}
	return c, nil
}

func names(files []File) string {
	var all []string
	for _, f := range files {
		all = append(all, f.Name)
	}
	return strings.Join(all, ", ")
}

func (c *Config) say(r Remark) { c.remarks = append(c.remarks, r) }

// DataDir returns PostgreSQL's data directory, or "" if the configuration has no absolute path for
// it.
func (c *Config) DataDir() string {
	if dir := c.local.str("postgresql", "data_dir"); filepath.IsAbs(dir) {
		return dir
	}
	return ""
}

// Target holds the inputs of a conversion that are not in the node's configuration.
type Target struct {
	// Dir is the absolute path at which the generated files will be installed. They refer to each
	// other.
	Dir string
	// Live is the configuration from Patroni's DCS, or nil if it is unknown.
	Live *File
	// Nodes is the number of nodes in the cluster, or 0 if it is unknown.
	Nodes int
	// Home is the base directory for relative paths.
	Home string
	// Members is the output of `patronictl list -f json`, with every node's tags; it may be nil.
	Members *File
	// Role is the dedicated role for agents and replicas; empty keeps Patroni's superuser.
	Role string
	// Server checks parameter names; it may be nil.
	Server Server
}

// Server answers questions about the PostgreSQL binaries on this host.
type Server interface {
	// HasParameter reports whether the server binary at program has the named parameter.
	HasParameter(program, name string) (bool, error)
}

// The names of the written files.
const (
	AgentFile    = "agent.yaml"
	DesiredFile  = "desired.yaml"
	SettingsFile = "postgresql.conf"
	PasswordFile = "database-password"
	RoleFile     = "create-role.sql"
)

// Written is a generated file.
type Written struct {
	Name   string
	Text   []byte
	Secret bool // must be readable only by its owner, and is never printed
}

// conversion is the state of one call to Convert.
type conversion struct {
	*Config
	Target
	pg     *value // this node's postgresql section
	live   *value // the configuration in the DCS
	data   string // the data directory
	own    []setting
	shared map[string]string // parameters of all nodes
	sync   int
	// rulesOfAll are the pg_hba.conf lines for all nodes.
	rulesOfAll  []string
	members     map[string]*value // tags by node name; nil without Target.Members
	createsRole bool
}

// Convert returns the generated files and the remarks, most important first.
func (c *Config) Convert(t Target) ([]Written, []Remark, error) {
	v := conversion{Config: &Config{local: c.local, remarks: slices.Clone(c.remarks)}, Target: t, shared: map[string]string{}}
	if err := v.readLive(); err != nil {
		return nil, nil, err
	}
	if t.Members != nil {
		var err error
		if v.members, err = readMembers(*t.Members); err != nil {
			return nil, nil, err
		}
		v.Nodes = cmp.Or(v.Nodes, len(v.members))
	}
	v.pg = v.effectivePostgreSQL()
	v.data = v.path("postgresql.data_dir", v.pg.get("data_dir"))
	v.settings()
	agent, password, err := v.agent()
	if err != nil {
		return nil, nil, err
	}
	desired, err := v.desired()
	if err != nil {
		return nil, nil, err
	}
	files := []Written{{Name: AgentFile, Text: agent}, {Name: DesiredFile, Text: desired},
		{Name: SettingsFile, Text: v.settingsFile()}}
	if password != "" {
		files = append(files, Written{PasswordFile, []byte(password + "\n"), true})
	}
	if v.createsRole {
		files = append(files, Written{Name: RoleFile, Text: v.roleScript()})
	}
	v.rest()
	slices.SortStableFunc(v.remarks, func(a, b Remark) int {
		return cmp.Or(cmp.Compare(a.Weight, b.Weight), cmp.Compare(rank(a.Key), rank(b.Key)))
	})
	return files, slices.Compact(v.remarks), nil
}

// stores lists the sections that configure Patroni's DCS.
var stores = []string{"etcd3", "etcd", "consul", "zookeeper", "exhibitor", "raft", "kubernetes"}

// readLive determines the cluster-wide configuration.
func (v *conversion) readLive() error {
	if v.Live != nil {
		live, err := read(*v.Live, v.say)
		if err != nil {
			return err
		}
		for _, key := range append([]string{"scope", "restapi"}, stores...) {
			if live.get(key) != nil {
				return fmt.Errorf("%s: this file has the DCS connection settings, not the cluster "+
					"configuration stored in the DCS; export that with `patronictl show-config > dcs.yml`", live.where(key))
			}
		}
		v.live = live
		return nil
	}
	v.live = v.local.get("bootstrap", "dcs")
	text := "A copy of the configuration in Patroni's DCS is missing. The cluster-wide settings " +
		"(parameters, failover, slots) are stored there. Run `patronictl show-config > dcs.yml`, and " +
		"repeat the import with --dcs dcs.yml."
	if v.live != nil {
		text = "The bootstrap.dcs section was used, but it applies only at bootstrap, and later changes " +
			"are in Patroni's DCS. Run `patronictl show-config > dcs.yml`, and repeat the import with --dcs dcs.yml."
	}
	v.say(Remark{First, "bootstrap.dcs", v.local.where("bootstrap", "dcs"), text})
	return nil
}

// path resolves a setting that names a file or directory on the host.
func (v *conversion) path(key string, said *value) string {
	path := said.str()
	if path == "" {
		return ""
	}
	if !filepath.IsAbs(path) {
		path = filepath.Join(v.Home, path)
		v.say(Remark{First, key, said.at, fmt.Sprintf("This path is relative to Patroni's working "+
			"directory, which is unknown, so %s was assumed. If that is wrong, correct it in the "+
			"generated files.", path)})
	}
	return filepath.Clean(path)
}
