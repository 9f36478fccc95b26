package model

import (
	"cmp"
	"time"
)

// A pooler is the PgBouncer that runs on each database host. All of this file requires
// FormatSafeDefaults. docs/decisions/0027-pooler.md has the design.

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
	// Problem says why clients cannot use the pooler, with the remedy. If it is Running, some can.
	Problem string `json:"problem,omitempty"`
}

// Serves reports whether clients can use the pooler. p may be nil.
func (p *PoolerStatus) Serves() bool { return p != nil && p.Running }

// TakesClients reports whether new clients should be sent to the pooler. p may be nil.
func (p *PoolerStatus) TakesClients() bool { return p.Serves() && !p.Stopping }
