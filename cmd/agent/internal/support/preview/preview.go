// Package preview describes what a new desired state would do to a cluster.
package preview

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"ferryman/agent/plan"
	"ferryman/agent/source"
	"ferryman/agent/state"
	"ferryman/cmd/agent/internal/support/edit"
	"ferryman/dbhooks/builtin"
	"ferryman/dbhooks/engine"
	"ferryman/model"
	"ferryman/render"
)

// Preview is what publishing a desired state would do.
type Preview struct {
	Changes  []edit.Change `json:"changes"`
	Effects  []string      `json:"effects,omitempty"`
	Warnings []string      `json:"warnings,omitempty"`
	// Blockers would keep the rollout from updating any database. Check finds them.
	Blockers []string `json:"blockers,omitempty"`
	// Unchecked lists the preflight checks that Check could not make, or only in part.
	Unchecked []string `json:"unchecked,omitempty"`
	// Decision holds the first steps. Later ones depend on their outcomes.
	Decision model.Decision `json:"decision"`

	after          model.Report       // with the desired state accepted
	repositories   []model.Repository // to which backups would move
	addsRepository bool
}

// New applies doc to a copy of the cluster's state and runs the planner on the result. It
// returns the error with which the cluster would refuse doc. Signatures are not verified.
func New(r model.Report, doc model.Document, envelope []byte) (Preview, error) {
	before := r.State
	next := model.Accepted{Document: doc, Digest: source.Digest(doc), Envelope: envelope}
	var old model.Accepted
	if before.Accepted != nil {
		old = *before.Accepted
	}
	descriptor := builtin.Get(doc.Database.Engine)
	from, to := old.Document.Database.Parameters, doc.Database.Parameters
	err := cmp.Or(state.CheckApplicable(before, r.View, doc), checkSynchronous(descriptor, old.Document.Database, doc.Database))
	if err != nil {
		return Preview{}, err
	}
	if old.Digest != next.Digest || state.ChangesBeyondDigest(before, next) {
		r.State, _, err = state.Apply(before, state.Command{At: r.Time, Accept: &next})
		if err = cmp.Or(err, state.CheckOmissions(before, doc)); err != nil {
			return Preview{}, err
		}
	}
	major := NeedsMajorUpgrade(r, r.State.Desired(model.PartDatabase))
	p := Preview{Effects: effects(before, r.State, major), Warnings: render.SettingsWarnings(r), after: r}
	if major && old.Digest == next.Digest { // `ferryman plan` describes the upgrade in progress
		p.Effects = nil
	}
	if before.Accepted != nil && (doc.Nodes > old.Document.Nodes || doc.Provisioning.Template != old.Document.Provisioning.Template) {
		if c := plan.PreviewCopies(r).NewNode; c.Method != "" {
			p.Effects = append(p.Effects, "each new node restores the newest backup, which "+c.String())
		}
	}
	p.Warnings = append(p.Warnings, majorWarnings(before, r.State)...)
	p.Warnings = append(p.Warnings, render.DowngradeWarnings(r.State)...)
	if !major { // a major upgrade neither restarts the primary in place nor switches over
		p.Warnings = append(p.Warnings, render.UnreplicatedWarnings(r)...)
	}
	p.Warnings = append(p.Warnings, redundancyWarnings(before, r.State)...)
	p.Warnings = append(p.Warnings, quarantineWarnings(r.State, doc.Database)...)
	p.Warnings = append(p.Warnings, repetitionWarnings(before, r.State)...)
	p.Warnings = append(p.Warnings, source.Warnings(doc)...)
	p.Warnings = append(p.Warnings, tlsWarnings(before.TLSPolicy(), r.State.TLSPolicy())...)
	for _, name := range before.DNSPolicy().Names() {
		if !slices.Contains(r.State.DNSPolicy().Names(), name) {
			p.Warnings = append(p.Warnings, "Ferryman will no longer update "+name+", or issue certificates for it; move "+
				"its clients first, and then delete its records")
		}
	}
	if descriptor.ParameterWarnings != nil && before.Accepted != nil && r.State.Standby == nil {
		p.Warnings = append(p.Warnings, descriptor.ParameterWarnings(from, to)...)
	}
	if len(old.Envelope) > 0 && len(envelope) == 0 {
		p.Warnings = append(p.Warnings, "this cluster requires a signed desired state; see `ferryman desired sign`")
	}
	p.repositories = changedRepositories(before, r.State)
	p.addsRepository = len(r.State.BackupSets()) > len(before.BackupSets())
	p.Decision = firstDecision(r)
	if doc.Database.Confirms() > old.Document.Database.Confirms() { // it would describe the old setting
		p.Decision.Waits = slices.DeleteFunc(p.Decision.Waits, func(w model.Wait) bool {
			return w.Code == "unprotected-writes"
		})
	}
	p.Changes, err = edit.Diff(old.Document, r.State.Accepted.Document)
	return p, err
}

// checkSynchronous returns the new conflicts between the parameters and the durability, which would
// block the rollout on every host.
func checkSynchronous(descriptor engine.Descriptor, from, to model.Database) error {
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(to.Parameters)) {
		value := to.Parameters[name]
		old, set := from.Parameters[name]
		changed := !set || old != value
		if (changed || from.Confirms() == 0) && to.Confirms() > 0 && descriptor.CheckSynchronous != nil {
			errs = append(errs, descriptor.CheckSynchronous(name, value))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("%w: %w", model.ErrInvalid, err)
	}
	return nil
}

// quarantineWarnings warns if db names a quarantined release, as it does after an undone upgrade.
func quarantineWarnings(s model.State, db model.Database) []string {
	for _, q := range s.Quarantined {
		if q.Key == db.Engine+"/"+db.Version {
			return []string{fmt.Sprintf("database.version names the quarantined release %s, so the rollout will halt; "+
				"set it to the running version too, or run `ferryman rollout lift %[1]s`", q.Key)}
		}
	}
	return nil
}

// redundancyWarnings describes the failures that the cluster survives before a change of its size
// or durability, but not after, and the restarts that it cannot hide from clients.
func redundancyWarnings(before, after model.State) (warnings []string) {
	if before.Accepted == nil || after.Topology != nil {
		return nil
	}
	witnesses := 0
	for _, m := range after.Members {
		if m.Witness {
			witnesses++
		}
	}
	was, will := before.Accepted.Document, after.Accepted.Document
	const quorumSurvivesOne = 3
	if was.Nodes+witnesses >= quorumSurvivesOne && will.Nodes+witnesses < quorumSurvivesOne {
		warnings = append(warnings, "with fewer than three nodes the agents have no quorum after the loss "+
			"of a host, so there can be no automatic failover; keep a third node, or add a witness")
	}
	needsAll := func(doc model.Document) bool {
		replicas := doc.Nodes - 1
		for name, settings := range doc.NodeSettings {
			if m, ok := after.Member(name); ok && !m.Witness && !settings.Synchronous() {
				replicas--
			}
		}
		if remote := remoteSynchronous(after, doc); doc.Database.SyncAcrossZones && remote >= doc.Database.Confirms() {
			replicas = min(replicas, remote)
		}
		return doc.Database.Guarantees() > 0 && doc.Database.Guarantees() >= replicas
	}
	mayRestart := !before.Desired(model.PartDatabase).Target.Equal(after.Desired(model.PartDatabase).Target)
	if needsAll(will) && (!needsAll(was) || mayRestart) {
		warnings = append(warnings, "commits will need every replica that may be synchronous, so they will "+
			"block while one of them or the primary is down or restarting; add a node, lower "+
			"database.syncReplicas, or use durability: preferred")
	}
	return warnings
}

// remoteSynchronous counts the members outside the primary's zone that may be synchronous under
// doc.
func remoteSynchronous(s model.State, doc model.Document) (count int) {
	home := s.Members[s.Primary.Node].Zone
	for _, m := range s.Members {
		if !m.Witness && home != "" && m.Zone != "" && m.Zone != home && doc.NodeSettings[m.Name].Synchronous() {
			count++
		}
	}
	return count
}

// firstDecision runs the planner past bookkeeping transitions, until it has steps or only waits.
func firstDecision(r model.Report) (d model.Decision) {
	const maxRounds = 8
	for range maxRounds {
		next := plan.Next(r.State, r.View, r.Time)
		d.Steps, d.Waits, d.Transitions = next.Steps, next.Waits, append(d.Transitions, next.Transitions...)
		after, _, err := state.Apply(r.State, state.Command{At: r.Time, Transitions: next.Transitions})
		if err != nil || len(next.Transitions) == 0 || len(next.Steps) > 0 {
			break
		}
		r.State = after
	}
	return d
}

// effects describes the disruption that going from before to after involves.
func effects(before, after model.State, major bool) (lines []string) {
	add := func(happens bool, format string, args ...any) {
		if happens {
			lines = append(lines, fmt.Sprintf(format, args...))
		}
	}
	add(!before.Desired(model.PartAgents).Target.Equal(after.Desired(model.PartAgents).Target),
		"the agents will be restarted in turn; the databases keep running")
	packages := after.Desired(model.PartDatabase).PackagesSince(before.Complete[model.PartDatabase])
	add(len(packages) > 0, "%s will be installed on every database host", strings.Join(packages, ", "))
	packages = before.Complete[model.PartDatabase].PackagesSince(after.Desired(model.PartDatabase))
	add(len(packages) > 0 && !major, "new hosts will no longer get %s, and cannot serve what needs that", strings.Join(packages, ", "))
	template := after.Desired(model.PartDatabase).Template
	add(before.Desired(model.PartDatabase).Template != template && (before.Rollout.Open() || before.Complete[model.PartDatabase].Template != template),
		"every host will be replaced in turn by one of template %q, the primary last", template)
	from, to := before.Desired(model.PartDatabase).Target, after.Desired(model.PartDatabase).Target
	if deployed, ok := before.Complete[model.PartDatabase]; ok && after.Topology == nil && !before.Rollout.Open() {
		from = deployed.Target // after a rollback or an undo, the desired version is not the one that runs
	}
	restart := from.Version != to.Version || from.RestartGeneration != to.RestartGeneration
	if after.Topology != nil {
		lines = append(lines, roleEffects(before, after)...)
	} else if major {
		lines = append(lines, majorEffects(after)...)
	} else {
		add(from.Version != to.Version, "version %s will be installed on every node", to.Version)
		if from.Version == "" && to.Version != "" && from.RestartGeneration == to.RestartGeneration {
			add(true, "every database will be restarted in turn, the primary last, unless it already runs that package")
		} else {
			add(restart, "every database will be restarted in turn, the primary last")
		}
		add(!restart && !maps.Equal(from.Parameters, to.Parameters),
			"parameters will be applied node by node, with a restart if the database requires one")
	}
	if before.Accepted != nil {
		was, will := before.Accepted.Document.Nodes, after.Accepted.Document.Nodes
		add(will > was, "the cluster will grow from %d to %d nodes", was, will)
		add(will < was, "the cluster will shrink from %d to %d nodes", was, will)
	}
	add(!before.WantsStop() && after.WantsStop(), "all databases will be stopped, and serve no client until `stopped` is removed")
	add(before.WantsStop() && !after.WantsStop(), "the databases will be started")
	add(after.Pass.Open() && before.HostPolicy().Generation != after.HostPolicy().Generation,
		"every host will run its update program in turn and may reboot, the primary last")
	add(before.FailoverMode() != after.FailoverMode(), "failover will be %s", after.FailoverMode())
	return lines
}

// Print writes the changes, effects, warnings and results of the checks.
func (p Preview) Print(w io.Writer) error {
	var out strings.Builder
	if len(p.Changes) == 0 {
		fmt.Fprintln(&out, "no differences from the active desired state")
	}
	for _, change := range p.Changes {
		fmt.Fprintln(&out, change)
	}
	for _, effect := range p.Effects {
		fmt.Fprintln(&out, "effect:", effect)
	}
	for _, warning := range p.Warnings {
		fmt.Fprintln(&out, "warning:", warning)
	}
	for _, what := range p.Unchecked {
		fmt.Fprintln(&out, "not checked:", what)
	}
	for _, why := range p.Blockers {
		fmt.Fprintln(&out, "blocked:", why)
	}
	_, err := fmt.Fprintln(w, out.String())
	return err
}

// roleEffects describes what going from before to after does to a database with a topology.
func roleEffects(before, after model.State) (lines []string) {
	from, to := before.Desired(model.PartDatabase).Target, after.Desired(model.PartDatabase).Target
	var restarted []string
	for _, role := range after.Topology.Roles {
		spec := after.Accepted.Document.Database.Roles[role.Name]
		have, version := len(after.Topology.OfRole(role.Name)), to.For(role.Name).Version
		installs := version != "" && version != from.For(role.Name).Version
		if running := before.Complete[model.PartDatabase].Target.For(role.Name).Version; have > 0 &&
			role.NoDowngrade && isOlder(version, running) {
			return []string{fmt.Sprintf("the rollout will be blocked, because the %s role cannot be downgraded "+
				"from version %s; set database.roles.%[1]s.version to keep that version", role.Name, running)}
		}
		if have > 0 && installs {
			lines = append(lines, fmt.Sprintf("the %s role will run version %s", role.Name, version))
		}
		if have > 0 && (installs || from.RestartGeneration != to.RestartGeneration) {
			restarted = append(restarted, role.Name)
		}
		changed := !maps.Equal(model.ParametersOf(from.Parameters, role.Name), model.ParametersOf(to.Parameters, role.Name))
		if role.Clients && have == 1 && (slices.Contains(restarted, role.Name) || changed || addsPeers(after)) {
			lines = append(lines, "clients cannot connect while the only "+role.Name+" service restarts")
		}
		switch change := fmt.Sprintf("the %s role will go from %d to %d services", role.Name, have, spec.Count); {
		case spec.Count == have:
		case role.Clients && spec.Count == 0:
			lines = append(lines, change+": its clients will no longer be able to connect")
		case role.Grouped && spec.GroupSize() == after.Topology.Replicas:
			lines = append(lines, change+": the existing services will be restarted in turn, and the data "+
				"redistributed; an added node group cannot be removed", redistributionCost)
		default:
			lines = append(lines, change)
		}
	}
	if len(restarted) > 0 {
		lines = append(lines, "services will be restarted one at a time: "+strings.Join(restarted, ", then "))
	}
	if !maps.Equal(from.Parameters, to.Parameters) {
		lines = append(lines, "parameters will be applied one service at a time; some need a restart, and some "+
			"make each data node copy its data again")
	}
	if limit := after.Policy().MaxUnavailable; limit > 1 && !from.Equal(to) {
		lines = append(lines, fmt.Sprintf("as an exception, up to %d data nodes of different groups will "+
			"restart together (rollout.maxUnavailable)", limit))
	}
	return lines
}

// addsPeers reports whether s adds non-client services, which client services must restart to see.
func addsPeers(s model.State) bool {
	return slices.ContainsFunc(s.Topology.Roles, func(role model.RoleTraits) bool {
		return !role.Clients && s.Accepted.Document.Database.Roles[role.Name].Count > len(s.Topology.OfRole(role.Name))
	})
}

// isOlder reports whether a and b are versions such as 9.7.2, and a is the lower one.
func isOlder(a, b string) bool {
	var x, y [3]int
	_, errA := fmt.Sscanf(a, "%d.%d.%d", &x[0], &x[1], &x[2])
	_, errB := fmt.Sscanf(b, "%d.%d.%d", &y[0], &y[1], &y[2])
	return errA == nil && errB == nil && slices.Compare(x[:], y[:]) < 0
}

const redistributionCost = "while a table is redistributed, which takes about 10 seconds even if it is small, " +
	"all queries on it wait on the SQL node that does the work; on the others they wait for a few " +
	"seconds if the table has triggers"

// tlsWarnings names the changes after which verifying clients can fail.
func tlsWarnings(before, after model.TLSPolicy) (warnings []string) {
	if before.Managed && !after.Managed {
		return []string{"Ferryman will no longer issue or renew the databases' certificates; " +
			"clients that verify them will fail unless you install your own"}
	}
	for _, name := range before.Names {
		if !slices.Contains(after.Names, name) {
			warnings = append(warnings, "database.tls.names no longer has "+name+
				"; keep it in the list if clients verify the server under that name")
		}
	}
	return warnings
}
