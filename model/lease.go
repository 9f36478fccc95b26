package model

import "time"

// Lease is the committed part of the primary's time-limited right to accept writes. Renewals are
// exchanged between the primary's agent and the leader, and are not committed.
type Lease struct {
	// Serial distinguishes this lease from earlier ones. An earlier lease ended when failover
	// became manual, and its holder may still be about to release it.
	Serial uint64 `json:"serial,omitempty"`
	// Length is the duration of each new grant.
	Length Duration `json:"length"`
	// Longest is the longest duration of any grant that may still be valid. It exceeds Length for a
	// while after Length was reduced.
	Longest Duration `json:"longest"`
	// Enforced reports that the primary was seen holding the lease with its guard (fencing
	// watchdog) armed. From then on writes require a lease, and a primary whose lease expires is
	// replaced.
	Enforced bool `json:"enforced,omitempty"`
	// Revision rises with each change that leaves Length below Longest, from format 5 on.
	Revision uint64 `json:"revision,omitempty"`
}

// FormatLeaseRevisions is the state format in which a primary can give up a longer lease early.
const FormatLeaseRevisions = 5

// The bounds of failover.leaseTTL.
const (
	MinLeaseTTL = Duration(time.Second)
	MaxLeaseTTL = Duration(time.Minute)
)

// RestartLease is the minimum length of the lease that a primary takes before a planned restart of
// its agent. It must outlast the restart.
const RestartLease = Duration(30 * time.Second)

// Over returns how long after the last grant the leader may treat the lease as expired: Longest
// plus a tenth. That covers two clocks whose rates each differ from true time by less than 1 in 21.
// The guard fences earlier still, by the Allowance.
func (l Lease) Over() time.Duration { return l.Longest.Std() + l.Longest.Std()/10 }

// IsEnforced reports whether there is a lease, and the primary is fenced when it expires.
func (l *Lease) IsEnforced() bool { return l != nil && l.Enforced }

// Allowance returns how long before a lease's expiry the guard starts to fence the database.
func Allowance(length time.Duration) time.Duration { return min(length/10, time.Second) }

// LeaseStatus is the lease as held by the primary's agent, with its guard armed.
type LeaseStatus struct {
	Epoch uint64 `json:"epoch"`
	// Serial is Lease.Serial in the node's state when it requested the grant.
	Serial uint64 `json:"serial,omitempty"`
	// Length is the duration of the latest grant.
	Length Duration `json:"length"`
	// Revision is Lease.Revision in the node's state when it requested the grant. It is set only if
	// the guard has replaced the deadline of any longer grant with that of this one.
	Revision uint64 `json:"revision,omitempty"`
}

// LeaseView is the leader's view of the primary's lease, measured on a clock that also runs while
// the host is suspended.
type LeaseView struct {
	// Epoch is the epoch that the other fields refer to.
	Epoch uint64 `json:"epoch"`
	// Quiet is the time since this leader last granted the lease, counted at most from when it
	// became leader or first saw the epoch.
	Quiet Duration `json:"quiet"`
	// Steady is how long the committed length has been Length, counted at most from when this
	// leader was elected.
	Steady Duration `json:"steady"`
	Length Duration `json:"length"`
	// Closed is the FirstStep of the failover that was in progress when Quiet was read, or zero. No
	// lease is granted during a failover, so Quiet cannot have been reset since.
	Closed uint64 `json:"closed,omitempty"`
}
