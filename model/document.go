package model

import (
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"
)

// Document is the desired state, which the user edits. Zero values mean unset; WithDefaults fills
// them in.
type Document struct {
	// Cluster is the name of the cluster that this desired state is for; empty means any.
	Cluster string `json:"cluster,omitempty"`
	// Generation must increase with every change. If it is zero, the cluster numbers the changes
	// itself.
	Generation uint64 `json:"generation,omitempty"`
	// Expires is checked only when the desired state is accepted.
	Expires time.Time `json:"expires,omitzero"`
	// Nodes is the number of database nodes, not counting witnesses.
	Nodes int `json:"nodes"`
	// ConfirmShrink guards against typos: it must equal Nodes if Nodes drops by more than half.
	ConfirmShrink int                `json:"confirmShrink,omitempty"`
	Database      Database           `json:"database,omitzero"`
	Agent         AgentSpec          `json:"agent,omitzero"`
	Releases      map[string]Release `json:"releases,omitempty"`
	Rollout       Policy             `json:"rollout,omitzero"`
	// NodeSettings holds the settings of individual nodes, by node name.
	NodeSettings map[string]NodeSettings `json:"nodeSettings,omitempty"`
	// Backups is nil if Ferryman takes no backups.
	Backups *BackupPolicy `json:"backups,omitempty"`
	// DNS has the names under which clients find the cluster.
	DNS DNSPolicy `json:"dns,omitzero"`
	// Standby makes the cluster a read-only copy of another one.
	Standby *StandbyPolicy `json:"standby,omitempty"`
	// Paused stops the rollout after the current node. Repairs continue.
	Paused bool `json:"paused,omitempty"`
	// Hosts controls updates and reboots of the operating systems.
	Hosts HostPolicy `json:"hosts,omitzero"`
	// Provisioning describes new hosts. It requires FormatProvisioning.
	Provisioning Provisioning `json:"provisioning,omitzero"`
	// Stopped stops all databases and keeps them stopped. It requires FormatHosts.
	Stopped bool `json:"stopped,omitempty"`
	// Off lists the protections that the text turns off explicitly, such as "backups". It is
	// neither stored nor part of the digest.
	Off []string `json:"-"`
}

// Database is the desired state of the managed database.
type Database struct {
	Engine            string            `json:"engine,omitempty"`
	Version           string            `json:"version,omitempty"`
	RestartGeneration uint64            `json:"restartGeneration,omitempty"`
	Parameters        map[string]string `json:"parameters,omitempty"`
	// Packages names further OS packages for the database hosts. It requires FormatPackages.
	Packages []string `json:"packages,omitempty"`
	// Access lists the access rules in the database's own syntax, such as pg_hba.conf lines. If it
	// is empty, each host's own file applies.
	Access   []string       `json:"access,omitempty"`
	Failover FailoverPolicy `json:"failover,omitzero"`
	// Durability is empty if the database's own parameters control synchronous replication.
	Durability Durability `json:"durability,omitempty"`
	// SyncReplicas is the number of replicas that must confirm a write.
	SyncReplicas int `json:"syncReplicas,omitempty"`
	// SyncAcrossZones counts only the replicas outside the primary's zone. It requires
	// FormatOperations.
	SyncAcrossZones bool `json:"syncAcrossZones,omitempty"`
	// ProtectLogicalSlots keeps a copy of each logical replication slot on the replicas. True
	// requires FormatSlots, and false is kept from FormatSafeDefaults on; see ProtectsLogicalSlots.
	ProtectLogicalSlots *bool `json:"protectLogicalSlots,omitempty"`
	// Roles describes the services of each kind, for engines that have several.
	Roles map[string]RoleSpec `json:"roles,omitempty"`
	// TLS controls the servers' certificates.
	TLS TLSPolicy `json:"tls,omitzero"`
	// Pooler requires FormatSafeDefaults.
	Pooler PoolerPolicy `json:"pooler,omitzero"`
}

// isMinimal reports whether db says nothing, except perhaps that it declines TLS.
func (db Database) isMinimal() bool {
	db.TLS.Declined = false
	return reflect.ValueOf(db).IsZero()
}

// RoleSpec is the desired state of the services of one kind. All fields but Count require
// FormatControls.
type RoleSpec struct {
	Count int `json:"count"`
	// Replicas is the number of copies in each group, for the role that holds the data.
	Replicas int `json:"replicas,omitempty"`
	// Version overrides Database.Version. It may be HostVersion.
	Version string `json:"version,omitempty"`
	// Parameters is a pointer so that RoleSpec stays comparable.
	Parameters *map[string]string `json:"parameters,omitempty"`
	// AllowColocation lets an arbitrating role run on a host whose loss would stop the database.
	AllowColocation bool `json:"allowColocation,omitempty"`
}

// FailoverPolicy controls what happens when the primary fails.
type FailoverPolicy struct {
	Mode        FailoverMode `json:"mode,omitempty"`
	LeaseTTL    Duration     `json:"leaseTTL,omitempty"`
	MaxLagBytes Bytes        `json:"maxLagBytes,omitempty"`
	// ZeroLag marks a MaxLagBytes of zero as explicit: no lag is allowed, and no default applies.
	ZeroLag bool `json:"-"`
	// Failback switches over to a node with a higher FailoverPriority than the primary, within
	// Policy.Windows. It requires FormatOperations.
	Failback bool `json:"failback,omitempty"`
}

// FailoverMode says whether a failed primary is replaced without an operator.
type FailoverMode string

// The failover modes. In manual mode the primary changes only at an operator's request or through a
// rollout's switchover.
const (
	FailoverManual    FailoverMode = "manual"
	FailoverAutomatic FailoverMode = "automatic"
	// FailoverWhenPossible follows the cluster's size; see State.FailoverMode.
	FailoverWhenPossible FailoverMode = "whenPossible"
)

// FormatWhenPossible is the first state format that has FailoverWhenPossible.
const FormatWhenPossible = 8

// AgentSpec is the desired state of the agents.
type AgentSpec struct {
	Version           string `json:"version,omitempty"`
	RestartGeneration uint64 `json:"restartGeneration,omitempty"`
}

// Release describes how to install one version. Exactly one field is set.
type Release struct {
	Archive *Archive `json:"archive,omitempty"`
	Package *Package `json:"package,omitempty"`
}

// Archive is a release tarball (tar.gz, tar.xz or tar.zst), pinned by digest and size.
type Archive struct {
	URL    string `json:"url"`
	SHA256 string `json:"sha256"`
	Size   int64  `json:"size"`
}

// Package is an exact version in the host's package manager.
type Package struct {
	Name    string `json:"name"`
	Version string `json:"version"`
}

// Valid names and versions for apt and dnf. They exclude anything that could be read as an option,
// a path, a pattern or another package.
var (
	packageName    = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9+._-]{1,99}$`)
	packageVersion = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9.+~^:_-]{0,99}$`)
)

// Check returns an error if the package's name or version is invalid.
func (p Package) Check() error {
	switch {
	case !packageName.MatchString(p.Name):
		return fmt.Errorf("%w: %.100q is not a valid package name: use 2 to 100 letters, digits and +._-, "+
			"starting with a letter or digit", ErrInvalid, p.Name)
	case !packageVersion.MatchString(p.Version):
		return fmt.Errorf("%w: %.100q is not a valid package version: use up to 100 letters, digits and .+~^:_-, "+
			"starting with a letter or digit", ErrInvalid, p.Version)
	}
	return nil
}

// Digest identifies a release by its content, so that quarantine does not depend on its name.
func (r Release) Digest() string {
	switch {
	case r.Archive != nil:
		return "sha256:" + r.Archive.SHA256
	case r.Package != nil:
		return "package:" + r.Package.Name + "=" + r.Package.Version
	}
	return ""
}

// Binding joins a release's key and digest. Each node records the bindings in the desired states
// that it has verified, and names a release by its binding in requests to the installer.
func Binding(key string, r Release) string { return key + " " + r.Digest() }

// ReleaseKey is the key of a release in Document.Releases.
func ReleaseKey(engine, version string) string { return engine + "/" + version }

// AgentEngine is the engine name under which releases of the agent are listed.
const AgentEngine = "ferryman"

// Policy controls how rollouts proceed.
type Policy struct {
	MaxUnavailable int `json:"maxUnavailable,omitempty"`
	// Canary is the number of nodes that are updated before the bake time.
	Canary *int     `json:"canary,omitempty"`
	Bake   Duration `json:"bake,omitempty"`
	// ZeroBake marks a Bake of zero as explicit: there is no bake time, and no default applies.
	ZeroBake bool `json:"-"`
	// MinHealthy is how long an updated node must be healthy before the rollout continues.
	MinHealthy       Duration `json:"minHealthy,omitempty"`
	StepDeadline     Duration `json:"stepDeadline,omitempty"`
	ProgressDeadline Duration `json:"progressDeadline,omitempty"`
	// SwitchoverTimeout limits the total duration of a switchover.
	SwitchoverTimeout Duration `json:"switchoverTimeout,omitempty"`
	// WriteBudget is how long writes may be blocked before an uncommitted switchover is aborted.
	// A PostgreSQL primary's shutdown cannot be called off, and may take up to SwitchoverTimeout.
	WriteBudget     Duration        `json:"writeBudget,omitempty"`
	OnFailure       OnFailure       `json:"onFailure,omitempty"`
	Finalize        Finalize        `json:"finalize,omitempty"`
	KeepVersions    int             `json:"keepVersions,omitempty"`
	DemoteOnRestart DemoteOnRestart `json:"demoteOnRestart,omitempty"`
	// PrimaryUpdate requires FormatOperations; empty means PrimaryUpdateAuto.
	PrimaryUpdate PrimaryUpdate `json:"primaryUpdate,omitempty"`
	// MajorUpgrade requires FormatOperations.
	MajorUpgrade MajorPolicy `json:"majorUpgrade,omitzero"`
	// Windows are the periods in which node updates may start; none means at any time.
	Windows []Window `json:"windows,omitempty"`
}

// OnFailure selects what a failed rollout does.
type OnFailure string

// A failed rollout rolls back to the last complete version, or halts.
const (
	FailureRevert OnFailure = "revert"
	FailureHalt   OnFailure = "halt"
)

// Finalize selects how a rollout completes once all nodes are updated.
type Finalize string

// A rollout completes automatically, or on `ferryman rollout continue`.
const (
	FinalizeAutomatic Finalize = "automatic"
	FinalizeManual    Finalize = "manual"
)

// PrimaryUpdate selects how a rollout restarts the primary.
type PrimaryUpdate string

// By default the primary is restarted in place if a switchover would lose Instance.Unreplicated.
const (
	PrimaryUpdateAuto       PrimaryUpdate = "auto"
	PrimaryUpdateSwitchover PrimaryUpdate = "switchover"
)

// DemoteOnRestart selects when a Raft voter gives up its vote while its agent restarts.
type DemoteOnRestart string

// By default a voter is demoted only if three voters remain, or if a caught-up non-voter can
// replace it.
const (
	DemoteSafe   DemoteOnRestart = "safe"
	DemoteAlways DemoteOnRestart = "always"
)

// The defaults of a Policy.
const (
	DefaultMaxUnavailable    = 1
	DefaultCanary            = 1
	DefaultBake              = Duration(60 * time.Second)
	DefaultMinHealthy        = Duration(10 * time.Second)
	DefaultStepDeadline      = Duration(10 * time.Minute)
	DefaultProgressDeadline  = Duration(20 * time.Minute)
	DefaultSwitchoverTimeout = Duration(60 * time.Second)
	DefaultWriteBudget       = Duration(5 * time.Second)
	DefaultKeepVersions      = 2
	DefaultLeaseTTL          = Duration(5 * time.Second)
	DefaultMaxLagBytes       = Bytes(1 << 20)
)

// WithDefaults returns d with defaults in place of unset values.
func (d Document) WithDefaults() Document {
	p := &d.Rollout
	or(&p.MaxUnavailable, DefaultMaxUnavailable)
	or(&p.StepDeadline, DefaultStepDeadline)
	or(&p.ProgressDeadline, DefaultProgressDeadline)
	or(&p.SwitchoverTimeout, DefaultSwitchoverTimeout)
	or(&p.WriteBudget, DefaultWriteBudget)
	or(&p.OnFailure, FailureRevert)
	or(&p.Finalize, FinalizeAutomatic)
	or(&p.KeepVersions, DefaultKeepVersions)
	or(&p.DemoteOnRestart, DemoteSafe)
	if p.Canary == nil {
		n := DefaultCanary
		p.Canary = &n
	}
	if !p.ZeroBake {
		or(&p.Bake, DefaultBake)
	}
	or(&p.MinHealthy, DefaultMinHealthy)
	f := &d.Database.Failover
	or(&f.Mode, FailoverManual)
	or(&f.LeaseTTL, DefaultLeaseTTL)
	if !f.ZeroLag {
		or(&f.MaxLagBytes, DefaultMaxLagBytes)
	}
	return d
}

func or[T comparable](v *T, fallback T) {
	var zero T
	if *v == zero {
		*v = fallback
	}
}

// Target is what one service runs or should run: the part of the desired state that a rollout
// applies to each node.
type Target struct {
	Version           string            `json:"version,omitempty"`
	RestartGeneration uint64            `json:"restartGeneration,omitempty"`
	Parameters        map[string]string `json:"parameters,omitempty"`
	// Versions maps each role that does not run Version to its own version; see For.
	Versions map[string]string `json:"versions,omitempty"`
}

// Target returns the part of the database's desired state that applies to each node.
func (d Database) Target() Target {
	t := Target{Version: d.Version, RestartGeneration: d.RestartGeneration, Parameters: maps.Clone(d.Parameters)}
	if len(d.Access) > 0 {
		if t.Parameters == nil {
			t.Parameters = map[string]string{}
		}
		t.Parameters[ParameterAccess] = strings.Join(d.Access, "\n")
	}
	return t.withRoles(d.Roles)
}

// ParameterAccess is the parameter that holds Database.Access, one rule per line.
const ParameterAccess = "access"

// Target returns what each agent should run.
func (a AgentSpec) Target() Target {
	return Target{Version: a.Version, RestartGeneration: a.RestartGeneration}
}

// Equal reports whether t and o are the same target.
func (t Target) Equal(o Target) bool {
	return t.Version == o.Version && t.RestartGeneration == o.RestartGeneration &&
		maps.Equal(t.Parameters, o.Parameters) && maps.Equal(t.Versions, o.Versions)
}

// Window is a weekly period, in UTC, in which node updates may start.
type Window struct {
	Days  []time.Weekday
	Start time.Duration // since midnight UTC
	End   time.Duration // since midnight UTC; less than Start if the window spans midnight
}

// Contains reports whether t lies in the window.
func (w Window) Contains(t time.Time) bool {
	t = t.UTC()
	sinceMidnight := time.Duration(t.Hour())*time.Hour + time.Duration(t.Minute())*time.Minute +
		time.Duration(t.Second())*time.Second
	on := func(d time.Weekday) bool { return len(w.Days) == 0 || slices.Contains(w.Days, d) }
	if w.Start <= w.End {
		return on(t.Weekday()) && sinceMidnight >= w.Start && sinceMidnight < w.End
	}
	return on(t.Weekday()) && sinceMidnight >= w.Start || on((t.Weekday()+6)%7) && sinceMidnight < w.End
}
