package agent

import (
	"slices"

	"ferryman"
	"ferryman/internal/database"
)

// paused reports whether an operator manages the databases by hand. An agent that has not caught up
// with a leader goes by what its predecessor wrote.
func (n *node) paused() bool {
	if !n.caughtUp.Load() {
		return slices.ContainsFunc(n.cfg.All(), database.PausedOnDisk)
	}
	s, _ := n.store.State()
	return s.Unmanaged != nil
}

// pauseInEffect reports whether nothing on this node touches the databases any more: the engines
// know of the pause, the guard is disarmed, and neither a step nor upkeep is running.
func (n *node) pauseInEffect(s ferryman.State) bool {
	return s.Unmanaged != nil && n.info.paused.Load() && n.holder.Dismissed() && n.runner.Idle()
}
