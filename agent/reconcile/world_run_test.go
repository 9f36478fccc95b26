package reconcile_test

import (
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/model"
)

var (
	worldSeed  = flag.Uint64("world.seed", 0, "replay this seed of the simulation, with its full log")
	worldSeeds = flag.Int("world.seeds", 20, "how many seeds of the world are tried")
	worldFrom  = flag.Int("world.from", 0, "how many seeds to skip first")
	worldDump  = flag.String("world.dump", "", "write the replayed seed's final state and view to this file")

	worldKind   = flag.String("world.kind", "all", "the kind of database: replicas, stops, major (stops with major upgrades), groups, roles, or all for a share of each")
	worldIgnore = flag.String("world.ignore", "", "comma-separated invariants to ignore, such as I3,zones, to reveal later violations")
)

// kind is the type of database that a world has.
type kind uint64

const (
	kindReplicas kind = iota // one primary, which is fenced in place
	kindStops                // one primary, which is fenced by a shutdown
	kindGroups               // several services per node, in groups and tiers
	kindRoles                // the same, but Ferryman places the services
)

// kinds is the number of seeds of each kind, so that a seed determines its kind.
const kinds = 1_000_000_000_000

func kindOf(seed uint64) kind { return kind(seed / kinds) }

// seedOf returns the ith seed of the kind that -world.kind selects. With "all", every tenth world
// fences by shutdown, every tenth has groups, and every twentieth has roles. Every eleventh world
// with a primary has backups and operator requests, and every twentieth has major upgrades.
func seedOf(i int) uint64 {
	k := kindReplicas
	switch {
	case *worldKind == "major":
		return majorSeed(i)
	case *worldKind == "all" && i%20 == 7 && i < firstWithRequests:
		return majorSeed(i / 20)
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

// The events that a long run must contain, by the kind of world that has them.
var (
	triedByAll = []string{"hosts killed", "agents killed", "databases killed", "cuts", "leaders deposed", "documents", "requests", "failed steps",
		"lost hosts", "crashing releases", "reverts", "hosts destroyed", "pauses ended", "requests to restart a node",
		"reports before an observation", "remedies checked", "remedies followed"}
	triedWithPrimary = []string{"lagging replicas", "switchovers", "switchovers by hand", "scheduled switchovers",
		"requests to reinit a node", "upkeep steps", "upkeep-stop steps",
		"successors asked beforehand", "switchovers in one commit", "questions withdrawn", "records lost",
		"agents paused", "guards paused", "guards killed", "guards that killed", "databases hung", "cuts from the leader", "one-way cuts", "splits", "slow answers",
		"mode changes in force", "lengths of the lease in force", "leases held", "leases expired", "leases waited out", "fence receipts",
		"deposed leaders that answered", "failovers", "failovers by an operator", "writes lost", "quiet restarts of agents",
		"agents stopped", `stops of agents under hold ""`, `stops of agents under hold "freeze"`,
		`stops of agents under hold "pause-management"`, "failovers that had to keep all writes",
		"ports closed", "lossy hosts", "failovers forced", "isolated primaries replaced",
		"blackouts", "databases that came back older", "databases that loaded for long", "full disks", "writes lost with their disks",
		"formats raised", "logins refused", "slow promotions", "members out of the synchronous set", "restricted replicas ahead",
		string(stuckReceiver), string(corruptLog), string(corruptData), string(badDisk), string(badConfig), string(firewalled),
		string(badRecovery), string(handPromoted),
		`recoveries under hold ""`, `recoveries under hold "freeze"`, `recoveries under hold "pause-management"`,
		"recoveries refused", "writes lost in a recovery", "passwords rotated again after a recovery", "keys rotated",
		"cluster keys rotated", "database CAs rotated", "packages installed"}
	triedWithMemory = []string{"databases that came back empty"}
	triedWithStops  = []string{"histories kept", "fences that stopped", "fences of what was down", "clusters demoted", "clusters promoted",
		"primaries reopened without a leader", "collations changed", "failovers with the default durability"}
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
	case "major":
		return slices.Concat(triedByAll, triedWithMajors, []string{"undos without the primary"})
	case "groups":
		return slices.Concat(triedByAll, triedWithGroups)
	case "roles":
		return slices.Concat(triedByAll, triedWithGroups, triedWithRoles)
	case "all":
		return slices.Concat(triedByAll, triedWithPrimary, triedWithMemory, triedWithStops, triedWithBackups,
			triedWithGroups, triedWithRoles, []string{"major upgrades from undoing to undone"})
	}
	return slices.Concat(triedByAll, triedWithPrimary, triedWithMemory)
}

func runWorld(seed uint64, verbose bool, plant bug) (w *world, err error) {
	w = newWorld(seed)
	if w.verbose, w.plant = verbose, plant; *worldHosts {
		w.enableHostWork()
	}
	if *worldTemplates {
		w.enableTemplates()
	}
	defer func() {
		if p := recover(); p != nil {
			panic(fmt.Sprintf("seed %d: %v", seed, p))
		}
	}()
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
	if defect := []string{"start", "crash", ""}[w.rng.IntN(3)]; defect != "" {
		for _, version := range w.inEachMajor("3") {
			w.bad[version] = defect
		}
	}
	pace, longest := rand.New(rand.NewPCG(w.seed, 4)), 1500
	if w.auto {
		longest = 600
	}
	for range w.faultyTurns {
		w.turn(time.Duration(100+pace.IntN(longest)) * time.Millisecond)
	}
	w.endFaults()
	w.checkLossesReported()
}

// TestMain trades memory for time: garbage collection would otherwise take half of each run.
func TestMain(m *testing.M) {
	debug.SetGCPercent(1600)
	os.Exit(m.Run())
}

// dump writes the report that the leader would give, as JSON.
func (w *world) dump(t *testing.T, path string) {
	text, err := json.MarshalIndent(model.Report{Time: w.now, State: w.state, View: w.view}, "", "  ")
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
		if v, failed := err.(violation); failed && *worldSave != "" {
			w.saveRegression(t, v)
		}
		if err != nil {
			t.Fatal(err)
		}
		return
	}
	t.Logf("seeds %d to %d of %s", *worldFrom+1, *worldFrom+*worldSeeds, *worldKind)
	workers, counts := runtime.GOMAXPROCS(0), map[string]int{}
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
				for k, v := range w.counts {
					mine[k] += v
				}
			}
			results <- mine
		}()
	}
	for range workers {
		for k, v := range <-results {
			counts[k] += v
		}
	}
	for _, k := range slices.Sorted(maps.Keys(counts)) {
		if testing.Verbose() {
			t.Logf("%8d %s", counts[k], k)
		}
	}
	if *worldSeeds < 2000 {
		return // too few to meet every rare fault
	}
	if *worldKind == "all" {
		requireEveryRequest(t, counts, false)
	}
	for _, k := range toTry() {
		if counts[k] == 0 {
			t.Errorf("no seed had any %s, so the simulation does not cover them", k)
		}
	}
}
