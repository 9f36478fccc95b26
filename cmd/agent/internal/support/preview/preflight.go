package preview

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"ferryman/agent/plan"
	"ferryman/agent/rpc"
	"ferryman/agent/state"
	"ferryman/model"
	"ferryman/render"
	"ferryman/upgrade"
)

// Verdict is what a node answered to a preflight step.
type Verdict struct {
	model.Result
	// Unchecked says why the check was not made, or is empty.
	Unchecked string

	doubts []string // objections that the new version may not share
}

// Ask runs a preflight step on its node without committing it.
func Ask(ctx context.Context, agent rpc.Preflighter, st model.Step, envelope []byte) Verdict {
	return request(ctx, agent, rpc.PreflightRequest{Node: st.Node, Service: st.Service, Args: st.Args, Envelope: envelope})
}

func request(ctx context.Context, agent rpc.Preflighter, req rpc.PreflightRequest) Verdict {
	result, err := agent.Preflight(ctx, req)
	switch {
	case err == nil:
		return Verdict{Result: result}
	case errors.Is(err, context.DeadlineExceeded):
		return Verdict{Unchecked: "there was no response in time; increase --timeout"}
	}
	return Verdict{Unchecked: model.TrimRefusal(err).Error()}
}

// Check runs the preflight checks with which the rollout would begin, and adds their results to p.
func (p *Preview) Check(ctx context.Context, agent rpc.Preflighter) {
	defer p.checkRepositories(ctx, agent) // last, because a slow one can use up the time
	r := p.after
	from, deployed := r.State.Complete[model.PartDatabase]
	if !deployed { // a first installation has no server to ask
		return
	}
	if NeedsMajorUpgrade(r, r.State.Desired(model.PartDatabase)) {
		p.Blockers = append(p.Blockers, majorBlockers(r.State)...)
		if !r.State.Major.Undecided() {
			p.Unchecked = append(p.Unchecked, "the schema, extensions, parameters and disk space; the rehearsal checks them")
		}
		return
	}
	if why := whyNotLowered(r.State); why != "" {
		p.Blockers = append(p.Blockers, why)
		return
	}
	if desired := r.State.Desired(model.PartDatabase); len(desired.PackagesSince(from)) > 0 {
		p.Unchecked = append(p.Unchecked, "the new packages, and whatever may need them; the rollout checks them before any restart")
		return
	}
	steps, waits := rolloutPreflights(r)
	verdicts := make([]Verdict, len(steps))
	var calls sync.WaitGroup
	for i, st := range steps {
		calls.Go(func() { verdicts[i] = p.ask(ctx, agent, st) })
	}
	calls.Wait()
	for _, w := range waits {
		if w.Code == "preflight" {
			p.Blockers = append(p.Blockers, w.Reason)
		}
	}
	for i, st := range steps {
		p.addVerdict(st, verdicts[i])
	}
	to := r.State.Desired(model.PartDatabase).Target
	if to.Equal(from.Target) {
		return
	}
	for _, m := range render.Members(r) {
		if why := whyNotAsked(r, m, steps, waits); why != "" {
			p.Unchecked = append(p.Unchecked, NotMade(m.Name, why))
		}
	}
	if len(steps)+len(p.Blockers)+len(p.Unchecked) == 0 {
		p.Unchecked = []string{"no preflight check was made, because no database needs or can answer one now"}
	}
}

// ask runs one of the rollout's preflight steps. A node that has not downloaded the new release
// checks the parameters with its old programs, which may not know a new parameter. An objection is
// then a blocker only if it also applies to the current parameters, and otherwise a doubt.
func (p *Preview) ask(ctx context.Context, agent rpc.Preflighter, st model.Step) Verdict {
	v := Ask(ctx, agent, st, p.after.State.Accepted.Envelope)
	status := p.after.View.Nodes[st.Node].Status
	svc, _ := status.Service(st.Service)
	if release := st.Args.Release; len(v.Blockers) == 0 || release == nil || release.Archive == nil ||
		slices.Contains(status.Staged, release.Digest()) || maps.Equal(svc.Selected.Parameters, st.Args.Parameters) {
		return v
	}
	st.Args.Parameters = svc.Selected.Parameters
	current, objections := Ask(ctx, agent, st, nil), v.Blockers
	v.Blockers = nil
	for _, why := range objections {
		if slices.Contains(current.Blockers, why) {
			v.Blockers = append(v.Blockers, why)
		} else {
			v.doubts = append(v.doubts, why)
		}
	}
	return v
}

// whyNotAsked explains why steps lacks a preflight check for a database on m that the rollout will
// change. It returns "" if no check is missing.
func whyNotAsked(r model.Report, m model.Member, steps []model.Step, waits []model.Wait) string {
	node := r.View.Nodes[m.ID]
	if len(m.Services) > 0 && !node.Reachable {
		return "its agent is unreachable"
	}
	target := r.State.Desired(model.PartDatabase).Target
	for _, svc := range node.Status.Services {
		asked := slices.ContainsFunc(steps, func(st model.Step) bool { return st.Node == m.ID && st.Service == svc.Slot })
		if asked || !svc.Traits.Can(model.OpPreflight) || upgrade.Selects(svc, target.For(svc.Tier)) {
			continue
		}
		i := slices.IndexFunc(waits, func(w model.Wait) bool { return w.Node == m.ID && w.Rule == model.RuleUpgrade })
		switch {
		case i >= 0 && waits[i].Code == "preflight":
			return "" // reported as a blocker
		case !svc.Instance.Running:
			return "service " + svc.Slot + " is not running"
		case i >= 0:
			return waits[i].Reason
		}
		return "the rollout would not begin on that node yet"
	}
	return ""
}

// NotMade says why the preflight check on the named node was not made.
func NotMade(node, why string) string {
	return "the preflight check on " + node + " was not made: " + why
}

func (p *Preview) addVerdict(st model.Step, v Verdict) {
	name, status := p.after.State.Members[st.Node].Name, p.after.View.Nodes[st.Node].Status
	if len(status.Services) > 1 {
		name += " (service " + st.Service + ")"
	}
	for _, why := range v.Blockers {
		p.Blockers = append(p.Blockers, "the preflight check on "+name+" failed: "+why)
	}
	for _, why := range v.doubts {
		p.Warnings = append(p.Warnings, "the current version on "+name+" rejects the parameters, and version "+
			st.Args.Version+" may too: "+why)
	}
	if v.Unchecked != "" {
		p.Unchecked = append(p.Unchecked, NotMade(name, v.Unchecked))
	} else if release := st.Args.Release; release != nil && !slices.Contains(status.Staged, release.Digest()) {
		p.Unchecked = append(p.Unchecked, fmt.Sprintf("the programs of version %s were not tested on %s, "+
			"which has not downloaded them yet", st.Args.Version, name))
	}
	if len(v.Unreplicated) > 0 { // newer than the status
		outdated := render.UnreplicatedWarnings(p.after)
		p.Warnings = slices.DeleteFunc(p.Warnings, func(w string) bool { return slices.Contains(outdated, w) })
		p.Warnings = append(p.Warnings, render.UnreplicatedWarnings(p.after, v.Unreplicated...)...)
	}
	oneWay := "the previous version cannot read the data of version " + st.Args.Version + ", so a rollback " +
		"will be impossible once the primary runs it"
	if v.NoReturn && len(v.Blockers) == 0 && p.after.State.Topology == nil && !slices.Contains(p.Warnings, oneWay) {
		p.Warnings = append(p.Warnings, oneWay)
	}
}

// rolloutPreflights returns the preflight steps and the waits with which the planner would begin to
// update the databases. It simulates a cluster with no pause, freeze or open step, whose agents are
// updated and whose releases are downloaded.
func rolloutPreflights(r model.Report) (steps []model.Step, waits []model.Wait) {
	s, v := r.State, r.View
	accepted := *s.Accepted
	accepted.Document.Paused = false
	s.Accepted, s.Rollout, s.Paused, s.Frozen, s.Unmanaged = &accepted, nil, nil, nil, nil
	s.Steps = slices.DeleteFunc(slices.Clone(s.Steps), model.Step.Open)
	s, _, err := state.Apply(s, state.Command{At: r.Time, Transitions: []model.Transition{{Kind: model.TransitionSupersede}}})
	if err != nil {
		return nil, nil // Check reports that nothing was checked
	}
	agents := s.Rollout.Parts[model.PartAgents]
	agents.Status = model.PartComplete
	s.Rollout.Parts[model.PartAgents] = agents
	v.Nodes = maps.Clone(v.Nodes)
	const maxReleases = 16 // a node stages one in each pass
	for range maxReleases {
		d, lastStep := plan.Next(s, v, r.Time), s.LastStep
		steps, waits = nil, d.Waits
		for _, st := range d.Steps {
			switch {
			case st.Rule != model.RuleUpgrade:
			case st.Op == model.OpPreflight:
				steps = append(steps, st)
			case st.Op == model.OpStage:
				s = assumeStaged(s, v, st, r.Time)
			}
		}
		if s.LastStep == lastStep {
			break
		}
	}
	return steps, waits
}

// assumeStaged records in v and in the returned state that a stage step has succeeded.
func assumeStaged(s model.State, v model.View, st model.Step, now time.Time) model.State {
	node := v.Nodes[st.Node]
	node.Status.Staged = append(slices.Clone(node.Status.Staged), st.Args.Release.Digest())
	v.Nodes[st.Node] = node
	s.LastStep++
	st.ID, st.Since, st.Generation = s.LastStep, now, s.Accepted.Document.Generation
	st.Outcome = &model.Outcome{Step: st.ID, Status: model.StatusDone, Ended: now}
	s.Steps = append(slices.Clip(s.Steps), st)
	return s
}

// changedRepositories returns the new or changed repositories to which the cluster writes. The
// preflight steps do not cover them: the nodes know only the published ones.
func changedRepositories(before, after model.State) (changed []model.Repository) {
	hasDatabase := before.BackupEpoch() > 0 || before.Topology != nil && before.Topology.Created
	for _, set := range after.BackupSets() {
		old := before.BackupSet(set.Second)
		if set.Writable && !set.TakeOver && !after.AwaitsBootstrap() &&
			(old == nil && hasDatabase || old != nil && !reflect.DeepEqual(old.Policy.Repository, set.Policy.Repository)) {
			changed = append(changed, set.Policy.Repository)
		}
	}
	return changed
}

// checkRepositories has every node that takes backups test the changed repositories.
func (p *Preview) checkRepositories(ctx context.Context, agent rpc.Preflighter) {
	members := slices.DeleteFunc(render.Members(p.after), func(m model.Member) bool {
		v := p.after.View.Nodes[m.ID]
		backsUp := slices.ContainsFunc(v.Status.Services, func(svc model.ServiceStatus) bool { return svc.Backups != nil })
		return m.Witness || m.Lost || v.Known && !backsUp
	})
	for _, repository := range p.repositories {
		verdicts := make([]Verdict, len(members))
		var calls sync.WaitGroup
		for i, m := range members {
			req := rpc.PreflightRequest{Node: m.ID, Repository: &repository, Envelope: p.after.State.Accepted.Envelope}
			calls.Go(func() { verdicts[i] = request(ctx, agent, req) })
		}
		calls.Wait()
		for i, v := range verdicts {
			name := members[i].Name
			for _, why := range v.Blockers {
				text := name + " cannot use backup repository " + repository.String() + ": " + why
				// `ferryman backups reclaim` needs a published repository.
				if p.addsRepository && v.Backup != nil && v.Backup.Invalid {
					p.Warnings = append(p.Warnings, text)
				} else {
					p.Blockers = append(p.Blockers, text)
				}
			}
			if v.Unchecked != "" {
				p.Unchecked = append(p.Unchecked, name+" did not test backup repository "+repository.String()+": "+v.Unchecked)
			}
		}
	}
}
