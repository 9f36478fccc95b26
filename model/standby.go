package model

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// StandbyPolicy is the standby block of the desired state. It makes the cluster a read-only copy of
// another one, the source, until it is promoted. It requires FormatControls.
type StandbyPolicy struct {
	// Sources are the addresses (host:port) of the source's databases. If there are none, the nodes
	// only read the archive in the backup repository.
	Sources []string `json:"sources,omitempty"`
	// SourceCA has the certificates, in PEM format, with which the nodes verify the sources. It
	// requires FormatDatabaseCA.
	SourceCA string `json:"sourceCA,omitempty"`
	// AllowUnverified lets a new standby cluster do without SourceCA. It requires FormatDefaultTLS.
	AllowUnverified bool `json:"allowUnverified,omitempty"`
	// Demote confirms that a cluster that has a primary is to stop accepting writes.
	Demote bool `json:"demote,omitempty"`
	// Promote ends the standby. It has no effect once the cluster has a primary.
	Promote *StandbyPromotion `json:"promote,omitempty"`
}

// LacksSourceCA reports whether p has sources, and says nothing about their verification. p may be
// nil.
func (p *StandbyPolicy) LacksSourceCA() bool {
	return p != nil && len(p.Sources) > 0 && p.SourceCA == "" && !p.AllowUnverified
}

// StandbyPromotion is the condition for promoting a standby cluster. Either At or AcceptDataLoss
// is set.
type StandbyPromotion struct {
	// At is the final position of the source's demoted primary, in the form of Place.Token.
	At string `json:"at,omitempty"`
	// AcceptDataLoss gives up the source's writes that have not arrived.
	AcceptDataLoss bool `json:"acceptDataLoss,omitempty"`
	// Attempt is increased to retry a promotion with AcceptDataLoss that was cancelled.
	Attempt uint64 `json:"attempt,omitempty"`
}

// ForcedPromotionTimeout is how long a promotion with AcceptDataLoss may wait. The operator has
// vouched that the source is down now, which says nothing about a later time.
const ForcedPromotionTimeout = 30 * time.Minute

// ForcedPromotion is the state of a promotion with AcceptDataLoss.
type ForcedPromotion struct {
	// Attempt is the StandbyPromotion.Attempt that was accepted at Requested.
	Attempt   uint64    `json:"attempt,omitempty"`
	Requested time.Time `json:"requested"`
	// Cancelled is why the promotion will not happen, or empty.
	Cancelled string `json:"cancelled,omitempty"`
}

// StandbyState exists while the cluster is a standby. State.Primary is then zero, and every node
// follows the source by itself.
type StandbyState struct {
	Since time.Time `json:"since"`
	// Epoch is the epoch of the nodes that follow the source. It has no primary.
	Epoch uint64 `json:"epoch"`
	// Final is the final position of this cluster's own primary, if the cluster was demoted.
	Final *Place `json:"final,omitempty"`
	// FirstStep is the lowest step ID that was planned for the current desired state.
	FirstStep uint64 `json:"firstStep"`
	// Forced is zero unless the desired state has a promotion with AcceptDataLoss.
	Forced ForcedPromotion `json:"forced,omitzero"`
	// Verifies reports that no desired state may have sources without a word about their
	// verification. It requires FormatDefaultTLS.
	Verifies bool `json:"verifies,omitempty"`
}

// RuleStandby is the planner's rule for a standby cluster.
const RuleStandby Rule = "standby"

// CodeStandby is the Writes.Code of a standby cluster, which accepts no writes on purpose.
const CodeStandby = "standby"

// The transitions of a standby cluster.
const (
	TransitionDemoteCluster   TransitionKind = "demote-cluster"   // the primary is fenced; there is none now
	TransitionStandbySeeded   TransitionKind = "standby-seeded"   // the first node follows, and runs Goal
	TransitionPromoteCluster  TransitionKind = "promote-cluster"  // service Slot of Node becomes the primary
	TransitionExpirePromotion TransitionKind = "expire-promotion" // ForcedPromotionTimeout has passed
)

// StandbyPolicy returns the standby block in effect, or nil if there is none.
func (s State) StandbyPolicy() *StandbyPolicy {
	switch {
	case s.Accepted == nil:
		return nil
	case s.ReplacedBy != "": // a promote key left in the standby block must not undo the fence
		return &StandbyPolicy{Demote: true}
	}
	return s.Accepted.Document.Standby
}

// ExplainReplacement describes ReplacedBy and the operator's choices.
func (s State) ExplainReplacement() string {
	return "this cluster accepts no writes, because its standby cluster " + s.ReplacedBy + " was promoted " +
		"and has taken the backup repository over; publish a new standby block, either to follow that " +
		"cluster or, with promote.acceptDataLoss and without the backups block, to accept writes again"
}

// PendingPromotion returns the promotion that a standby cluster has yet to perform, or nil.
func (s State) PendingPromotion() *StandbyPromotion {
	if s.Standby == nil || s.Standby.Forced.Cancelled != "" {
		return nil
	}
	return s.StandbyPolicy().Promote
}

// PromotionExpired reports whether a pending promotion with AcceptDataLoss has waited too long.
func (s State) PromotionExpired(now time.Time) bool {
	p := s.PendingPromotion()
	return p != nil && p.AcceptDataLoss && now.Sub(s.Standby.Forced.Requested) >= ForcedPromotionTimeout
}

// CancelledPromotion returns why the promotion in the desired state will not happen and how to
// request it again, or "".
func (s State) CancelledPromotion() string {
	if s.Standby == nil || s.Standby.Forced.Cancelled == "" {
		return ""
	}
	return fmt.Sprintf("the promotion with acceptDataLoss was cancelled: %s; remove standby.promote, or make "+
		"sure that the source cannot accept writes and set standby.promote.attempt to %d",
		s.Standby.Forced.Cancelled, s.Standby.Forced.Attempt+1)
}

// WantsDemotion reports whether the cluster has a primary that the desired state demotes.
func (s State) WantsDemotion() bool {
	p := s.StandbyPolicy()
	return p != nil && p.Demote && s.Primary.Epoch > 0
}

// PromotionCheck returns the node's latest check for the promotion that the desired state asks
// for, or nil.
func (s State) PromotionCheck(node NodeID) (check *Step) {
	for i, st := range s.Steps {
		if st.Node == node && st.Op == OpPreflight && st.Args.Standby && st.ID >= s.Standby.FirstStep {
			check = &s.Steps[i]
		}
	}
	return check
}

// Token returns p as one word that an operator can copy: "HISTORY@0/3000148".
func (p Place) Token() string {
	return fmt.Sprintf("%s@%X/%X", p.History, p.Position>>32, uint32(p.Position))
}

// ParsePlaceToken is the inverse of Place.Token.
func ParsePlaceToken(token string) (Place, bool) {
	history, position, _ := strings.Cut(token, "@")
	highText, lowText, _ := strings.Cut(position, "/")
	high, err := strconv.ParseUint(highText, 16, 32)
	low, err2 := strconv.ParseUint(lowText, 16, 32)
	p := Place{History: history, Position: high<<32 | low}
	return p, err == nil && err2 == nil && history != "" && p.Position > 0
}
