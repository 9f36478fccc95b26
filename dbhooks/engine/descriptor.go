// Package engine defines the descriptor through which a built-in database engine plugs into
// configuration, host setup and the agent. Package builtin lists the descriptors, and package
// dbhooks defines the operations of a running engine.
package engine

import (
	"context"
	"errors"
	"log/slog"
	"regexp"
	"slices"

	"ferryman/dbhooks"
	"ferryman/model"
)

// Descriptor holds everything that code outside an engine's folder needs to know about the engine.
// Only Name, Title and New are required. Each function receives one service, so an engine with
// several roles can distinguish them by the "tier" key.
type Descriptor struct {
	// Name is the value of database.engine.
	Name string
	// Title is the name used in messages.
	Title string
	// Aliases are names that users may try instead. Configuration errors suggest Name for them.
	Aliases []string
	// New returns the engine of one service and applies the engine's defaults. program is the
	// value of database.exec.
	New func(ctx context.Context, cfg dbhooks.Config, program string) (dbhooks.Engine, error)

	// SinglePrimary is set if every service can become the cluster's one primary, which limits a
	// node to one service.
	SinglePrimary bool
	// External is set if a user's program implements the engine. The agent then does not write to
	// its data directory, assume which ports it binds, or run it while preparing an image.
	External bool
	// ApplyDelay is set if replicas support nodeSettings.applyDelay. The replicated state machine
	// reads it, so changing it for a released engine requires a new state format.
	ApplyDelay bool
	// ArchivesLog is set if the engine needs model.ParameterArchive while backups are
	// configured. The replicated state machine reads it, as it does ApplyDelay.
	ArchivesLog bool
	// BackupsNeedProof sets model.BackupState.NeedsProof before model.FormatRonDB. The replicated
	// state machine reads it, as it does ApplyDelay.
	BackupsNeedProof bool
	// BackupRole is the only role whose hosts use the backup repository, if the engine has roles.
	BackupRole string
	// StandbyCluster is set if the engine can follow a dbhooks.StandbySource.
	StandbyCluster bool
	// AccessRules is set if the engine uses model.ParameterAccess.
	AccessRules bool
	// LogicalSlots is set if the engine uses dbhooks.ClusterInfo.ProtectSlots.
	LogicalSlots bool
	// Pooler is set if PgBouncer can pool the engine's connections. DefaultRole is then the
	// default of database.username.
	Pooler      bool
	DefaultRole string
	// ManagedTLS is set if the engine uses dbhooks.ClusterInfo.TLS.
	ManagedTLS bool
	// TLSOnly is set if a server with ManagedTLS refuses plaintext. Its ClusterInfo.TLS is then
	// empty instead of nil until the CA exists. The replicated state machine reads it, as it does
	// ApplyDelay.
	TLSOnly bool
	// SecuresNodes reports whether a new database gets model.Topology.TLS. The replicated state
	// machine reads it, as it does ApplyDelay.
	SecuresNodes func(db model.Database, format uint32) bool
	// ClusterEndpoints is set if the health endpoints also describe the whole cluster.
	ClusterEndpoints bool

	// Roles equals Traits.Roles. The desired state of an engine with roles must count each of them.
	Roles []model.RoleTraits
	// CheckParameter rejects a parameter that no release accepts, such as one that Ferryman sets
	// itself. role is empty for database.parameters. It must not access the host.
	CheckParameter func(role, name, value string) error
	// CheckRole rejects a role whose count and parameters conflict. It must not access the host.
	CheckRole func(role string, spec model.RoleSpec) error
	// CheckRoles rejects roles that cannot work in the cluster s, or are unsafe without consent.
	// The state is empty for a new cluster. It must not access the host.
	CheckRoles func(s model.State, next model.Database) []error
	// CheckSynchronous rejects a parameter that conflicts with synchronous replication. It is nil
	// if the engine cannot apply database.durability.
	CheckSynchronous func(name, value string) error
	// ParameterWarnings describes the disruption that a change of database.parameters may cause
	// beyond a rolling restart. It must not access the host.
	ParameterWarnings func(from, to map[string]string) []string

	// Keys lists the engine-specific configuration keys that the engine accepts. A key listed by
	// any engine is rejected for all engines that do not list it.
	Keys []string
	// UnicodeUsernames allows spaces and non-ASCII characters in database.username.
	UnicodeUsernames bool
	// Validate reports invalid settings. It must not access the host.
	Validate func(Service, Checker)
	// Warnings describes settings that are valid but probably unintended. Each text starts with
	// the key that it concerns.
	Warnings func(Service) []string

	// Installed finds the services that the host's packages provide. root is the host's root
	// directory, or "" for this host.
	Installed func(root string) []Installation
	// Packages returns the distribution's usual package of the server, and the tools that a
	// production host also needs. It is nil if the agent installs the server from a tarball.
	Packages func(rpm bool) (server string, tools []string)
	// ServerPackage matches the plausible names of the server's package. It is set with Packages.
	ServerPackage *regexp.Regexp
	// ExtensionPackages are shell patterns for the usual packages of extensions, and the pooler's.
	ExtensionPackages []string
	// MoveAside renames the files of the stopped database in dir to a directory on each of its
	// volumes, and returns those directories. Their names end in suffix. See Content.OnVolumes.
	MoveAside func(dir, suffix string) ([]string, error)
	// SizeFor returns the parameters for a new cluster whose hosts each give the database this much
	// memory and disk space.
	SizeFor func(memory, disk model.Bytes, nodes int) map[string]string
	// FixedMemory returns how much memory a server with these parameters allocates, or 0.
	FixedMemory func(parameters map[string]string) model.Bytes
	// FixedDisk returns how much disk space such a server may use beside its data, or 0.
	FixedDisk func(parameters map[string]string) model.Bytes

	// SignalMainProcess is set if only the main process may receive the stop signal, and SIGHUP
	// reloads its configuration.
	SignalMainProcess bool
	// Directories returns the data directories that the configuration names besides data_dir.
	Directories func(Service) []string
	// Layout locates the files of a service that runs in a systemd unit.
	Layout func(Service, Unit) (Layout, error)
	// AvoidsPackage reports whether the service certainly does not run from the named OS package.
	AvoidsPackage func(s Service, name string) bool
	// Misplaced returns a warning if a major upgrade has left the service in need of a Relocation.
	Misplaced func(Service) string
	// Relocation plans a relocation, or returns nil if none is needed. root is the host's root
	// directory, or "" for this host. Any path that occurs in fixed must remain valid.
	Relocation func(s Service, root, fixed string) (*Relocation, error)
	// PrepareProcess runs in the database's unit just before the server is executed. It can only
	// log failures, because they must not keep the database down.
	PrepareProcess func(Service, *slog.Logger)
	// LogFiles returns the server's own log files, besides its output. They need not exist.
	LogFiles func(Service) []string
	// RecordRole runs in the database's unit before a stop during a pause, when no agent may be
	// watching. It stores the server's role for the next start and leaves the server alone.
	RecordRole func(context.Context, dbhooks.Engine) error
	// Uninstall removes whatever prevents the server from starting without Ferryman.
	Uninstall func(context.Context, Service) error
	// UninstallHint tells the operator what to do if Uninstall could not run.
	UninstallHint string

	// OverriddenSettings describes the lines of the server's own configuration file that Ferryman
	// will override. An error means that the server would not start. root is the host's root
	// directory, or "" for this host.
	OverriddenSettings func(s Service, root string) ([]string, error)
	// IgnoredConfig returns a warning if command, the unit's original ExecStart, uses a
	// configuration file that the server will no longer read. Otherwise it returns "".
	IgnoredConfig func(s Service, root, command string) string
	// ConnectHint tells the operator what to do if the unit is active but nothing is listening.
	ConnectHint string
}

// ErrSpare is returned by an engine's Command for a service that the cluster does not want to run.
var ErrSpare = errors.New("the cluster does not use this service")

// Shutdowner is implemented by engines whose server needs more than a signal when its unit is
// stopped. Unlike dbhooks.Stopper it cannot refuse, because systemd goes on regardless.
type Shutdowner interface {
	Shutdown(context.Context) error
}

// Accepts reports whether key is one of the engine's specific configuration keys.
func (d Descriptor) Accepts(key string) bool { return slices.Contains(d.Keys, key) }

// UsesRepository reports whether a service of the tier needs the secrets of the backups.
func (d Descriptor) UsesRepository(tier string) bool { return tier == d.BackupRole }

// Checker collects configuration errors. Keys are relative to the service's section.
type Checker interface {
	Errorf(key, format string, args ...any)
	// Absolute requires path to be absolute or empty.
	Absolute(key, path string)
	// OneOf requires value to be one of allowed, or empty.
	OneOf(key, value string, allowed ...string)
}

// Unit is a database's systemd unit as it was before setup.
type Unit struct {
	// Root is the host's root directory, or "" for this host.
	Root string
	// Getenv returns a variable of the unit's environment.
	Getenv func(name string) (string, error)
}

// Layout describes where a service keeps its files. Paths do not include Unit.Root.
type Layout struct {
	// Volumes must be mounted and writable before the server starts. The first one is the main
	// data directory.
	Volumes []string
	// NestedMounts are directories inside Volumes that may be mount points of their own.
	NestedMounts []string
	// RequiredMounts are those of them without which the server must not start.
	RequiredMounts []string
	// Ballast names a file, in the main data directory or a nested mount, that clones and backups
	// skip. The agent withholds disk space in it, or else in data_dir.
	Ballast string
	// ConfigDirs hold configuration files that the agent rewrites.
	ConfigDirs []string
	// BackupToolDirs is set if the agent runs backup tools, and lists their working directories.
	// The agent then also gets the server's groups and may change the group of files.
	BackupToolDirs []string
	// Environment holds NAME=value pairs for the database's unit.
	Environment []string
	// Discovered is set if only the unit names the data directory. Setup records it in the
	// agent's configuration.
	Discovered *DiscoveredDir
}

// DiscoveredDir is a data directory found in a unit's environment.
type DiscoveredDir struct {
	Path     string
	Variable string // in the unit's environment
	Key      string // in the agent's configuration
}
