// Package conformance tries whether an engine keeps the contract of dbhooks, against real
// processes. Every engine with one primary runs it; so can the author of an exec program, in a test
// of a few lines:
//
//	func TestMine(t T) {
//		conformance.Run(t, conformance.Suite{
//			New: func(cfg dbhooks.Config) dbhooks.Engine {
//				e, err := exec.New(context.Background(), cfg, "/usr/local/bin/mine")
//				…
//				return e
//			},
//			Put: …, Get: …, Slowly: …, PutElsewhere: …, Parameters: …, Fatal: …,
//			Without: map[string]string{"ManyDatabases": "mine has one"},
//		})
//	}
package conformance

import (
	"cmp"
	"context"
	"maps"
	"testing"
	"time"

	"ferryman/dbhooks"
)

// Suite is an engine and how a client of its database writes and reads.
type Suite struct {
	// New returns the engine of one instance. Dir does not exist yet, and nothing listens on
	// Address.
	New func(dbhooks.Config) dbhooks.Engine
	// Home is the release to run; empty for the engine's default program.
	Home string
	// Put writes to the instance and returns nil once the write is acknowledged, which must mean
	// that a replica has it too. Unless ctx ends it may wait for one.
	Put func(ctx context.Context, cfg dbhooks.Config, key, value string) error
	// Get reads from the instance itself, replica or not.
	Get func(ctx context.Context, cfg dbhooks.Config, key string) (value string, found bool, err error)
	// ClientTime is what Put has where it is not to succeed: long enough to reach the instance.
	// Zero is 300 ms.
	ClientTime time.Duration
	// Volatile tells that a process which is killed loses its data.
	Volatile bool
	// SyncReplicas is what an instance says of itself: how many replicas must have a write before
	// it acknowledges that. Zero is right where it is the client that waits for them.
	SyncReplicas int
	// Parameters can be configured, and are not the defaults; Refused cannot. Either may be empty.
	Parameters, Refused map[string]string
	// Fatal are parameters, each set on its own, with which no process comes up: what configure
	// refuses, and what only the start can tell.
	Fatal []map[string]string
	// Slowly changes how a process is run so that it takes some milliseconds over each key that it
	// loads.
	Slowly func(dbhooks.Command) dbhooks.Command
	// PutElsewhere is Put into another of the databases (keyspaces, schemas) that an instance has.
	PutElsewhere func(ctx context.Context, cfg dbhooks.Config, key, value string) error
	// LockedOut, if set, is like New, but returns an engine whose login the server refuses.
	LockedOut func(dbhooks.Config) dbhooks.Engine
	// Without names tests that have no meaning for this engine, each with the reason. They are left
	// out; any other that lacks what it needs is skipped, and says so.
	Without map[string]string
	// NextHome is a release that runs NextVersion, for a rolling upgrade from Home; without it that
	// is not tried.
	NextHome, NextVersion string
	// AfterSwitchovers, if set, sees the instances after primaries changed there and back; the
	// first one is the primary, as it was at the beginning.
	AfterSwitchovers func(*testing.T, []dbhooks.Config)
}

func (s Suite) clientTime() time.Duration { return cmp.Or(s.ClientTime, 300*time.Millisecond) }

// oneCase is a test of the suite.
type oneCase struct {
	name string
	run  func(T, Suite)
}

// cases are all that concern an engine of this kind, also those that Without names.
func (s Suite) cases() []oneCase {
	all := []oneCase{
		{"TraitsAreKnown", traitsAreKnown},
		{"UnknownOpIsUnsupported", unknownOpIsUnsupported},
		{"ComesUpWithoutWrites", comesUpWithoutWrites},
		{"InitialisesOnce", initialisesOnce},
		{"PromotesByEpoch", promotesByEpoch},
		{"RestartedPrimaryWaitsForPromotion", restartedPrimaryWaits},
		{"FollowNeedsData", followNeedsData},
		{"AcknowledgedWritesArrive", acknowledgedWritesArrive},
		{"FenceIsFinalAndDurable", fenceIsFinal},
		{"UnfenceGivesBack", unfenceGivesBack},
		{"VerifyWaits", verifyWaits},
		{"SwitchoverThereAndBack", switchoverThereAndBack},
		{"KilledReplicaComesBack", killedReplicaComesBack},
		{"DivergedDataAreSetAside", divergedDataAreSetAside},
		{"OperationKeepsToItsProcess", operationKeepsToItsProcess},
		{"KilledPrimaryComesBack", killedPrimaryComesBack},
		{"FencedWhileItWasDown", fencedWhileDown},
		{"AllKilledAtOnceComeBack", killedAtOnce(0, 1, 2)},
		{"AllKilledAtOnceComeBackInReverse", killedAtOnce(2, 1, 0)},
		{"AllKilledAtOnceComeBackAReplicaFirst", killedAtOnce(1, 0, 2)},
		{"ComesBackOlder", comesBackOlder},
		{"ComesBackEmpty", comesBackEmpty},
		{"LostPrimaryIsReplaced", lostPrimary},
		{"UnreplicatedWritesAreSetAside", unreplicatedWrites},
		{"HungProcessIsBounded", hungProcessIsBounded},
		{"PreflightChangesNothing", preflightChangesNothing},
		{"Configures", configures},
		{"RefusesWritesOnAFullDisk", refusesWritesOnAFullDisk},
		{"LoadsSlowly", loadsSlowly},
		{"ManyDatabases", manyDatabases},
		{"CannotStartWithTheseParameters", cannotStartWith},
	}
	traits := s.New(dbhooks.Config{}).Traits()
	if traits.FenceStops {
		all = append(all, oneCase{"FenceStopsAfterItsReplicasHaveAll", fenceStopsAfterReplicas})
	}
	if traits.TellsDown {
		all = append(all, oneCase{"TellsWhatItHoldsWhenDown", tellsWhenDown})
	}
	if len(s.Parameters) > 0 {
		all = append(all, oneCase{"ParametersHoldFromTheFirstStart", parametersFromTheStart})
	}
	if s.LockedOut != nil {
		all = append(all, oneCase{"RefusedLoginIsNotDown", refusedLoginIsNotDown})
	}
	if s.NextHome != "" {
		all = append(all, oneCase{"RollingUpgradeLosesNothing", rollingUpgrade})
	}
	return all
}

// Run runs every test of the suite.
func Run(t *testing.T, s Suite) {
	without := maps.Clone(s.Without)
	for _, c := range s.cases() {
		why, out := without[c.name]
		delete(without, c.name)
		if out {
			t.Logf("%s is left out: %s", c.name, why)
			continue
		}
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			c.run(t, s)
		})
	}
	for name := range without {
		t.Errorf("Without names %s, which is no test of the suite", name)
	}
}

// need skips a test for which the suite does not say enough: one of before knows nothing of it.
func need(t T, given bool, what string) {
	t.Helper()
	if !given {
		t.Skip("needs Suite." + what + "; where it has no meaning, say so in Suite.Without")
	}
}

// Upgrade tries only the rolling upgrade, from Home to NextHome.
func Upgrade(t *testing.T, s Suite) { rollingUpgrade(t, s) }

// Switchovers tries only switchovers there and back, under writes.
func Switchovers(t *testing.T, s Suite) { switchoverThereAndBack(t, s) }

// WithCluster lends f n running instances for tests of the engine's own: the first is the primary
// of epoch 1, the others follow it.
func WithCluster(t *testing.T, s Suite, n int, f func([]dbhooks.Config)) {
	t.Helper()
	f(configs(newCluster(t, s, n)))
}
