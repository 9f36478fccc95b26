package search

import (
	"encoding/json"
	"log/slog"

	"ferryman/agent/plan/judge"
	"ferryman/agent/state"
	"ferryman/agent/state/recovery"
	"ferryman/model"
)

// recoveries destroy the majority, so the Raft log never forks. The operator consents to the loss
// of the writes that the survivor lacks, and of no others.
var recoveries = onEachNode("all hosts but %s are destroyed, and it runs ferryman recover", lasting|mayBlameRelease,
	func(c *cluster, survivor int) bool {
		if c.view.Self == "" || !c.isStaying(survivor) {
			return false
		}
		for _, n := range c.nodes {
			if n != survivor {
				c.powerOff(n, 0)
				c.hosts[n].destroyed = true
			}
		}
		c.react()
		c.sleep(recovery.Silence)
		return c.view.Self == "" && c.recoverOn(survivor)
	})

// recoverOn rebuilds the cluster from node n alone.
func (c *cluster) recoverOn(n int) bool {
	id := names[n]
	p := &recovery.Proposal{State: c.state, OnNode: true, Silent: recovery.Silence,
		Survivors: []recovery.Survivor{{ID: id, Name: string(id), HasDatabase: true}}}
	for voter, suffrage := range c.view.Raft {
		if suffrage == model.Voter {
			p.Voters = append(p.Voters, voter)
		}
	}
	verdict := recovery.Judge(recovery.Evidence{Proposal: p})
	if !verdict.Stands() {
		c.fail("a needed recovery is refused", "%v", verdict.Refusal)
		return true
	}
	if lost := c.missing(&c.servers[n-1]); lost > 0 {
		if judge.CheckConsent(model.ConsentTo(model.CostSplitBrain), verdict.Costs) == nil {
			c.fail("a recovery loses writes without consent", "%s lacks %d", id, lost)
		}
		acked := []rune(c.acked)
		c.acked = string(acked[:len(acked)-lost])
	}
	store := state.NewStore(slog.New(slog.DiscardHandler), func(err error) { panic(err) })
	raw, err := json.Marshal(state.Backup{Format: c.state.Format, Index: 1, Term: 1, At: c.now, State: c.state})
	if err == nil {
		err = store.Restore(raw)
	}
	if err == nil {
		err = store.Recover(state.Recovery{Node: id, By: operator, At: c.now})
	}
	if err != nil {
		c.fail("a recovery fails", "%v", err)
		return true
	}
	c.state, _ = store.State()
	c.format, c.owed, c.view.Raft = state.Format, 0, map[model.NodeID]model.Suffrage{id: model.Voter}
	c.hosts[n].boot()
	return true
}
