// Package review compares a cluster with what production needs, and names the remedies.
package review

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/agent/plan/effect"
	"ferryman/dbhooks/builtin"
	"ferryman/model"
	"ferryman/render"
	"ferryman/upgrade"
)

// Topics lists the values of Finding.Topic.
var Topics = []string{"health", "failover", "durability", "hosts", "votes", "zones", "backups", "tls", "settings", "names",
	"source", "unreplicated", "desired", "pooler", "space"}

// Finding is a risk and what to do about it.
type Finding struct {
	Topic  string `json:"topic"`
	Risk   string `json:"risk"`
	Remedy string `json:"remedy"`
}

type reviewer struct {
	model.Report
	doc      model.Document
	findings []Finding
}

func (r *reviewer) add(topic, remedy, format string, args ...any) {
	r.findings = append(r.findings, Finding{topic, fmt.Sprintf(format, args...), remedy})
}

func set(assignment string) string { return "ferryman desired set " + assignment }

// Cluster returns the findings that the leader's report shows.
func Cluster(report model.Report) []Finding {
	r := &reviewer{Report: report}
	if r.State.Accepted == nil {
		r.add("health", "publish one with `ferryman desired edit`", "the cluster has no desired state")
		return r.findings
	}
	r.doc = r.State.Accepted.Document
	if w := assess.Writes(r.Report); w.Status != model.WritesAvailable && r.State.Standby == nil {
		r.add("health", "see `ferryman status`", "writes are %s: %s", w.Status, w.Reason)
	}
	for _, m := range r.members() {
		if v := r.View.Nodes[m.ID]; !v.Reachable || !m.Witness && v.HealthySince.IsZero() {
			r.add("health", "see `ferryman status`", "%s is not healthy", m.Name)
		}
		r.reviewNode(m.Name, r.View.Nodes[m.ID])
	}
	if r.State.Unmanaged != nil {
		r.add("failover", "ferryman resume", "Ferryman is paused, so it repairs nothing")
	}
	if len(r.doc.Database.Roles) > 0 {
		r.reviewRoles()
	} else if r.State.Standby == nil {
		r.reviewPrimary()
	}
	r.reviewConnections()
	r.reviewHosts()
	r.reviewSize()
	r.reviewVotes()
	r.reviewBackups()
	r.reviewSpace()
	r.reviewTLS()
	r.reviewDNS()
	r.reviewPoolers()
	r.reviewGaps()
	return r.findings
}

// reviewGaps adds the keys of the desired state that are not in effect. The other findings take the
// desired state at its word.
func (r *reviewer) reviewGaps() {
	topics := map[string]string{"database.durability": "durability", "database.syncAcrossZones": "durability",
		"database.failover": "failover", "database.tls": "tls", "backups": "backups", "dns": "names", "hosts": "hosts",
		"database.pooler": "pooler"}
	for _, g := range effect.Gaps(r.Report) {
		topic := "desired"
		for key, name := range topics {
			if model.KeysOverlap([]string{key}, g.Key) {
				topic = name
			}
		}
		if g.Key == "database.failover.mode" && r.View.Voters() < 3 {
			continue // reviewVotes reports that
		}
		r.add(topic, render.PrintableLine(g.Remedy), "%s", render.PrintableLine(g.Condition()))
	}
}

func (r *reviewer) members() []model.Member {
	return slices.SortedFunc(maps.Values(r.State.Members), func(a, b model.Member) int { return strings.Compare(a.Name, b.Name) })
}

// reviewNode adds the problems, warnings and configuration differences that a node reports. A
// difference can abort a switchover but never stops a failover, so the new primary may then reject
// applications.
func (r *reviewer) reviewNode(name string, v model.NodeView) {
	add := func(topic, format, text string) {
		risk, remedy, found := strings.CutLast(render.PrintableLine(text), "; ")
		if !found {
			remedy = "see `ferryman status`"
		}
		r.add(topic, remedy, format, name, risk)
	}
	for _, problem := range v.Status.Problems {
		add("health", "on %s: %s", problem)
	}
	if v.Status.ForgeableSource {
		r.add("source", "use https:// in source.url, or sign the desired state and set source.trusted_keys",
			"%s fetches unsigned desired states over http://, so anyone on the network path can make it run any program", name)
	}
	if host := v.Status.Host; host != nil {
		for _, problem := range host.Problems {
			add("hosts", "on %s: %s", problem)
		}
	}
	for _, svc := range v.Status.Services {
		if why := svc.Instance.Incompatible; why != "" && svc.Instance.Damaged == "" { // a warning reports damage
			add("failover", "%s is promoted only by name: %s", why+"; use the same OS release on all hosts")
		}
		for _, warning := range svc.Instance.Warnings {
			if svc.Instance.Overridden[warning] == "" {
				add("health", "on %s: %s", warning)
			}
		}
		for _, warning := range render.DetailWarnings(svc.Instance.Detail, r.Time) {
			r.add("health", "see `ferryman status`", "on %s: %s", name, render.PrintableLine(warning))
		}
		for _, advice := range svc.Instance.Advice {
			add("settings", "on %s: %s", advice)
		}
		for _, what := range svc.Instance.Lacks {
			add("failover", "%s lacks %s", what+", which the data need; install it")
		}
		for _, difference := range svc.Instance.Differs {
			add("failover", "if %s's role changes: %s", difference)
		}
	}
}

func (r *reviewer) reviewPrimary() {
	db := r.doc.Database
	if r.doc.Nodes < 2 {
		r.add("failover", set("nodes=3")+", and add the hosts", "there is no replica")
		return
	}
	if r.State.FailoverMode() != model.FailoverAutomatic {
		r.add("failover", set("database.failover.mode=automatic"),
			"failover is manual, so writes stop with the primary's host until an operator acts")
	}
	primary, _ := upgrade.GiveUpSlotCopies(r.State, r.View).Nodes[r.State.Primary.Node].Status.Service(r.State.Primary.Slot)
	for _, slot := range primary.Instance.Slots.List() {
		if slot.Usable && !slot.HeldBack && !r.State.ProtectsLogicalSlots() {
			r.add("failover", set("database.protectLogicalSlots=true"), "a failover would lose logical replication slot %s",
				render.PrintableLine(slot.Name))
		}
	}
	if upgrade.RestartsInPlace(r.State.Policy(), primary) && r.State.FailoverMode() == model.FailoverAutomatic {
		r.add("unreplicated", "remove or replicate that or, to lose it and prefer availability, "+set("rollout.primaryUpdate=switchover"),
			"only the primary has %s, so it does not switch over when its host is shut down, and a failover then waits until "+
				"its maintenance period has ended (15 minutes by default)", render.PrintableLine(strings.Join(primary.Instance.Unreplicated, ", ")))
	}
	synchronous := builtin.Resolve(db.Engine).CheckSynchronous != nil
	switch {
	case db.Parameters["appendonly"] == "no":
		r.add("durability", set("--unset database.parameters.appendonly"),
			"the AOF is off, so a power failure loses the writes since the last snapshot")
	case !synchronous, r.State.HasDefaultDurability() && r.State.Confirms() > 0:
	case db.Confirms() == 0 && r.doc.Nodes > 2:
		r.add("durability", set("database.durability=required"), "replication is asynchronous, so a failover can lose committed writes")
	case db.Confirms() == 0:
		r.add("durability", set("database.durability=preferred"), "replication is asynchronous, so a failover can lose committed writes")
	case db.Guarantees() >= r.doc.Nodes-1:
		r.add("durability", "add a node, or "+set("database.durability=preferred"),
			"commits wait for every replica, so the loss of any host blocks them")
	case !db.SyncAcrossZones && len(r.zones(isDatabaseNode)) > 1 && slices.Max(slices.Collect(maps.Values(r.zones(isDatabaseNode)))) > 1:
		r.add("durability", set("database.syncAcrossZones=true"),
			"a replica in the primary's zone can confirm commits, so the loss of that zone can lose them")
	}
}

// reviewConnections adds the running databases to which another node cannot connect. Replication
// does not show that, because replicas accept no connections for it.
func (r *reviewer) reviewConnections() {
	for _, m := range r.members() {
		v, from, why := r.View.Nodes[m.ID], []string(nil), ""
		own, _ := v.Status.Service(r.State.Primary.Slot)
		stopped := r.State.Major.Holds(m.ID) // such as the reserve
		if stopped || !v.Reachable || v.HealthySince.IsZero() || r.Time.Sub(v.HealthySince) < connectionGrace {
			continue
		}
		for _, other := range r.members() {
			svc, _ := r.View.Nodes[other.ID].Status.Service(own.Slot)
			if failure := svc.PeerError(own.Address); failure != "" && r.View.Nodes[other.ID].Reachable {
				from, why = append(from, other.Name), failure
			}
		}
		if len(from) > 0 {
			r.add("failover", "check the firewall and the listen address of "+m.Name, "%s cannot connect to the database on %s (%s), "+
				"and so could not replicate from it as the primary", strings.Join(from, " and "), m.Name, render.PrintableLine(why))
		}
	}
}

// connectionGrace is how long the other nodes may take to notice that a database has started.
const connectionGrace = 5 * time.Second

func (r *reviewer) reviewRoles() {
	for _, m := range r.members() {
		if m.Unreplicated != "" {
			r.add("unreplicated", "convert them with ALTER TABLE ... ENGINE=NDB", "only %s has %s, and no backup contains them",
				m.Name, render.PrintableLine(m.Unreplicated))
		}
	}
	for _, role := range builtin.Resolve(r.doc.Database.Engine).Roles {
		switch spec := r.doc.Database.Roles[role.Name]; {
		case role.Grouped && spec.Replicas == 1:
			r.add("durability", "restore a backup into a cluster with replicas: 2", "the %s nodes keep only one copy of each row", role.Name)
		case spec.Count == 1:
			r.add("failover", set("database.roles."+role.Name+".count=2"), "there is only one %s node", role.Name)
		}
	}
}

func (r *reviewer) reviewHosts() {
	if halt := r.State.HostsHalt; halt != nil {
		r.add("hosts", "fix the cause, then run `ferryman hosts continue`", "no host is updated: %s", render.PrintableLine(halt.Reason))
	}
	for _, m := range r.members() {
		if why := r.View.Nodes[m.ID].Status.Host.WhyReboot(); why != "" {
			r.add("hosts", "run `ferryman hosts run` on that host", "%s needs a reboot: %s", m.Name, render.PrintableLine(why))
		}
	}
	// Hosts that the operator has created may be patched in other ways.
	provisioned := r.View.Hosts.IsProvisioned()
	if names := r.WithoutUpdateProgram(); len(names) > 0 && (provisioned || r.doc.Hosts.Generation > 0) {
		r.add("hosts", "install /etc/ferryman/host-update there, or replace the hosts by changing provisioning.template",
			"`ferryman hosts roll` cannot patch %s, for lack of an update program", strings.Join(names, ", "))
	}
	for _, differing := range r.DifferingPackages() {
		r.add("hosts", "update all hosts with `ferryman hosts roll`", "the hosts differ in %s", render.PrintableLine(differing))
	}
}

func isDatabaseNode(m model.Member) bool { return !m.Witness }

// zones counts the matching members in each zone.
func (r *reviewer) zones(matches func(model.Member) bool) map[string]int {
	count := map[string]int{}
	for _, m := range r.State.Members {
		if matches(m) {
			count[m.Zone]++
		}
	}
	return count
}

func (r *reviewer) reviewVotes() {
	const addWitness = "add a witness with `ferryman quickstart --join HOST --witness`"
	voters, total := r.zones(func(m model.Member) bool { return r.View.Raft[m.ID] == model.Voter }), 0
	for _, n := range voters {
		total += n
	}
	if total < 3 {
		r.add("votes", addWitness, "the agents have fewer than three votes, so the loss of one host can stop all failover and repair")
	}
	switch databases := r.zones(isDatabaseNode); {
	case r.zones(func(model.Member) bool { return true })[""] > 0:
		r.add("zones", "set node.zone in each agent's configuration, then raise agent.restartGeneration",
			"some nodes have no zone, so votes and rollouts cannot allow for the loss of a rack or site")
	case len(databases) == 1:
		r.add("zones", "place a database node in another zone", "all database nodes are in one zone")
	case total >= 3:
		for _, zone := range slices.Sorted(maps.Keys(voters)) {
			if 2*voters[zone] >= total {
				r.add("zones", addWitness+" in a third zone", "zone %s has %d of %d votes, so there is no failover if it is lost",
					zone, voters[zone], total)
			}
		}
	}
}

func (r *reviewer) reviewBackups() {
	sets := slices.DeleteFunc(r.State.BackupSets(), func(b *model.BackupSet) bool { return !b.Writable })
	if len(sets) == 0 && r.State.Standby == nil {
		r.add("backups", "run `ferryman backups enable`, as docs/backups/schedules.md describes",
			"Ferryman takes no backups, and replicas repeat every mistake")
	}
	for _, b := range sets {
		status, flag := assess.BackupsOf(r.Report, b.Second), ""
		if b.Second {
			flag = " --second"
		}
		for _, problem := range status.Problems {
			r.add("backups", "see `ferryman backups list"+flag+"`", "%s", problem)
		}
		if status.Last == nil {
			r.add("backups", "ferryman backups create"+flag, "there is no backup in %s yet", b.Repository)
		} else if status.Unproven {
			r.add("backups", b.VerifyCommand(), "the backups in %s are unproven: Ferryman has never been tested "+
				"with %s's own programs, and no test restore has passed in this cluster",
				b.Repository, builtin.Resolve(r.doc.Database.Engine).Title)
		} else if status.Verified == nil && status.Checked == nil {
			r.add("backups", b.VerifyCommand(), "no backup in %s has been restored as a test", b.Repository)
		}
	}
}
