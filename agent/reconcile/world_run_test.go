package reconcile_test

import (
	"encoding/json"
	"flag"
	"maps"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman"
)

var (
	worldSeed  = flag.Uint64("world.seed", 0, "replay this seed of the world, with its whole story")
	worldSeeds = flag.Int("world.seeds", 100, "how many seeds of the world are tried")
	worldFrom  = flag.Int("world.from", 0, "how many seeds are left out before them")
	worldDump  = flag.String("world.dump", "", "write the replayed seed's final state and view to this file")

	worldKind   = flag.String("world.kind", "all", "the kind of database: replicas, stops, groups, roles, or all for a share of each")
	worldIgnore = flag.String("world.ignore", "", "invariants that are not looked at, such as I3,zones, to see what lies behind them")
)

// kind is what sort of database a world has.
type kind uint64

const (
	kindReplicas kind = iota // one primary, which is fenced in place
	kindStops                // one primary, the fence of which ends the process
	kindGroups               // several services a node, in groups and tiers
	kindRoles                // the same, but Ferryman places the services
)

// kinds is how many seeds each kind has, so that a seed says by itself which one it is of.
const kinds = 1_000_000_000_000

func kindOf(seed uint64) kind { return kind(seed / kinds) }

// seedOf is a seed of the kind that is asked for. Of a share of each, every tenth world has
// a fence that stops, every tenth has groups, and every twentieth has roles. Every eleventh world
// with a primary has backups and operator requests.
func seedOf(i int) uint64 {
	k := kindReplicas
	switch {
	case *worldKind == "stops" || *worldKind == "all" && i%10 == 3:
		k = kindStops
	case *worldKind == "groups" || *worldKind == "all" && i%10 == 8:
		k = kindGroups
	case *worldKind == "roles" || *worldKind == "all" && i%20 == 15:
		k = kindRoles
	}
	if *worldKind == "all" && i%11 == 0 && k <= kindStops {
		i = firstWithBackups + i%(kinds-firstWithBackups)
	}
	return uint64(k)*kinds + uint64(i)
}

// What every run has to have tried, and what only some kinds can.
var (
	triedByAll = []string{"hosts killed", "agents killed", "databases killed", "cuts", "leaders deposed", "documents", "requests", "failed steps",
		"lost hosts", "crashing releases", "reverts"}
	triedWithPrimary = []string{"lagging replicas", "switchovers",
		"successors asked beforehand", "switchovers in one commit", "questions withdrawn", "records lost",
		"agents paused", "guards paused", "guards killed", "guards that killed", "databases hung", "cuts from the leader", "one-way cuts", "splits", "slow answers",
		"mode changes in force", "lengths of the lease in force", "leases held", "leases expired", "leases waited out", "fence receipts",
		"deposed leaders that answered", "failovers", "failovers by a person", "writes lost", "quiet restarts of agents",
		"blackouts", "databases that came back older", "databases that loaded for long", "full disks", "writes lost with their disks",
		"formats raised", "logins refused", "slow promotions", "members out of the synchronous set", "restricted replicas ahead",
		string(stuckReceiver), string(corruptLog), string(corruptData), string(badDisk), string(badConfig), string(firewalled),
		string(badRecovery), string(handPromoted)}
	triedWithMemory  = []string{"databases that came back empty"}
	triedWithStops   = []string{"histories kept", "fences that stopped", "fences of what was down"}
	triedWithBackups = []string{"backups", "restores complete", "restores failed", "bootstraps"}
	triedWithGroups  = []string{"databases without a group", "stops refused"}
	triedWithRoles   = []string{
		"power losses", "damaged files replaced", "groups added", "slow starts", "hosts asked to leave",
		tierManagement + " services replaced", tierData + " services replaced", tierSQL + " services replaced",
	}
)

func toTry() []string {
	switch *worldKind {
	case "stops":
		return slices.Concat(triedByAll, triedWithPrimary, triedWithStops)
	case "groups":
		return slices.Concat(triedByAll, triedWithGroups)
	case "roles":
		return slices.Concat(triedByAll, triedWithGroups, triedWithRoles)
	case "all":
		return slices.Concat(triedByAll, triedWithPrimary, triedWithMemory, triedWithStops, triedWithBackups,
			triedWithGroups, triedWithRoles)
	}
	return slices.Concat(triedByAll, triedWithPrimary, triedWithMemory)
}

func runWorld(seed uint64, tell bool, plant bug) (w *world, err error) {
	w = newWorld(seed)
	w.tell, w.plant = tell, plant
	return w, catchViolation(w.runRandomly)
}

// catchViolation returns the violation that ends run, or nil.
func catchViolation(run func()) (err error) {
	defer func() {
		if p := recover(); p != nil {
			v, ok := p.(violation)
			if !ok {
				panic(p)
			}
			err = v
		}
	}()
	run()
	return nil
}

// runRandomly injects random faults, and then waits for the cluster to converge.
func (w *world) runRandomly() {
	// Some seeds have releases that do not work.
	switch w.rng.IntN(3) {
	case 0:
		w.bad["3"] = "start"
	case 1:
		w.bad["3"] = "crash"
	}
	turns, longest := 150, 1500
	if w.auto {
		turns, longest = 250, 600
	}
	if w.kind == kindRoles {
		turns = 250 // there is more to do before anything can be lost
	}
	for range turns {
		w.turn(time.Duration(100+w.rng.IntN(longest)) * time.Millisecond)
	}
	w.settleDown()
	w.words()
}

// TestMain lets the worlds leave their garbage for longer: they make much of
// it and keep almost nothing, and collecting it would take half of the time.
func TestMain(m *testing.M) {
	debug.SetGCPercent(1600)
	os.Exit(m.Run())
}

// TestWorldOnceMore replays seeds that failed once.
func TestWorldOnceMore(t *testing.T) {
	t.Parallel()
	for seed, why := range map[uint64]string{
		766:    "the primary waits for a successor that only a newer document mends",
		209499: "a request came between a decision and its commit",
		209712: "the last complete version does not hold",
		300562: "the primary goes on from a history before the one that a replica held",
		300667: "a database begins to load just when it is given up",
		302423: "a replica that lags behind the newest history is taken",
		304953: "a failover is put right by a switchover",
		305629: "a new leader decides before it has heard all",
		305831: "the old primary came up with less than it acknowledged",
		306069: "another than the successor holds more than the primary came up with",
		306585: "a node goes silent in the middle of a switch",
		311210: "a successor goes on without what one held that was cut off",
		311993: "two databases are down because of us",
		314865: "all databases end again and again with the last complete version",
		315754: "who holds most is to leave",
		317903: "the only database there is ends again and again",
		321288: "who held more becomes the primary after it fetched a copy",
		340539: "who is seen to hold more fails to answer twice",
		352123: "only a replica holds what the primary began just before it was lost",

		880004100: "a replica that is ahead becomes promotable during a switchover's promotion",
		880005514: "a replica that is ahead becomes promotable during a promotion in place",
		880006362: "the same, after the only other candidate was lost",
		880010042: "the same, after the new primary restarted with less data",
		880010792: "the same, with neverPromote instead of applyDelay",

		1798218989: "a version that was restarted three times, and runs, is taken for a crashing one",
		1798224021: "a rollout switches over from a primary that restarted with less data",
		1798219325: "an unfence undoes the guard's fence before the lease is enforced",
		1821000622: "the leader's agent update waits for a voter that cannot leave during it",
		1798225360: "format 1: the most advanced node is leaving, and the operator promotes it",

		500000000064: "a replica gets stuck soon after an operator has restarted it",
		500000000346: "a switchover's candidate restarts with less data while the old primary is unreachable",
		500000000400: "an operator restarts a node on which nothing is installed yet",
		750000000647: "the update of a superseded node needs a primary that only its own update can repair",

		1000000000017: "who has answered a failover crashes, and comes up with less",
		1000000000412: "the primary is first, and a replica has a third version",
		1000000000953: "a person's switchover stops the primary while a replica is carried",
		1001798221883: "slow answers to the survey leave only the failing primary as a candidate",
		1001798225233: "a hung primary recovers in its update, beside a node that a rollout left down",
		1001823001083: "the guard fences the primary again while an aborted switchover restores it",
		1001798223133: "an agent update retries a demotion while two of five voters are down",
		1001798223213: "the most advanced replica crashes just before a failover is decided",

		1001910000873: "the chosen replica's host fails after the survey, and loses unsynced writes",
		1501910004393: "the most advanced replica is being started during a failover's survey",
		1750000000203: "a restore cancels a promotion in order to fence the primary",
		1750000000523: "a restore waits for a node update that needs the lost primary",

		2001910000538: "a broken release hides the groups while a dead node blocks the fix",
		2000000000012: "the host that came for a dead one is of another group",
		2000000000592: "newer documents overtake the first rollout",
		2000000000887: "a host too many is in the other zone of a dead one's group",
		2000000001120: "the engine objects to the stop of a node that leaves",
		2000880002608: "two updates in one group began while both services were down",
		2000880016378: "maxUnavailable is lowered while two services are stopped",
		2000880016708: "maxUnavailable is lowered before two open updates stop their services",
		2001820000988: "a host is released before it has joined, and its place stays empty",
		2001798207668: "an open update is blocked by a node that only another update can fix",
		2001798221348: "a dead node is to be replaced while no service reports its group",
		2001798218038: "the other member of a group is partitioned during a stop",
		2501910000208: "the host of the other member of a group dies during a stop",
		2501910004678: "a first version that crashes counts as complete as soon as one node runs it",

		3000000000041: "a blocked removal keeps the other management service from being restarted",
		3000000000146: "the fix for a stopped database waits for a node that cannot leave",
		3500000000035: "a superseded first rollout counts as complete with parameters that never ran",
		3000000001835: "the fix for a database that is down waits for agent updates, which wait for a dead node",
		3003120001375: "a leaving node's restart waits for a rollout, which skips that node",
		3003120002755: "a stopped database waits for a replacement, which waits for an SQL node's restart",
		2003120004678: "all services crash but one of the first tier, which the zone rule protects",
		1003120004523: "a primary that cannot start is chosen again because a replica answers slowly",
		3120008217:    "a replica discards writes during a freeze, and its agent restarts",
		3130000485:    "the most advanced replica hangs just before a failover is decided",
		753140002426:  "the host of a bootstrap's copy is lost before the first promotion",
		3150005541:    "two versions run, and neither is the last complete one",
		753150006189:  "the rollback of a stray version keeps choosing a node that awaits its re-clone",
		3160001967:    "a dead synchronous replica is removed while the other one, which is behind, is leaving",
		3160011381:    "the primary's host is lost after an aborted switchover, with manual failover",
		1003160007963: "an update that its switchover has left down is not counted",
		1003160008873: "a replica replaces a write that its paused agent never saw",
		2003160006448: "the fixed data service cannot start alone, and its peers keep crashing",
		3160013291:    "a replica returns while the primary's promotion is being committed",
		1753170002913: "a crash returns a bootstrapped primary to the history of its backup",
		3003170001295: "the removal of an arbitrator needs consent",
		1003200003583: "an update stops a replica while a primary with a full disk is being fenced",
		3210035879:    "the new primary of a switchover is promoted while it loads after a crash",
		3210013986:    "a start that timed out hides that the new primary restarted with less data",
		3210008471:    "a replica receives the last writes after it has answered the survey",
		3220008864:    "the replica that is ahead is unreachable for a moment, just as the primary is reopened",
		3220012337:    "a replica's writes are discarded by a promotion whose outcome is lost",
		3210031291:    "the most advanced replica hangs briefly during the survey",
		753210013521:  "only a superseded node has the write that a restored primary loses in a crash",
		3003210007915: "the database first comes up during a freeze, and a whole node group goes down",
		3003210016495: "the database first comes up during a freeze, and the only management host goes down",
		3003210018775: "a management service is removed while the other one's host has just died",
		3003210002615: "a replacement waits for a restart, which waits for the update of a broken SQL node",
		3003220008555: "a stopped service holds the budget of the restart that it waits for",
		3003220002655: "an agent rollback waits for a dead node, and a newer desired state waits for it",
		3003220010955: "the same, while the database is down",
		1003210010193: "a primary with a full disk is fenced while a former primary is still down",
		3210011412:    "a node was prepared with a third version before the first primary was chosen",
		1753210039503: "a crash returns a restored primary to its backup, after a later restore was cancelled",
		3230007851:    "a replica reconnects and confirms a write just after it was given up as dead",
		3240002867:    "an unreachable replica is given up while the primary, which is behind it, is loading",
		3003240002515: "a management service loads bad parameters and exits, while the other runs on",
		2003240005298: "a host joins when no service runs the last complete version any more",
		3240006706:    "the primary restarts on the history from before its first promotion",
		1753240007023: "a single node with synchronous replication is bootstrapped from a backup",
		3003260005555: "a data node is stopped in the same pass that starts a new node group",
		3003330003315: "a rollout waits for a replacement, which needs restarts that wait for the rollout",
		1003340006523: "a rollout is restarting the replica that is ahead of a restarted primary",
		3340010084:    "an undo of the agents follows an aborted update of the databases",
		3340013477:    "the primary restarts empty, and the only other copy has a crashing version",
		2003350014318: "an engine without a primary keeps restarting a crashing third version",
		1003420006053: "an update's stop is planned in the pass that begins a switchover from a full disk",
		3003420008055: "a host is asked to leave while its SQL node has a bad parameter",
		731900912:     "a rollout stays open",
		731902960:     "a rollout stays open",
		753360001194:  "empty servers run the versions of two desired states that a bootstrap outlasted",
		3003370001695: "a host comes back while the API server is about to destroy it",
		1003380004143: "the replica that is ahead of a restarted primary is stopped after a long wait",
		3003390011455: "new hosts cannot keep the last complete agent version, and a newer one waits",
		1003400013123: "an update stops a replica just before a primary with a full disk is fenced",
		3280001496:    "the primary restarts two histories behind its only candidate",
		3290003467:    "the only node left was fenced on a history from before the first promotion",
		753300001991:  "a replica from before a restore resynchronizes by itself and confirms a write",
		3310005239:    "a failover has nothing to promote until a crashing version is replaced",
		3270003736:    "the host of the only database dies during a freeze, before the first promotion",
		3003190000875: "the update of a new service waits for a restart that needs its budget",
		3190008937:    "a rollback to a crashing version never ends, and a newer desired state waits",
		3003190017095: "a crashing database's recovery counts as progress of an agent's update",
		1753170001813: "a crash returns a restored primary to the history of its backup",
		1003170009113: "the guard kills the chosen primary between its answer and the commit",
		2003170011418: "a service that is not serving finishes its start while it is being stopped",
		1003170014073: "a replica is stopped for its update before a former primary has restarted",
		3180000112:    "the primary's update waits for a replica that stays down until its own",
		3000000000352: "a service that was stopped for its removal is placed again",
		3000000000372: "a new data node is restarted for parameters that are not distributed yet",
		3000000000512: "the fix for a service waits for agent updates, which wait for a leaving voter",
		3000000000690: "a leaving node's unhealthy SQL node blocks the stop of its other services",
		3000000000540: "a leaving node is partitioned while it has the only copy of its group",
	} {
		if _, err := runWorld(seed, false, ""); err != nil {
			t.Errorf("seed %d (%s): %v", seed, why, err)
		}
	}
}

// dump writes the report that the leader would give, as JSON.
func (w *world) dump(t *testing.T, path string) {
	text, err := json.MarshalIndent(ferryman.Report{Time: w.now, State: w.state, View: w.view}, "", "  ")
	if err == nil {
		err = os.WriteFile(path, text, 0o600)
	}
	if err != nil {
		t.Error(err)
	}
}

func TestWorld(t *testing.T) {
	if *worldSeed != 0 {
		w, err := runWorld(*worldSeed, true, "")
		t.Log(strings.Join(w.story, "\n"))
		if *worldDump != "" {
			w.dump(t, *worldDump)
		}
		if err != nil {
			t.Fatal(err)
		}
		return
	}
	t.Logf("seeds %d to %d of %s", *worldFrom+1, *worldFrom+*worldSeeds, *worldKind)
	workers, struck := runtime.GOMAXPROCS(0), map[string]int{}
	results := make(chan map[string]int, workers)
	for i := range workers {
		go func() {
			mine := map[string]int{}
			for no := *worldFrom + i + 1; no <= *worldFrom+*worldSeeds; no += workers {
				seed := seedOf(no)
				w, err := runWorld(seed, false, "")
				if err != nil {
					t.Errorf("seed %d: %v\nreplay: go test ./agent/reconcile -run 'TestWorld$' -world.seed %d -v", seed, err, seed)
				}
				for k, v := range w.struck {
					mine[k] += v
				}
			}
			results <- mine
		}()
	}
	for range workers {
		for k, v := range <-results {
			struck[k] += v
		}
	}
	for _, k := range slices.Sorted(maps.Keys(struck)) {
		t.Logf("%8d %s", struck[k], k)
	}
	if *worldSeeds < 2000 {
		return // too few to meet every rare fault
	}
	for _, k := range toTry() {
		if struck[k] == 0 {
			t.Errorf("no seed had any %s: the simulation does not try what it says", k)
		}
	}
}
