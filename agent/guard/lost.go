package guard

import (
	"context"
	"fmt"

	"ferryman/agent/hooks"
	"ferryman/model"
)

// runLostRoleHooks runs the role change hooks, because a dead or hung agent cannot. They run
// concurrently with the fence and never delay it. A live agent or a later guard may run them again.
func (a *active) runLostRoleHooks(ctx context.Context, s state) {
	m := a.Spec.Tells
	m.Event, m.Role, m.RoleBefore, m.Epoch = hooks.OnRoleChange, model.RoleReplica, model.RolePrimary, s.Epoch
	m.Why = fmt.Sprintf("the primary lease of epoch %d expired", s.Epoch)
	for _, h := range a.Spec.Hooks {
		if !h.Hears(m.Event) {
			continue
		}
		a.tasks.Go(func() {
			log := a.Log.With("run", h.Program(), "epoch", s.Epoch)
			if said, err := h.Tell(ctx, m); err != nil {
				log.Error("fencing watchdog: the role change hook failed after the primary lease expired", "error", err)
			} else {
				log.Info("fencing watchdog: ran the role change hook after the primary lease expired", "said", said)
			}
		})
	}
}
