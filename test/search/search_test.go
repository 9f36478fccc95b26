package search

import (
	"flag"
	"fmt"
	"os"
	"runtime/debug"
	"slices"
	"sync"
	"testing"

	"ferryman/agent/state"
	"ferryman/model"
)

var (
	searchBound = flag.Int("search.bound", quick, "which scenarios to search: 1 (seconds), 2 (minutes) or 3 (all)")
	searchFull  = flag.Bool("search.full", false, "print every step of a trace, with its time")
)

// The bounds on the size of the search.
const (
	quick = 1 + iota
	core
	large
)

// A scenario is a sequence of sets of events, and the engines to try it on. bound is the lowest
// -search.bound at which it runs with the newest state format. Each older format needs the next
// higher bound, up to the highest.
type scenario struct {
	name    string
	bound   int
	engines []string
	events  [][]event
}

var engines = map[string]setup{
	"postgres": {fenceStops: true, required: true},
	"default":  {fenceStops: true, byDefault: true},
	"redis":    {},
	"manual":   {fenceStops: true, manual: true},
	"unlogged": {fenceStops: true, unreplicated: true},
	"roles":    {roles: true},

	"halt":            {fenceStops: true, required: true, halts: true},
	"witness":         {witness: true},
	"witness-sync":    {fenceStops: true, required: true, witness: true},
	"witness-default": {fenceStops: true, byDefault: true, witness: true},
	"preferred":       {prefersFirst: true},
	"failback":        {prefersFirst: true, failback: true},

	"tight":         {fenceStops: true, required: true, tight: true},
	"tight-default": {fenceStops: true, byDefault: true, tight: true},

	"elastic":       {fenceStops: true, required: true, elastic: true},
	"cloud":         {fenceStops: true, required: true, elastic: true, provisioned: true},
	"cloud-default": {fenceStops: true, byDefault: true, elastic: true, provisioned: true},
	"cloud-redis":   {elastic: true, provisioned: true},

	"reserve":       {fenceStops: true, required: true, major: true, majorPolicy: model.MajorPolicy{Approve: 17}},
	"no-reserve":    {fenceStops: true, required: true, major: true, majorPolicy: model.MajorPolicy{Approve: 17, NoReserve: true}},
	"unapproved":    {fenceStops: true, required: true, major: true},
	"major-default": {fenceStops: true, byDefault: true, major: true, majorPolicy: model.MajorPolicy{Approve: 17}},
	"async":         {fenceStops: true, major: true, majorPolicy: model.MajorPolicy{Approve: 17}},
	"by-hand":       {fenceStops: true, manual: true, major: true, majorPolicy: model.MajorPolicy{Approve: 17}},
}

func scenarios() []scenario {
	var (
		postgres  = []string{"postgres"}
		redis     = []string{"redis"}
		automatic = []string{"postgres", "redis"}
		all       = []string{"postgres", "redis", "manual", "roles"}
		defaults  = []string{"default", "witness-default"}
		stoppable = []string{"default", "witness-default", "postgres", "redis", "unlogged"}
		witnesses = []string{"witness", "witness-sync"}

		upgrade      = publish("2")
		oneWay       = publish("oneway", "oneway-crash")
		badParameter = []event{desired("1", badValue), desired("2", badValue)}
		bad          = append(publish("crash"), badParameter...)
		changes      = slices.Concat(publish("1", "2", "3"), bad, []event{desired("1", "good")})
		rollBack     = commands("rollout abort", "rollout undo")
		operations   = slices.Concat(requests, upgrade, agentRestart)
		outages      = slices.Concat(crashes, hostFailures)
		lags         = slices.Concat(laggingReplicas, laggingPairs)
		declaration  = commands("failover --primary-is-dead")
		consent      = commands("failover --primary-is-dead --accept=lost-writes")

		elastic = []string{"elastic"}
		cloud   = []string{"cloud"}
		clouds  = []string{"cloud", "cloud-default", "cloud-redis"}
		leaves  = commands("leave n1", "leave n2", "leave n3")

		tight  = []string{"tight", "tight-default"}
		copies = commands("reinit n2", "restore")

		withReserve = []string{"reserve"}
		approved    = []string{"reserve", "no-reserve"}
		otherMajors = []string{"no-reserve", "async", "by-hand"}
		reserves    = []string{"reserve", "async", "by-hand"}
		undo        = onceReversible(undos[:1])
		release     = onceReversible(commands("rollout release-reserve"))
		majorAsks   = slices.Concat(requests, majorEnds, consent)
	)
	hostWork, everyEngine := slices.Concat(passes, turnsOfAll), slices.Concat(all, witnesses, []string{"unlogged"})
	then := func(sets ...[]event) [][]event { return sets }
	return []scenario{
		{"change", quick, slices.Concat(all, witnesses, []string{"unlogged", "halt"}), then(changes)},
		{"fault", quick, slices.Concat(all, witnesses), then(faults)},
		{"upgrade-glitch", quick, postgres, then(upgrade, slices.Concat(crashes, stepFailures))},
		{"upgrade-outage", quick, []string{"redis", "manual"}, then(upgrade, hostFailures)},
		{"lag-operation", quick, automatic, then(laggingReplicas, slices.Concat(upgrade, commands("switchover n2")))},
		{"lag-failover", quick, []string{"postgres", "redis", "manual"}, then(lags, slices.Concat(primaryFailure, declaration, consent))},
		{"window", quick, redis, then(publish("2", "crash"), windowCloses)},
		{"failback", quick, []string{"preferred", "failback"}, then(append(commands("switchover n2"), reboots[0]), quietPeriod)},
		{"failback-window", quick, []string{"failback"}, then(commands("switchover n2"), windowCloses)},
		{"failsafe", quick, slices.Concat(automatic, witnesses), then(quorumLosses)},
		{"failsafe-reboot", quick, []string{"redis", "witness"}, then(reboots, agentOutages)},
		{"upgrade-rollback", quick, automatic, then(upgrade, rollBack)},
		{"rejected-undo", quick, postgres, then(upgrade, newFeatureUsed, append(publish("1"), rollBack...))},
		{"oneway-rollback", quick, redis, then(oneWay, append(publish("1"), rollBack...))},
		{"upgrade-broken", quick, postgres, then(upgrade, brokenSteps)},
		{"major", quick, slices.Concat(approved, reserves[1:]), then(majorUpgrade)},
		{"major-approval", quick, []string{"unapproved"}, then(majorUpgrade, approval)},
		{"major-end", quick, withReserve, then(majorUpgrade, onceReversible(majorEnds))},
		{"major-incomplete", quick, withReserve, then(majorUpgrade, onceReversible(largeObject), undos)},
		{"undo-lag", quick, withReserve, then(majorUpgrade, undo, reserveLags)},
		{"major-abort", quick, withReserve, then(majorUpgrade, commands("rollout abort"))},
		{"hosts", quick, everyEngine, then(hostWork)},
		{"hosts-stop", quick, everyEngine, then(stops, starts)},

		{"members-leave", quick, elastic, then(hostFailures[1:2], leaves)},
		{"members-template", quick, cloud, then(slices.Concat(largeTemplate, bareTemplate))},
		{"members-full", quick, cloud, then(fullDisks, largeTemplate)},
		{"members-change", core, clouds, then(slices.Concat(largeTemplate, bareTemplate, leaves, resizes, hostFailures))},
		{"members-leave-fault", core, elastic, then(leaves, outages)},
		{"members-two-leaves", core, elastic, then(hostFailures[1:2], leaves, leaves)},
		{"members-switchover-leave", core, elastic, then(hostFailures[1:2], commands("switchover n3"), leaves)},
		{"members-library", core, elastic, then(lostLibraries, slices.Concat(leaves, upgrade, turns, commands("restart n1")))},
		{"members-full-crash", core, cloud, then(fullDisks, crashes[1:], largeTemplate)},
		{"members-full", core, clouds[1:], then(fullDisks, largeTemplate)},
		{"members-template-fault", large, clouds, then(largeTemplate, slices.Concat(outages, leaves, leaderChange))},
		{"members-replace-twice", large, clouds, then(hostFailures, slices.Concat(outages, leaves))},

		{"recovery", quick, clouds, then(recoveries)},
		{"recovery-lag", core, clouds, then(slices.Concat(laggingReplicas, stalledPair), recoveries)},
		{"recovery-hold", core, clouds, then(commands("pause", "freeze"), recoveries)},
		{"recovery-stops", core, clouds[1:], then(agentStops, recoveries)},
		{"recovery-operation", large, clouds, then(slices.Concat(upgrade, commands("switchover n2", "restart n1", "reinit n2")), recoveries)},
		{"recovery-fault", large, clouds, then(recoveries, slices.Concat(crashes, reboots))},

		{"in-place", quick, tight, then(copies)},
		{"in-place-lag", quick, tight, then(laggingReplicas, copies)},
		{"in-place-fault", core, tight, then(copies, faults)},
		{"in-place-request", core, tight, then(copies, slices.Concat(requests, commands("reinit n3", "restore --cancel", "reinit --cancel n2")))},
		{"in-place-lag-outage", large, tight, then(laggingReplicas, copies, outages)},
		{"fault-in-place", large, tight, then(faults, copies)},

		{"default-change", quick, defaults, then(slices.Concat(changes, hostWork))},
		{"default-fault", quick, defaults, then(faults)},
		{"default-stall", quick, defaults[:1], then(stalledPair, slices.Concat(outages, declaration, consent))},
		{"default-hold", quick, defaults, then(commands("pause", "freeze"), crashes)},
		{"default-major", quick, []string{"major-default"}, then(majorUpgrade, onceReversible(majorEnds))},

		{"stops", quick, []string{"default", "redis"}, then(slices.Concat(agentStops, allAgentsStop))},
		{"stops-twice", core, stoppable, then(agentStops, agentStops)},
		{"stops-hold", core, stoppable, then(commands("pause", "freeze"), slices.Concat(agentStops, allAgentsStop))},
		{"stops-operation", core, stoppable, then(slices.Concat(upgrade, commands("switchover n2", "restart n1")), slices.Concat(agentStops, allAgentsStop))},
		{"stops-fault", core, stoppable, then(slices.Concat(agentStops, allAgentsStop), slices.Concat(outages, laggingReplicas))},

		{"default-operation-fault", core, defaults, then(slices.Concat(upgrade, commands("switchover n2")), faults)},
		{"default-operations", large, defaults, then(slices.Concat(operations, bad, turns), slices.Concat(operations, faults))},
		{"default-two-faults", large, defaults, then(faults, faults)},
		{"default-major-fault", large, []string{"major-default"}, then(majorUpgrade, faults)},
		{"hosts-command", core, all, then(hostWork, slices.Concat(holderFaults, hostCommands, windowCloses))},
		{"hosts-fault", core, all, then(turns, faults)},
		{"hosts-operation", core, automatic, then(turns, slices.Concat(operations, bad, stops))},
		{"hosts-reserve", core, withReserve, then(majorUpgrade, onceReversible(slices.Concat(passes, stops)))},
		{"hosts-stop-boot", core, all, then(stops, lateBoots, starts)},
		{"hosts-stop-fault", core, all, then(stops, faults)},
		{"upgrade-fault", core, all, then(upgrade, faults)},
		{"bad-fault", core, all, then(bad, faults)},
		{"bad-request", core, all, then(bad, requests)},
		{"two-changes", core, all, then(changes, changes)},
		{"two-operations", core, all, then(operations, operations)},
		{"oneway-fault", core, automatic, then(oneWay, faults)},
		{"oneway-request", core, automatic, then(oneWay, requests)},
		{"oneway-changes", core, automatic, then(append(publish("2"), oneWay...), publish("3", "oneway", "oneway-fix"), rollBack)},
		{"promotion", core, automatic, then(slices.Concat(upgrade, oneWay, commands("pause")), manualPromotions)},
		{"override", core, append(automatic, "manual"), then(slices.Concat(faults, upgrade), commands("failover", "failover n2 --accept=lost-writes"))},
		{"forced-failover", quick, append(automatic, "manual"), then(laggingReplicas, commands("failover --accept-data-loss"))},
		{"crash-loop", core, all, then(upgrade, lateCrashLoop)},
		{"major-fault", core, withReserve, then(majorUpgrade, faults)},
		{"major-request", core, withReserve, then(majorUpgrade, majorAsks)},
		{"major-change", core, withReserve, then(majorUpgrade, majorChanges)},
		{"undo-fault", core, withReserve, then(majorUpgrade, undo, faults)},
		{"undo-request", core, withReserve, then(majorUpgrade, undo, slices.Concat(majorAsks, majorChanges))},
		{"release-fault", core, withReserve, then(majorUpgrade, release, slices.Concat(faults, majorAsks))},

		{"hosts-pass-broken-step", core, everyEngine, then(passes, brokenSteps)},
		{"hosts-pass-fault", large, everyEngine, then(passes, faults)},
		{"hosts-during-operation", large, all, then(slices.Concat(operations, bad), slices.Concat(hostWork, stops))},
		{"hosts-during-major", large, reserves, then(majorUpgrade, slices.Concat(turns, stops), majorEnds)},
		{"hosts-start-fault", large, all, then(stops, starts, faults)},
		{"two-faults", large, all, then(faults, faults)},
		{"operation-fault", large, all, then(operations, faults)},
		{"fault-operation", large, all, then(faults, operations)},
		{"three-changes", large, automatic, then(upgrade, publish("3", "crash"), publish("1", "2", "fix"))},
		{"two-changes-fault", large, all, then(publish("2", "crash"), publish("3"), outages)},
		{"crash-loop-change", large, automatic, then(upgrade, lateCrashLoop, publish("3"))},
		{"reclone-change", large, redis, then(upgrade, lateThirdVersion, authoritativeResume, lateCrashLoop)},
		{"three-versions", large, redis, then(lateCrashLoop, upgrade, lateThirdVersion, historyTrimmed)},
		{"upgrade-two-faults", large, automatic, then(upgrade, outages, slices.Concat(outages, hostsReturn))},
		{"oneway-two-faults", large, automatic, then(oneWay, outages, slices.Concat(crashes, hostsReturn))},
		{"bad-request-fault", large, postgres, then(publish("crash"), requests, outages)},
		{"oneway-rollback-fault", large, automatic, then(oneWay, rollBack, outages)},
		{"oneway-fault-rollback", large, automatic, then(oneWay, outages, rollBack)},
		{"major-fault", large, otherMajors, then(majorUpgrade, faults)},
		{"major-request", large, otherMajors, then(majorUpgrade, slices.Concat(majorAsks, majorChanges))},
		{"major-unapproved", large, []string{"unapproved"}, then(majorUpgrade, slices.Concat(faults, requests))},
		{"major-crashes", large, []string{"no-reserve"}, then(publish(crashingMajor))},
		{"major-crashes-undo", large, reserves, then(publish(crashingMajor), undos)},
		{"major-trimmed", large, approved, then(majorUpgrade, closedStepsTrimmed)},
		{"major-two-faults", large, approved, then(majorUpgrade, hostFailures, slices.Concat(crashes, hostsReturn))},
		{"fault-undo", large, reserves, then(majorUpgrade, onceReversible(faults), majorEnds)},
		{"undo-fault", large, reserves[1:], then(majorUpgrade, undo, slices.Concat(faults, majorAsks))},
		{"incomplete-undo-fault", large, withReserve, then(majorUpgrade, undo, largeObject, outages)},
	}
}

// TestMain trades memory for time, because nearly all that the search allocates is garbage.
func TestMain(m *testing.M) {
	debug.SetGCPercent(800)
	debug.SetMemoryLimit(2 << 30)
	os.Exit(m.Run())
}

func TestSearch(t *testing.T) {
	var (
		mu                  sync.Mutex
		states, transitions int
		printed             = map[string]bool{}
	)
	t.Cleanup(func() { t.Logf("total: %d states, %d transitions", states, transitions) })
	search := func(t *testing.T, s setup, sc scenario) {
		t.Parallel()
		x := explore(s, sc.events)
		mu.Lock()
		defer mu.Unlock()
		states, transitions = states+x.states, transitions+x.transitions
		t.Logf("%d states, %d transitions", x.states, x.transitions)
		for _, c := range x.failures {
			text := c.failure.kind
			if !printed[text] {
				printed[text], text = true, c.explain(*searchFull)
			}
			t.Errorf("%d paths: %s", x.counts[c.failure.kind], text)
		}
	}
	for _, sc := range scenarios() {
		for _, engine := range sc.engines {
			s, bound := engines[engine], sc.bound
			for s.format = state.Format; s.format >= s.oldestFormat() && bound <= *searchBound; s.format-- {
				s := s
				t.Run(fmt.Sprintf("%s/%s/format%d", sc.name, engine, s.format), func(t *testing.T) { search(t, s, sc) })
				bound = min(bound+1, large)
			}
		}
	}
}
