package judge

import (
	"fmt"

	"ferryman/agent/plan"
	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
)

// checkRollingRestart refuses a restart during a pause, because the restart and its switchover
// would begin on resume.
func checkRollingRestart(t *trial) error {
	if t.c.State.Unmanaged != nil {
		return refusal("Ferryman is paused; run `ferryman resume` first")
	}
	return nil
}

// checkNodeRequest refuses the restart or reinit of a node if it could not begin now.
func checkNodeRequest(t *trial) error {
	m := t.member()
	// Use the state after the request, which may end a node update that would otherwise block it.
	err := plan.CheckNodeRequest(t.after, t.request.Kind, m.ID)
	switch {
	case err != nil && len(t.c.Nodes) == 1:
		return fmt.Errorf("%w; to restart the database in place, run `ferryman restart` without naming a node", err)
	case err != nil:
		return err
	case t.request.Kind == model.RequestReinit: // the loss of the node's copy is its purpose
		for _, harm := range disruption.Preview(t.c, disruption.Action{Kind: disruption.Wipe, Node: m.ID, Slot: t.request.Slot}).Harms {
			if harm.Cost == model.CostUnreplicatedData {
				t.cost(harm.Cost, "%s", harm.Reason)
			}
		}
		if n, _ := t.c.Node(m.ID); t.c.LacksRoomForClone(n) && t.c.MayHaveOwnWrites(n) {
			t.cost(model.CostLostWrites, "%s has no room for a second copy, so its data are overwritten, although they "+
				"may have writes that the primary lacks", m.Name)
		} else if t.c.LacksRoomForClone(n) && !t.c.State.IsSuperseded(m.ID) {
			t.addOnlyConfirmer(n)
		}
		return nil
	case m.ID == t.c.State.Primary.Node:
		addDifferences(t, "")
	}
	after := facts.New(t.after.State, t.after.View, t.after.Time)
	return t.addHarms(after, disruption.Action{Kind: disruption.Stop, Node: m.ID, Slot: t.request.Slot, Purpose: disruption.Request})
}
