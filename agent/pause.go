package agent

import (
	"slices"

	"ferryman"
	"ferryman/agent/config"
	"ferryman/dbhooks"
)

// paused reports whether an operator manages the databases by hand. An agent that has not caught up
// with a leader goes by what its predecessor wrote.
func (n *node) paused() bool {
	if !n.caughtUp.Load() {
		return slices.ContainsFunc(n.cfg.All(), pausedOnDisk)
	}
	s, _ := n.store.State()
	return s.Unmanaged != nil
}

func pausedOnDisk(db config.Database) bool {
	info, err := dbhooks.ReadClusterInfo(db.DataDir)
	return err == nil && info.Paused
}

// pauseInEffect reports whether nothing on this node touches the databases any more: the engines
// know of the pause, the guard is disarmed, and neither a step nor upkeep is running.
func (n *node) pauseInEffect(s ferryman.State) bool {
	return s.Unmanaged != nil && n.info.paused.Load() && n.holder.Dismissed() && n.runner.Idle()
}
