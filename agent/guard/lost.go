package guard

import (
	"context"
	"fmt"

	"ferryman"
	"ferryman/agent/hooks"
)

// loses has the user's programs told that the role is lost, beside the fence and never before it:
// an agent that is dead or hangs cannot. One that lives tells them too. A guard that comes after
// this one tells them once more.
func (a *active) loses(ctx context.Context, s state) {
	m := a.Spec.Tells
	m.Event, m.Role, m.RoleBefore, m.Epoch = hooks.OnRoleChange, ferryman.RoleReplica, ferryman.RolePrimary, s.Epoch
	m.Why = fmt.Sprintf("the lease of epoch %d expired", s.Epoch)
	for _, h := range a.Spec.Hooks {
		if !h.Hears(m.Event) {
			continue
		}
		a.tasks.Go(func() {
			log := a.Log.With("run", h.Program(), "epoch", s.Epoch)
			if said, err := h.Tell(ctx, m); err != nil {
				log.Error("guard: the role change hook failed after the lease expired", "error", err)
			} else {
				log.Info("guard: ran the role change hook after the lease expired", "said", said)
			}
		})
	}
}
