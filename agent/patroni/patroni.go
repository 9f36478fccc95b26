// Package patroni turns the configuration of a node under Patroni into what Ferryman needs in its
// place: the agent's configuration, the settings of this host's PostgreSQL, and the desired state
// of the cluster. What has no counterpart is told, with what becomes of it. It reads and writes no
// files.
package patroni

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
)

// Weight is how much a remark matters.
type Weight int

// The weights, the heaviest first.
const (
	First    Weight = iota // has to be decided or done before Ferryman takes over
	Differs                // goes on in another way
	Needless               // has nothing to do any more
)

// Remark is what becomes of a key.
type Remark struct {
	Weight Weight
	Key    string // as Patroni calls it
	At     string // where it was set: "patroni.yml:12"; empty where it was not
	Text   string
}

// Config is that of a node under Patroni.
type Config struct {
	local   *value // of its files and the environment
	remarks []Remark
}

// Read reads the files of a node, of which later ones count for more, and the variables of its
// environment, which count for most; env may be nil.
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
			hint = "; it looks like what `patronictl show-config` prints, which is for --dcs"
		}
		return nil, fmt.Errorf("%s: is not the configuration of a Patroni node: postgresql.data_dir, listen and connect_address are not there%s", names(files), hint)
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

// DataDir is the data directory of PostgreSQL; empty where the configuration does not say the whole
// path.
func (c *Config) DataDir() string {
	if dir := c.local.str("postgresql", "data_dir"); filepath.IsAbs(dir) {
		return dir
	}
	return ""
}

// Target is what the configuration itself does not say.
type Target struct {
	// Dir is where the written files will be, as an absolute path: they name each other.
	Dir string
	// Live is the part of the configuration that is in Patroni's store; nil where it is not known.
	Live *File
	// Nodes is how many nodes the cluster has; 0 where nobody said it.
	Nodes int
	// Home is the directory in which relative paths begin.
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

// Written is a file to be written.
type Written struct {
	Name   string
	Text   []byte
	Secret bool // nobody but its user may read it, and it is never shown
}

// conversion is one under way.
type conversion struct {
	*Config
	Target
	pg     *value // postgresql, of this node
	live   *value // what is in the store
	data   string // the data directory
	own    []setting
	shared map[string]string // parameters of all nodes
	sync   int
	// rulesOfAll are the lines of pg_hba.conf.
	rulesOfAll  []string
	members     map[string]*value // tags by node name; nil without Target.Members
	createsRole bool
}

// Convert returns the files that take the place of the configuration, and what becomes of the keys
// that are in none of them, the most important first.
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
	files := []Written{{Name: AgentFile, Text: agent}, {Name: DesiredFile, Text: desired}, {Name: SettingsFile, Text: v.settingsFile()}}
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

// stores are the sections that say where Patroni's store is.
var stores = []string{"etcd3", "etcd", "consul", "zookeeper", "exhibitor", "raft", "kubernetes"}

// readLive finds what holds for all nodes.
func (v *conversion) readLive() error {
	if v.Live != nil {
		live, err := read(*v.Live, v.say)
		if err != nil {
			return err
		}
		for _, key := range append([]string{"scope", "restapi"}, stores...) {
			if live.get(key) != nil {
				return fmt.Errorf("%s: says where Patroni's store is, and not what is in it: `patronictl show-config > dcs.yml` writes that", live.where(key))
			}
		}
		v.live = live
		return nil
	}
	v.live = v.local.get("bootstrap", "dcs")
	text := "What holds for all nodes (parameters, failover, slots) is in Patroni's store, and was not given. Run `patronictl show-config > dcs.yml`, and this again with --dcs dcs.yml."
	if v.live != nil {
		text = "holds only until a cluster is made; what was changed since is in Patroni's store. It was taken all the same, as nothing else was given. Run `patronictl show-config > dcs.yml`, and this again with --dcs dcs.yml."
	}
	v.say(Remark{First, "bootstrap.dcs", v.local.where("bootstrap", "dcs"), text})
	return nil
}

// path is that of a file or directory of the host.
func (v *conversion) path(key string, said *value) string {
	path := said.str()
	if path == "" {
		return ""
	}
	if !filepath.IsAbs(path) {
		path = filepath.Join(v.Home, path)
		v.say(Remark{First, key, said.at, fmt.Sprintf("begins where Patroni was started, which is not known here. %s was taken: correct it in the written files if that is wrong.", path)})
	}
	return filepath.Clean(path)
}
