package model

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"
)

// A pooler is the PgBouncer that runs on each database host. All of this file requires
// FormatSafeDefaults. docs/decisions/0027-pooler.md has the design.

// FormatTenantPooler is the first state format with session mode, the consent to a vulnerable
// PgBouncer, the role for the lookup of passwords, and OpRestartPooler.
const FormatTenantPooler = 8

// OpRestartPooler restarts a node's pooler if it is outdated, and waits until it serves again.
const OpRestartPooler Op = "restart-pooler"

// The defaults of a PoolerPolicy.
const (
	DefaultPoolerPort   = 6432
	DefaultDrainTimeout = Duration(time.Minute)
)

// PromotionTime is what a pause allows beyond an operation's own limit: for the transactions to end
// before it, and for a primary to start after it.
const PromotionTime = Duration(30 * time.Second)

// PoolerPolicy controls the poolers.
type PoolerPolicy struct {
	Enabled bool `json:"enabled,omitempty"`
	Port    int  `json:"port,omitempty"`
	// DrainTimeout is how long open transactions may postpone planned work, which then ends them.
	DrainTimeout Duration `json:"drainTimeout,omitempty"`
	// Roles has the settings of single roles, by name. It requires FormatTenantPooler.
	Roles map[string]PoolerRole `json:"roles,omitempty"`
	// Databases is like Roles.
	Databases map[string]PoolerDatabase `json:"databases,omitempty"`
	// AcceptVulnerabilities may name PoolerVulnerability. It requires FormatTenantPooler.
	AcceptVulnerabilities []string `json:"acceptVulnerabilities,omitempty"`
}

// PoolerRole has the poolers' settings for one role.
type PoolerRole struct {
	Mode PoolMode `json:"mode,omitempty"`
	// MaxConnections limits its server connections on each pooler. Zero means no limit of its own.
	MaxConnections int `json:"maxConnections,omitempty"`
}

// PoolerDatabase has the poolers' settings for one database.
type PoolerDatabase struct {
	// MaxConnections is as in PoolerRole.
	MaxConnections int `json:"maxConnections,omitempty"`
}

// Limits returns the MaxConnections that are set, by name.
func (p PoolerPolicy) Limits() (roles, databases map[string]int) {
	roles, databases = map[string]int{}, map[string]int{}
	for name, r := range p.Roles {
		roles[name] = r.MaxConnections
	}
	for name, d := range p.Databases {
		databases[name] = d.MaxConnections
	}
	isUnset := func(_ string, limit int) bool { return limit == 0 }
	maps.DeleteFunc(roles, isUnset)
	maps.DeleteFunc(databases, isUnset)
	return roles, databases
}

// PoolMode says how long a client keeps its server connection. Empty means PoolTransaction.
type PoolMode string

// The modes of a pool.
const (
	PoolTransaction PoolMode = "transaction"
	PoolSession     PoolMode = "session"
)

// SessionRoles returns the sorted names of the roles with PoolSession.
func (p PoolerPolicy) SessionRoles() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(p.Roles)), func(name string) bool { return p.Roles[name].Mode != PoolSession })
}

// PoolerVulnerability lets a client of PgBouncer run SQL as the role of another pool.
const PoolerVulnerability = "CVE-2026-145683"

// AcceptsVulnerability reports whether an operator has consented to PoolerVulnerability.
func (p PoolerPolicy) AcceptsVulnerability() bool {
	return slices.Contains(p.AcceptVulnerabilities, PoolerVulnerability)
}

// PoolerIsBefore reports whether a version of PgBouncer is older than 1.minor.patch.
func PoolerIsBefore(version string, minor, patch int) bool {
	var v [3]int
	_, _ = fmt.Sscanf(version, "%d.%d.%d", &v[0], &v[1], &v[2]) // a missing number is zero
	return slices.Compare(v[:], []int{1, minor, patch}) < 0
}

// PoolerIsVulnerable reports whether a version of PgBouncer has PoolerVulnerability, unless its
// distributor has added the fix.
func PoolerIsVulnerable(version string) bool { return PoolerIsBefore(version, 26, 2) }

// DescribePoolerVulnerability returns the risk of a vulnerable version, and after "; " the remedy.
func DescribePoolerVulnerability(version string) string {
	return fmt.Sprintf("PgBouncer %s lets any client run SQL as another (%s); install 1.26.2 or later or, if your package has "+
		"the fix or you accept the risk, set database.pooler.acceptVulnerabilities=[%[2]s]", version, PoolerVulnerability)
}

// WithDefaults returns p with defaults in place of unset values.
func (p PoolerPolicy) WithDefaults() PoolerPolicy {
	p.Port, p.DrainTimeout = cmp.Or(p.Port, DefaultPoolerPort), cmp.Or(p.DrainTimeout, DefaultDrainTimeout)
	return p
}

// PoolerPolicy returns the policy in effect, with defaults.
func (s State) PoolerPolicy() PoolerPolicy {
	if s.Accepted == nil {
		return PoolerPolicy{}
	}
	return s.Accepted.Document.Database.Pooler.WithDefaults()
}

// OffersPooler reports whether new clients should be sent to a member's pooler.
func (s State) OffersPooler(id NodeID) bool {
	m, member := s.Members[id]
	return member && s.PoolerPolicy().Enabled && !m.Witness && m.Want != WantLeaving && !s.Turns[id].Drains()
}

// The transitions of a PoolerPause.
const (
	// TransitionPausePoolers begins an attempt, which lasts for at most For.
	TransitionPausePoolers TransitionKind = "pause-poolers"
	// TransitionResumePoolers ends the attempt. With a Reason, another one is to follow.
	TransitionResumePoolers TransitionKind = "resume-poolers"
)

// PoolerPause records the attempts to hold the poolers' clients for one interruption of the
// primary.
type PoolerPause struct {
	// Began is when the first attempt began, and Since when the latest one began or was given up.
	Began time.Time `json:"began"`
	Since time.Time `json:"since"`
	// For is how long the attempt may last. It is zero between attempts.
	For Duration `json:"for,omitempty"`
	// Blocker names the transactions for which the previous attempt was given up, if there was one.
	Blocker string `json:"blocker,omitempty"`
}

// ID identifies the attempt in progress. It is zero if there is none.
func (p *PoolerPause) ID() int64 {
	if p == nil || p.For == 0 {
		return 0
	}
	return p.Since.UnixMilli()
}

// Start returns Since, or the zero time for nil.
func (p *PoolerPause) Start() time.Time {
	if p == nil {
		return time.Time{}
	}
	return p.Since
}

// LongestPoolerPause returns the limit of the longest pause that the present policy allows.
func (s State) LongestPoolerPause() Duration {
	p := s.Policy()
	longest := max(p.StepDeadline, p.SwitchoverTimeout, p.WriteBudget)
	if s.Major.Open() {
		longest = max(longest, s.MaxMajorDowntime())
	}
	return longest + PromotionTime
}

// AccessRules returns the lines of database.access that the servers have or are getting.
func (s State) AccessRules() string {
	goal := s.Complete[PartDatabase]
	if part := s.Rollout.Part(PartDatabase); part.Status == PartOpen || part.Status == PartHalted {
		goal = part.To
	}
	return goal.Target.Parameters[ParameterAccess]
}

// PoolerStatus is what a node reports of its pooler.
type PoolerStatus struct {
	// Address is where clients connect, and Version is that of PgBouncer.
	Address string `json:"address,omitempty"`
	Version string `json:"version,omitempty"`
	// Running reports that PgBouncer responds and has the current configuration.
	Running bool `json:"running"`
	// Stopping reports that it, or its host, is about to stop.
	Stopping bool `json:"stopping,omitempty"`
	// Target is the address of the server to which it forwards.
	Target string `json:"target,omitempty"`
	// Clients counts the connected clients, and Waiting those that wait for a server connection.
	Clients     int      `json:"clients"`
	Waiting     int      `json:"waiting"`
	LongestWait Duration `json:"longestWait,omitempty"`
	// Paused reports that it holds new transactions. Open describes those that have yet to end, and
	// Drained is the PoolerPause.ID once none is left.
	Paused  bool     `json:"paused,omitempty"`
	Open    []string `json:"open,omitempty"`
	Drained int64    `json:"drained,omitempty"`
	// Refused reports that it does not start because of PoolerVulnerability.
	Refused bool `json:"refused,omitempty"`
	// Resets is false for the pooler of 0.7.0, whose clients inherit each other's sessions, and
	// which ignores all that requires FormatTenantPooler.
	Resets bool `json:"resets,omitempty"`
	// SessionRoles are those that have PoolSession in its configuration.
	SessionRoles []string `json:"sessionRoles,omitempty"`
	// RoleLimits and DatabaseLimits are the PoolerPolicy.Limits in its configuration.
	RoleLimits     map[string]int `json:"roleLimits,omitempty"`
	DatabaseLimits map[string]int `json:"databaseLimits,omitempty"`
	// SuperuserLookup reports that it looks up passwords as the agents' role. LookupError is why
	// the role for that purpose does not work.
	SuperuserLookup bool   `json:"superuserLookup,omitempty"`
	LookupError     string `json:"lookupError,omitempty"`
	// Outdated says why it needs a restart.
	Outdated string `json:"outdated,omitempty"`
	// Problem says why clients cannot use the pooler, with the remedy. If it is Running, some can.
	Problem string `json:"problem,omitempty"`
}

// Serves reports whether clients can use the pooler. p may be nil.
func (p *PoolerStatus) Serves() bool { return p != nil && p.Running }

// TakesClients reports whether new clients should be sent to the pooler. p may be nil.
func (p *PoolerStatus) TakesClients() bool { return p.Serves() && !p.Stopping }
