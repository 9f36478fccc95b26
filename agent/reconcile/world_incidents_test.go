package reconcile_test

import (
	"math/rand/v2"
	"slices"

	"ferryman/model"
)

// An incident is an event from outside the cluster: a fault, a request or a new desired state.
type incident struct {
	turn    int
	name    string
	node    string // "-" if the incident has none
	variant uint64 // determines durations and other details
}

// An incidentType describes the incidents of one name. Apply does nothing if the incident is
// impossible at that moment.
type incidentType struct {
	name    string
	rate    int              // per 10,000 turns
	scale   func(*world) int // returns the percentage of rate that applies in a world
	hasNode bool
	apply   func(*world, *simNode)
}

func onNode(name string, rate int, scale func(*world) int, apply func(*world, *simNode)) incidentType {
	return incidentType{name, rate, scale, true, apply}
}

func onCluster(name string, rate int, scale func(*world) int, apply func(*world)) incidentType {
	return incidentType{name, rate, scale, false, func(w *world, _ *simNode) { apply(w) }}
}

func onlyIf(has func(*world) bool) func(*world) int {
	return func(w *world) int {
		if has(w) {
			return 100
		}
		return 0
	}
}

// everywhere is the scale of an incident that can occur in every world. It returns a lower
// percentage for a world with automatic failover, whose turns are shorter and so more numerous.
func everywhere(w *world) int {
	if w.auto {
		return 32
	}
	return 100
}

var (
	withLease    = onlyIf(func(w *world) bool { return w.auto })
	withDisks    = onlyIf(func(w *world) bool { return w.disks })
	withResyncs  = onlyIf(func(w *world) bool { return w.disks && w.resyncs })
	withSettings = onlyIf(func(w *world) bool { return w.eventful })
	withRoles    = onlyIf(func(w *world) bool { return w.kind == kindRoles })
	withControls = onlyIf(func(w *world) bool { return w.controls })
	withBackups  = onlyIf(func(w *world) bool { return w.archivist != nil })
	withStandby  = onlyIf(func(w *world) bool { return w.controls && w.kind == kindStops && w.archivist == nil })
)

// Stored regressions refer to these names.
var incidentTypes = slices.Concat([]incidentType{
	onNode("reboot-host", 60, everywhere, (*world).rebootHost),
	onNode("destroy-host", 46, everywhere, (*world).destroyHost),
	onNode("crash-agent", 93, everywhere, (*world).crashAgent),
	onNode("crash-database", 93, everywhere, (*world).crashDatabase),
	onNode("isolate-host", 93, everywhere, (*world).isolateHost),
	onCluster("reconnect-hosts", 93, everywhere, (*world).reconnectHosts),
	onCluster("depose-leader", 93, everywhere, (*world).deposeLeader),
	onCluster("publish-size", 37, everywhere, (*world).publishSize),
	onCluster("publish-restart", 37, everywhere, (*world).publishRestart),
	onCluster("publish-agents", 37, everywhere, (*world).publishAgents),

	onNode("drop-messages", 31, withLease, (*world).dropMessages),
	onNode("cut-from-leader", 62, withLease, (*world).cutFromLeader),
	onCluster("split-network", 31, withLease, (*world).splitNetwork),
	onCluster("delay-grants", 62, withLease, (*world).delayGrants),
	onNode("suspend-agent", 31, withLease, (*world).suspendAgent),
	onCluster("suspend-leader", 31, withLease, (*world).suspendLeader),
	onNode("suspend-guard", 31, withLease, (*world).suspendGuard),
	onNode("kill-guard", 31, withLease, (*world).killGuard),
	onNode("hang-database", 31, withLease, (*world).hangDatabase),
	onCluster("crash-primary", 20, withLease, (*world).crashPrimary),
	onCluster("publish-failover-mode", 31, withLease, (*world).publishFailoverMode),
	onCluster("publish-lease-ttl", 62, withLease, (*world).publishLeaseTTL),
	onCluster("request-failover", 31, withLease, (*world).requestFailover),
	onCluster("force-failover", 10, withLease, (*world).forceFailover),
	onNode("close-port", 31, withLease, (*world).closePort),
	onNode("lose-packets", 15, withLease, (*world).losePackets),

	onNode("fill-disk", 50, withDisks, (*world).fillDisk),
	onCluster("blackout", 33, withDisks, (*world).blackout),
	onCluster("blackout-except-replica", 67, withResyncs, (*world).blackoutExceptReplica),
	onNode("change-collation", 15, withLease, (*world).changeCollation),
	onNode("refuse-login", 125, withSettings, (*world).refuseLogin),
	onCluster("publish-node-settings", 125, withSettings, (*world).changeSettings),

	onCluster("blackout-roles", 25, withRoles, (*world).blackoutRoles),
	onNode("damage-files", 50, withRoles, (*world).damageFiles),
	onNode("request-leave", 25, withRoles, (*world).requestLeave),
	onCluster("publish-roles", 125, withRoles, (*world).publishSize),

	onNode("schedule-switchover", 50, withControls, (*world).scheduleSwitchover),
	onCluster("resume-management", 300, withControls, (*world).resumeManagement),
	onNode("switch-over-by-hand", 800, withControls, (*world).switchOverByHand),
	onNode("need-upkeep", 100, withControls, (*world).needUpkeep),
	onCluster("demote-cluster", 80, withStandby, (*world).demoteCluster),
	onCluster("promote-cluster", 200, withStandby, (*world).promoteCluster),

	onCluster("break-repository", 67, withBackups, (*world).breakRepository),
	onCluster("damage-backup", 67, withBackups, (*world).damageBackup),
	onNode("request-restore", 200, withBackups, (*world).requestRestore),
	onCluster("interrupt-restore", 833, withBackups, (*world).interruptRestore),
},
	versionChanges(19, "1", "2", "3", "4"),
	requests(9, everywhere, false, model.RequestPause, model.RequestResume, model.RequestAbort,
		model.RequestUndo, model.RequestRestart, model.RequestContinue, model.RequestFreeze,
		model.RequestUnfreeze, model.RequestLift),
	requests(9, everywhere, true, model.RequestSwitchover),
	requests(100, withControls, true, model.RequestRestartNode, model.RequestReinit),
	requests(50, withControls, true, model.RequestCancelRestart, model.RequestCancelReinit),
	requests(40, withControls, false, model.RequestCancelSwitchover, model.RequestUnmanage),
	requests(33, withBackups, false, model.RequestFullBackup, model.RequestVerifyBackup),
	requests(250, withBackups, false, model.RequestCancelRestore),
)

func versionChanges(rate int, versions ...string) (types []incidentType) {
	for _, version := range versions {
		types = append(types, onCluster("publish-version-"+version, rate, everywhere, func(w *world) {
			w.counts["documents"]++
			w.doc.Database.Version = w.version(version)
			w.publish()
		}))
	}
	return types
}

// requests returns an incident type for each kind of operator request. The requests bypass the
// command line's validation, because the planner must not rely on it.
func requests(rate int, scale func(*world) int, hasNode bool, kinds ...model.RequestKind) (types []incidentType) {
	for _, kind := range kinds {
		types = append(types, incidentType{"request-" + string(kind), rate, scale, hasNode, func(w *world, n *simNode) {
			r := model.Request{Kind: kind}
			if hasNode {
				r.Node = n.name
			}
			if kind == model.RequestFullBackup || kind == model.RequestVerifyBackup {
				r.Second = w.picksSecond()
			}
			if kind == model.RequestFullBackup { // the requests of a backup share one incident
				r.Kind = []model.RequestKind{kind, model.RequestBackup, model.RequestListBackups}[w.turns%3]
			}
			if kind == model.RequestLift {
				r.Release = "demodb/" + w.version("3")
			}
			w.request(r)
		}})
	}
	return types
}

// drawIncidents chooses the incidents of the current turn.
func (w *world) drawIncidents() {
	for _, t := range w.withHostIncidents(w.possibleIncidents()) {
		if w.rng.IntN(100*10_000) >= t.rate*t.scale(w) {
			continue
		}
		in := incident{turn: w.turns, name: t.name, node: "-", variant: w.rng.Uint64N(1000)}
		if t.hasNode {
			in.node = w.nodes[w.rng.IntN(len(w.nodes))].name
			if p := w.primary(); p != nil && w.auto && w.rng.IntN(2) == 0 { // it holds the lease
				in.node = p.name
			}
		}
		w.incidents = append(w.incidents, in)
	}
}

// injectIncidents applies the incidents of the current turn. Each incident uses its own random
// generator, so replaying a list of incidents reproduces the timing of the original run.
func (w *world) injectIncidents() {
	defer func(timing *rand.Rand) { w.rng = timing }(w.rng)
	if w.rng = w.chaos; w.chaos != nil {
		w.drawIncidents()
	}
	for _, in := range w.incidents {
		if in.turn != w.turns {
			continue
		}
		t, n := findIncidentType(in.name), w.byAddress(in.node+":5000")
		if !t.hasNode || n != nil && !n.gone && n.alive {
			w.log("incident: %s %s", in.name, in.node)
			w.rng = rand.New(rand.NewPCG(in.variant, 0))
			t.apply(w, n)
		}
	}
}

// findIncidentType returns nil for an unknown name.
func findIncidentType(name string) *incidentType {
	for _, types := range [][]incidentType{incidentTypes, majorIncidentTypes, hostIncidentTypes, stopIncidentTypes, templateIncidentTypes,
		rotationIncidentTypes} {
		if i := slices.IndexFunc(types, func(t incidentType) bool { return t.name == name }); i >= 0 {
			return &types[i]
		}
	}
	return nil
}
