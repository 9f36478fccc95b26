package preview

import (
	"context"
	"reflect"
	"slices"
	"sync"

	"ferryman/agent/rpc"
	"ferryman/internal/text/render"
	"ferryman/model"
)

// changedRepositories returns the new settings of the repositories to which the cluster writes.
// Such a change needs no rollout, and so has no preflight step.
func changedRepositories(before, after model.State) (changed []model.Repository) {
	for _, set := range after.BackupSets() {
		old := before.BackupSet(set.Second)
		if old != nil && set.Writable && !set.TakeOver && !after.AwaitsBootstrap() &&
			!reflect.DeepEqual(old.Policy.Repository, set.Policy.Repository) {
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
				p.Blockers = append(p.Blockers, name+" cannot use backup repository "+repository.String()+": "+why)
			}
			if v.Unchecked != "" {
				p.Unchecked = append(p.Unchecked, name+" did not test backup repository "+repository.String()+": "+v.Unchecked)
			}
		}
	}
}
