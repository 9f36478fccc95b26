package proof

import (
	"fmt"
	"maps"
	"slices"

	"ferryman/agent/state/ancestry"
	"ferryman/agent/state/operation"
	"ferryman/model"
)

// WhyNotReopen returns why the restarted database of the primary, whose status is in, must wait for
// a Raft leader before it accepts writes, or "". The caller must have seen the database accept
// writes in the current epoch, and must have kept running since, so that its host has too. replicas
// has the places of the other members' databases that respond, by address.
//
// No other node can have been promoted: without a lease, that takes a fence of this database, or an
// operator's confirmation that its host is down.
func WhyNotReopen(s model.State, in model.Instance, replicas map[string]model.Place) string {
	own, tree := ancestry.Estimate(in), ancestry.New(&s)
	reopen := operation.Action{Needs: operation.Databases | operation.PrimaryRole | operation.Writes}
	switch op := operation.Conflict(operation.Active(&s), reopen); {
	case s.Suspension == nil:
		return "the primary was not prepared to serve without a Raft leader"
	case op != nil:
		return "a " + op.Name + " is in progress"
	case in.Fenced || in.Epoch != s.Primary.Epoch:
		return "the database has been fenced"
	case !in.Initialised || own.History == "":
		return "the database has no data, or their position is unknown"
	case s.Written.Epoch == s.Primary.Epoch && s.Written.History == own.History && !ancestry.Reaches(own, s.Written.Place()):
		return "the database has less data than it had written"
	}
	for _, address := range slices.Sorted(maps.Keys(replicas)) {
		if at := replicas[address]; !tree.ComparePlaces(own, at).Contains() {
			return fmt.Sprintf("the database at %s has data up to %s, which this one (%s) may lack", address, at, own)
		}
	}
	return ""
}
