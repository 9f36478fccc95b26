// Package config reads the configuration of the agent and of the reference api-server from a YAML
// file, its drop-ins and FERRYMAN_ environment variables, in that order. It holds all defaults. It
// reports all unknown keys and wrong types at once, and then all invalid values, each with its
// file, line and key.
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

	"ferryman/agent/hooks"
	"ferryman/model"
)

// The systemd units that the package installs (packaging/systemd).
const (
	AgentUnit = "ferryman.service"
	GuardUnit = "ferryman-guard.service"
)

// Config is the configuration of one agent. Cluster-wide settings belong to the desired state.
type Config struct {
	// Instance is not a setting: it follows from the path of the configuration file.
	Instance Instance `yaml:"-"`

	Node Node `yaml:"node"`
	// DataDir holds the agent's durable state: its ID, the Raft log and its journals.
	DataDir string `yaml:"data_dir"`
	// ControlSocket is the unix socket on which the CLI reaches the agent.
	ControlSocket string `yaml:"control_socket"`
	// Join lists the host:port of agents through which a new node finds the cluster.
	Join []string `yaml:"join"`
	// JoinTokenFile holds the token with which a node without a certificate joins.
	JoinTokenFile string  `yaml:"join_token_file"`
	TLS           TLS     `yaml:"tls"`
	Source        Source  `yaml:"source"`
	Remote        Remote  `yaml:"remote,omitempty"`
	Cluster       Cluster `yaml:"cluster"`
	// LeaveOnTerminate makes SIGTERM remove the node from the cluster permanently.
	LeaveOnTerminate bool `yaml:"leave_on_terminate"`
	// Maintenance is how long a stopped node may be away before it counts as dead.
	Maintenance model.Duration `yaml:"maintenance"`
	// Database configures a node's only service, and Services configures several. Only one of them
	// is set. All returns the services in either case.
	Database Database   `yaml:"database,omitempty"`
	Services []Database `yaml:"services,omitempty"`
	// Hooks are programs that run when a service starts, stops or changes its role.
	Hooks     []hooks.Hook `yaml:"hooks,omitempty"`
	DNS       DNS          `yaml:"dns"`
	Backups   Backups      `yaml:"backups"`
	Telemetry Telemetry    `yaml:"telemetry"`
	Log       Log          `yaml:"log"`
}

// Node identifies this node.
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

// TLS locates the node's certificate.
type TLS struct {
	Dir string `yaml:"dir"`
}

// Source is where the desired state comes from. Either URL or File is set.
type Source struct {
	// URL is the api-server's base; the paths of the control API are beneath it.
	URL  string `yaml:"url"`
	File string `yaml:"file"`
	// TokenFile holds the bearer token for URL.
	TokenFile string `yaml:"token_file"`
	// CAFile holds the CAs that may sign the api-server's certificate. If it is empty, the host's
	// CAs are used.
	CAFile string `yaml:"ca_file"`
	// TrustedKeys lists files or directories with the public keys that may sign the desired state.
	// If it is empty, signatures are not required.
	TrustedKeys []string `yaml:"trusted_keys"`
	// Signatures is the number of trusted keys that must have signed.
	Signatures int `yaml:"signatures"`
	// IssueJoinTokens lets the api-server obtain join tokens for new hosts, and with them the
	// database's secrets.
	IssueJoinTokens bool `yaml:"issue_join_tokens"`
	// PollInterval applies to an api-server that does not support long polling.
	PollInterval model.Duration `yaml:"poll_interval"`
}

// IsForgeable reports whether anyone on the way to the api-server could supply a desired state.
func (s Source) IsForgeable() bool {
	u, err := url.Parse(s.URL)
	return err == nil && u.Scheme == "http" && len(s.TrustedKeys) == 0
}

// Remote allows commands through the api-server.
type Remote struct {
	// OperatorKeys are the public keys that may sign commands, each a model.OperatorKey. Without
	// any, the agent fetches no commands.
	OperatorKeys []string `yaml:"operator_keys"`
}

// Backups holds what the backups block of the desired state needs from this host.
type Backups struct {
	// SecretsDir holds the repository's encryption key and S3 keys.
	SecretsDir string `yaml:"secrets_dir"`
	// Directories are the directory repositories that the systemd units may write to.
	Directories []string `yaml:"directories"`
}

// DNS says how this node, while it is the leader, updates the names in the desired state. At most
// one of Server and Hook is set.
type DNS struct {
	// Server is the host:port of a name server that accepts dynamic updates (RFC 2136) of Zone,
	// signed with the TSIG key in KeyFile.
	Server  string `yaml:"server"`
	Zone    string `yaml:"zone"`
	KeyFile string `yaml:"key_file"`
	// Hook is the path and leading arguments of a program that updates the names. KeyFile then has
	// its provider's token, if it needs one.
	Hook string `yaml:"hook"`
	// Timeout limits one update.
	Timeout model.Duration `yaml:"timeout"`
}

// Cluster holds the limits that this node applies while it is the leader.
type Cluster struct {
	MaxVoters        int            `yaml:"max_voters"`
	DeadAfter        model.Duration `yaml:"dead_after"`
	ProvisionTimeout model.Duration `yaml:"provision_timeout"`
	ReassignAfter    model.Duration `yaml:"reassign_after"`
}

// Limits returns the settings that the planner uses.
func (c Cluster) Limits() model.Limits {
	return model.Limits{
		MaxVoters: c.MaxVoters, DeadAfter: c.DeadAfter, ProvisionTimeout: c.ProvisionTimeout, ReassignAfter: c.ReassignAfter,
	}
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
	// Tier is one of the engine's Traits.Tiers, or empty if the engine has only one.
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
	// Program is the server to run if no release is managed: a path, or a name in PATH. If it is
	// empty, the engine's default is used.
	Program string `yaml:"program"`
	// ConfigFile is the database's own configuration on this host; empty means that
	// it has none.
	ConfigFile string `yaml:"config_file" engine:"extra"`
	// Username is the user that the agent and replicas log in as. Empty means the default user.
	Username string `yaml:"username"`
	// PasswordFile holds the password; empty means that the database asks for none.
	PasswordFile string `yaml:"password_file"`
	// Connect is the host:port or Unix socket through which the agent reaches its own database, if
	// that is not Address.
	Connect string `yaml:"connect" engine:"extra"`
	// TLSCAFile holds the CAs of the databases' certificates. If it is empty, TLS is not required.
	TLSCAFile string `yaml:"tls_ca_file" engine:"extra"`
	// TLSCertFile and TLSKeyFile are this node's client certificate and key.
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
	// HealthListen is the host:port on which the guard serves HTTP health checks for load
	// balancers. Empty disables them.
	HealthListen string `yaml:"health_listen"`
	// SentinelListen is the host:port of the Sentinel-compatible endpoint. Empty disables it.
	SentinelListen string `yaml:"sentinel_listen"`
	// SentinelMaster is the master name that Sentinel clients use. Empty means the cluster name.
	SentinelMaster string `yaml:"sentinel_master"`
	// Locale and Encoding are passed to initdb, with engine postgresql.
	Locale   string `yaml:"locale" engine:"extra"`
	Encoding string `yaml:"encoding" engine:"extra"`
	// DataChecksums is on or off. Empty means on.
	DataChecksums string `yaml:"data_checksums,omitempty" engine:"extra"`
	// PGData is PostgreSQL's data directory; empty means that of ConfigFile, or data in DataDir.
	PGData string `yaml:"pgdata,omitempty" engine:"extra"`
	// TablespaceDirs is a comma-separated list of current and future tablespace directories.
	TablespaceDirs string `yaml:"tablespace_dirs,omitempty"`
	// CloneCommand restores a backup into $PGDATA, and is tried before a base backup.
	CloneCommand string `yaml:"clone_command,omitempty" engine:"extra"`
	// CloneFrom selects the source of a base backup: primary or replica. If it is empty, the size
	// of the database decides.
	CloneFrom string `yaml:"clone_from,omitempty" engine:"extra"`
	// CloneMaxRate limits the bytes per second of a base backup of the primary.
	CloneMaxRate string `yaml:"clone_max_rate,omitempty" engine:"extra"`
	// VerifyDir is where backups are verified if they do not fit beside the data.
	VerifyDir string `yaml:"verify_dir,omitempty" engine:"extra"`
	// SyncReplicas is the number of replicas that must have a write before it is acknowledged.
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

// Log configures the log on standard error.
type Log struct {
	Level  string `yaml:"level"`
	Format string `yaml:"format"`
}

// Default returns the default configuration. Derived settings, such as node.address and tls.dir,
// are empty here and are filled in by Load.
func Default() Config {
	return Config{
		Node:          Node{Listen: ":7440"},
		DataDir:       "/var/lib/ferryman",
		ControlSocket: "/run/ferryman/agent.sock",
		Source:        Source{Signatures: 1, PollInterval: model.Duration(30 * time.Second)},
		Cluster: Cluster{
			MaxVoters:        model.DefaultMaxVoters,
			DeadAfter:        model.DefaultDeadAfter,
			ProvisionTimeout: model.DefaultProvisionTimeout,
			ReassignAfter:    model.DefaultReassignAfter,
		},
		Maintenance: model.Duration(15 * time.Minute),
		Database:    Database{Slot: "db", Supervisor: SupervisorProcess, SyncReplicas: 1},
		DNS:         DNS{Timeout: model.Duration(10 * time.Second)},
		Backups:     Backups{SecretsDir: "/etc/ferryman/backup"},
		Log:         Log{Level: "info", Format: "text"},
	}
}

// derive fills in the defaults that depend on other settings.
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
		c.Hooks[i].Timeout = cmp.Or(c.Hooks[i].Timeout, model.Duration(hooks.DefaultTimeout))
	}
}

// derive gives each service its own data directory and all services one release directory.
func (d *Database) derive(dataDir string) {
	d.DataDir = cmp.Or(d.DataDir, filepath.Join(dataDir, d.Slot))
	d.Home = cmp.Or(d.Home, filepath.Join(dataDir, "releases"))
}

// Redacted returns c without the passwords in URLs. Other secrets are kept in separate files.
func (c Config) Redacted() Config {
	c.Source.URL = redactURL(c.Source.URL)
	c.Hooks = slices.Clone(c.Hooks)
	for i, h := range c.Hooks {
		c.Hooks[i].Run = redactCommand(h.Run)
	}
	c.DNS.Hook = redactCommand(c.DNS.Hook)
	return c
}

func redactCommand(command string) string {
	words := strings.Fields(command)
	for i, w := range words {
		if strings.Contains(w, "://") {
			words[i] = redactURL(w)
		}
	}
	return strings.Join(words, " ")
}

func redactURL(s string) string {
	u, err := url.Parse(s)
	if err != nil {
		return "(not a URL)" // it may still contain a password
	}
	return u.Redacted()
}
