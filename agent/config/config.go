// Package config reads the configuration of an agent, and of the reference
// api-server: a YAML file, the drop-ins beside it, and FERRYMAN_… variables of
// the environment, in this order. It is the only importer of viper, holds every
// default, and refuses what cannot be meant: all unknown keys and wrong types
// at once, and then all impossible values, each with its file, line and key.
package config

import (
	"cmp"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman"
	"ferryman/agent/hooks"
)

// The units of the package (packaging/systemd).
const (
	AgentUnit = "ferryman.service"
	GuardUnit = "ferryman-guard.service"
)

// Config is what an agent is told on its own host. What the cluster shall be
// is in the desired state, never here.
type Config struct {
	Node Node `yaml:"node"`
	// DataDir holds what the agent must not lose: its id, Raft's log, journals.
	DataDir string `yaml:"data_dir"`
	// ControlSocket is the unix socket on which the CLI reaches the agent.
	ControlSocket string `yaml:"control_socket"`
	// Join are agents, host:port, that a new node asks for the cluster.
	Join []string `yaml:"join"`
	// JoinTokenFile holds the token by which a node without a certificate joins.
	JoinTokenFile string  `yaml:"join_token_file"`
	TLS           TLS     `yaml:"tls"`
	Source        Source  `yaml:"source"`
	Cluster       Cluster `yaml:"cluster"`
	// LeaveOnTerminate makes SIGTERM a leave for good rather than a stop.
	LeaveOnTerminate bool `yaml:"leave_on_terminate"`
	// Maintenance is how long a stopped node may be away before it counts as dead.
	Maintenance ferryman.Duration `yaml:"maintenance"`
	// Database is the service of a node that runs one, and Services are those of a node that
	// runs several; only one of the two is set. All has them either way.
	Database Database   `yaml:"database,omitempty"`
	Services []Database `yaml:"services,omitempty"`
	// Hooks are programs that are told what happens to them.
	Hooks     []hooks.Hook `yaml:"hooks,omitempty"`
	Telemetry Telemetry    `yaml:"telemetry"`
	Log       Log          `yaml:"log"`
}

// Node is who this node is.
type Node struct {
	Name string `yaml:"name"`
	// Address is where other agents reach this one, host:port.
	Address string `yaml:"address"`
	// Listen is the address that the peer port is bound to.
	Listen string `yaml:"listen"`
	Zone   string `yaml:"zone"`
	// Witness makes a node without a database: it only votes.
	Witness bool `yaml:"witness"`
}

// TLS is where the node's certificate is.
type TLS struct {
	Dir string `yaml:"dir"`
}

// Source is where the desired state comes from: one of URL and File.
type Source struct {
	// URL is the api-server's base; the paths of the control API are beneath it.
	URL  string `yaml:"url"`
	File string `yaml:"file"`
	// TokenFile holds the bearer token for URL.
	TokenFile string `yaml:"token_file"`
	// CAFile holds the authorities that URL's certificate must lead to; empty
	// means those that the host trusts.
	CAFile string `yaml:"ca_file"`
	// TrustedKeys are files with the public keys that documents must be signed by,
	// and directories of them; without any, documents are not signed.
	TrustedKeys []string `yaml:"trusted_keys"`
	// Signatures is by how many of them.
	Signatures int `yaml:"signatures"`
	// PollInterval is how often it is asked where long polling is not offered.
	PollInterval ferryman.Duration `yaml:"poll_interval"`
}

// Cluster is how this node judges the others while it leads.
type Cluster struct {
	MaxVoters        int               `yaml:"max_voters"`
	DeadAfter        ferryman.Duration `yaml:"dead_after"`
	ProvisionTimeout ferryman.Duration `yaml:"provision_timeout"`
}

// Limits is the part of the settings that the plan heeds.
func (c Cluster) Limits() ferryman.Limits {
	return ferryman.Limits{MaxVoters: c.MaxVoters, DeadAfter: c.DeadAfter, ProvisionTimeout: c.ProvisionTimeout}
}

// The supervisors that can run a database.
const (
	SupervisorProcess = "process"
	SupervisorSystemd = "systemd"
)

// Database configures one database service. Fields tagged `engine:"extra"` reach the engine in
// dbhooks.Config.Extra.
type Database struct {
	Engine string `yaml:"engine"`
	// Tier is its kind, one of the engine's Traits.Tiers; empty with an engine that has one.
	Tier string `yaml:"tier,omitempty" engine:"extra"`
	// Slot names the service on this node.
	Slot string `yaml:"slot"`
	// Address is where clients and other instances reach it, host:port.
	Address string `yaml:"address"`
	// Listen is the address that it binds; empty means Address.
	Listen  string `yaml:"listen"`
	DataDir string `yaml:"data_dir"`
	// Home is where its versions are installed, one directory each.
	Home string `yaml:"home"`
	// Program runs where no release is managed: a path, or a name in PATH;
	// empty means the engine's own default.
	Program string `yaml:"program"`
	// ConfigFile is the database's own configuration on this host; empty means that
	// it has none.
	ConfigFile string `yaml:"config_file" engine:"extra"`
	// Username is who the agent and replicas log in as; empty means the default user.
	Username string `yaml:"username"`
	// PasswordFile holds the password; empty means that the database asks for none.
	PasswordFile string `yaml:"password_file"`
	// Connect is how the agent reaches its own database where that is not by
	// Address: host:port, or the path of a unix socket.
	Connect string `yaml:"connect" engine:"extra"`
	// TLSCAFile holds the authorities of the databases' certificates; empty means
	// that the agent speaks to them without TLS.
	TLSCAFile string `yaml:"tls_ca_file" engine:"extra"`
	// TLSCertFile and TLSKeyFile are what this node shows to them.
	TLSCertFile string `yaml:"tls_cert_file" engine:"extra"`
	TLSKeyFile  string `yaml:"tls_key_file" engine:"extra"`
	// TLSServerName is the name in their certificates; empty means the host of
	// each one's address.
	TLSServerName string `yaml:"tls_server_name" engine:"extra"`
	Supervisor    string `yaml:"supervisor"`
	// Unit is the systemd unit, with supervisor systemd.
	Unit string `yaml:"unit"`
	// Exec is the user's program, with engine exec.
	Exec string `yaml:"exec"`
	// HealthListen is where the guard answers load balancers over HTTP, host:port;
	// empty means that it does not.
	HealthListen string `yaml:"health_listen"`
	// SentinelListen is where clients ask for the primary as they would ask a Redis
	// Sentinel, host:port; empty means nowhere.
	SentinelListen string `yaml:"sentinel_listen"`
	// SentinelMaster is what they call it; empty means the cluster's name.
	SentinelMaster string `yaml:"sentinel_master"`
	// Locale and Encoding are those of a database that is made anew, with engine postgresql.
	Locale   string `yaml:"locale" engine:"extra"`
	Encoding string `yaml:"encoding" engine:"extra"`
	// DataChecksums is whether it has checksums, on or off; empty means on.
	DataChecksums string `yaml:"data_checksums,omitempty" engine:"extra"`
	// PGData is PostgreSQL's data directory; empty means that of ConfigFile, or data in DataDir.
	PGData string `yaml:"pgdata,omitempty" engine:"extra"`
	// TablespaceDirs are where tablespaces are, or will be, with commas between them.
	TablespaceDirs string `yaml:"tablespace_dirs,omitempty"`
	// CloneCommand restores a backup into $PGDATA, and is tried before a base backup.
	CloneCommand string `yaml:"clone_command,omitempty" engine:"extra"`
	// CloneFrom is whom a base backup is taken of, primary or replica; empty goes by its size.
	CloneFrom string `yaml:"clone_from,omitempty" engine:"extra"`
	// SyncReplicas is how many replicas must hold a write before it counts.
	SyncReplicas int `yaml:"sync_replicas" engine:"extra"`
}

// Tablespaces returns the directories in TablespaceDirs.
func (d Database) Tablespaces() []string {
	var all []string
	for dir := range strings.SplitSeq(d.TablespaceDirs, ",") {
		if dir = strings.TrimSpace(dir); dir != "" {
			all = append(all, dir)
		}
	}
	return all
}

// Telemetry configures the agent's monitoring endpoints.
type Telemetry struct {
	// Listen is where /livez, /readyz and /metrics are served over HTTP,
	// host:port; empty means nowhere.
	Listen string `yaml:"listen"`
}

// Log is what the agent writes to stderr.
type Log struct {
	Level  string `yaml:"level"`
	Format string `yaml:"format"`
}

// Default is the configuration of an agent that was told nothing. What follows
// from other settings (node.address, tls.dir, …) is empty here; Load fills it in.
func Default() Config {
	return Config{
		Node:          Node{Listen: ":7440"},
		DataDir:       "/var/lib/ferryman",
		ControlSocket: "/run/ferryman/agent.sock",
		Source:        Source{Signatures: 1, PollInterval: ferryman.Duration(30 * time.Second)},
		Cluster: Cluster{
			MaxVoters:        ferryman.DefaultMaxVoters,
			DeadAfter:        ferryman.DefaultDeadAfter,
			ProvisionTimeout: ferryman.DefaultProvisionTimeout,
		},
		Maintenance: ferryman.Duration(15 * time.Minute),
		Database:    Database{Slot: "db", Supervisor: SupervisorProcess, SyncReplicas: 1},
		Log:         Log{Level: "info", Format: "text"},
	}
}

// derive fills in what follows from other settings.
func (c *Config) derive() {
	if c.Node.Name == "" {
		c.Node.Name, _ = os.Hostname() // an empty name is refused by validate
	}
	if _, port, err := net.SplitHostPort(c.Node.Listen); err == nil && c.Node.Address == "" {
		c.Node.Address = net.JoinHostPort(c.Node.Name, port)
	}
	c.TLS.Dir = cmp.Or(c.TLS.Dir, filepath.Join(c.DataDir, "tls"))
	if c.Database.Engine != "" {
		c.Database.derive(c.DataDir)
	}
	for i := range c.Services {
		c.Services[i].derive(c.DataDir)
	}
	for i := range c.Hooks {
		c.Hooks[i].Timeout = cmp.Or(c.Hooks[i].Timeout, ferryman.Duration(hooks.DefaultTimeout))
	}
}

// derive has each service have a data directory of its own, and all of them the same releases.
func (d *Database) derive(dataDir string) {
	d.DataDir = cmp.Or(d.DataDir, filepath.Join(dataDir, d.Slot))
	d.Home = cmp.Or(d.Home, filepath.Join(dataDir, "releases"))
}

// Redacted is c without what must not be shown. Secrets live in files of their
// own; what is left is a password that somebody wrote into a URL.
func (c Config) Redacted() Config {
	c.Source.URL = redactURL(c.Source.URL)
	c.Hooks = slices.Clone(c.Hooks)
	for i, h := range c.Hooks {
		words := strings.Fields(h.Run)
		for j, w := range words {
			if strings.Contains(w, "://") {
				words[j] = redactURL(w)
			}
		}
		c.Hooks[i].Run = strings.Join(words, " ")
	}
	return c
}

func redactURL(s string) string {
	u, err := url.Parse(s)
	if err != nil {
		return "(not a URL)" // it may hold a password all the same
	}
	return u.Redacted()
}
