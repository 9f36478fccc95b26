package reconcile_test

import (
	"fmt"
	"slices"
	"time"

	"ferryman/model"
)

// agentReleases are the agent versions on a host. The empty version is the installed one, version
// 1.
type agentReleases struct {
	version  string // the running version
	selected string // the version of the next start
	back     string // the version to restore if the selected one fails
	trial    bool
	failing  bool      // the selected version was started and failed
	dies     time.Time // when the running version will crash
	putBack  *model.PutBack
}

// Faulty agent versions: one never starts, and the other exits after a while.
const (
	agentNeverStarts  = "3"
	agentCrashesLater = "4"
)

// agentRollbackDelay is the time after which a host rolls a failing agent back.
const agentRollbackDelay = 15 * time.Second

func agentRelease(version string) model.Release {
	return model.Release{Archive: &model.Archive{URL: "file:///agent" + version, SHA256: "agent" + version, Size: 1}}
}

// showAgent adds the agent's versions to a status.
func (a *agentReleases) showAgent(restarts uint64, st *model.NodeStatus) {
	st.Agent = model.Target{Version: "1", RestartGeneration: restarts}
	if a.version != "" {
		st.Agent.Version, st.Release = a.version, agentRelease(a.version).Digest()
	}
	if a.selected != "" {
		st.Selected = []string{model.ReleaseKey(model.AgentEngine, a.selected)}
	}
	st.PutBack = a.putBack
}

// try selects a version for the next start, as an unconfirmed upgrade.
func (a *agentReleases) try(version string) {
	if a.selected != version {
		a.back, a.selected, a.trial, a.putBack = a.selected, version, true, nil
	}
}

// launch starts the selected agent version, and reports whether it came up.
func (w *world) launch(n *simNode) bool {
	a := &n.agentReleases
	if a.trial && a.failing {
		a.putBack = &model.PutBack{Version: a.selected, Reason: "it kept crashing"}
		if a.selected != "" {
			a.putBack.Digest = agentRelease(a.selected).Digest()
		}
		a.selected, a.trial, a.failing = a.back, false, false
		w.counts["agents put back"]++
		w.log("%s rolled its agent back to %q from %q", n.name, a.back, a.putBack.Version)
	}
	if a.trial && a.selected == agentNeverStarts {
		a.failing = true
		n.wakes = w.now.Add(agentRollbackDelay)
		return false
	}
	a.version, a.dies = a.selected, time.Time{}
	if a.trial && a.selected == agentCrashesLater {
		a.dies = w.now.Add(agentRollbackDelay)
	}
	return true
}

// superviseAgent crashes a faulty agent version, or confirms a working one.
func (w *world) superviseAgent(n *simNode) {
	a := &n.agentReleases
	if !n.agent || !a.trial {
		return
	}
	part := w.state.Rollout.Part(model.PartAgents)
	switch {
	case part.Status.Done() && w.state.Complete[model.PartAgents].Target.Version == a.version:
		a.trial, a.dies = false, time.Time{}
	case !a.dies.IsZero() && !w.now.Before(a.dies) && !n.paused && n.wakes.IsZero():
		a.failing = a.version == a.selected // a newer selection has not been tried yet
		n.wakes = w.now.Add(time.Second)
		w.killAgent(n)
		w.lastTrouble = w.now
		w.log("agent version %s crashes on %s", a.version, n.name)
	}
}

// publishAgents asks for a restart or another version of the agents.
func (w *world) publishAgents() {
	if w.rng.IntN(3) == 0 {
		w.doc.Agent.RestartGeneration++
	} else {
		w.doc.Agent.Version = []string{"", "2", agentNeverStarts, agentCrashesLater, "5"}[w.rng.IntN(5)]
	}
	w.log("the agents' version is %q", w.doc.Agent.Version)
	w.publish()
}

// agentsUnsettled returns how the agents differ from the desired state, or "".
func (w *world) agentsUnsettled() string {
	if w.state.Rollout == nil {
		return "there is no rollout yet"
	}
	want := w.state.Complete[model.PartAgents].Target.Version
	for id := range w.state.Members {
		if n := w.byID(id); n.version != want {
			return fmt.Sprintf("%s runs agent %q, but the cluster's version is %q", n.name, n.version, want)
		}
	}
	if want == w.doc.Agent.Version {
		return ""
	}
	for _, r := range append(slices.Clone(w.state.Past), *w.state.Rollout) {
		if r.Generation == w.doc.Generation && r.Parts[model.PartAgents].Status == model.PartReverted {
			return ""
		}
	}
	return fmt.Sprintf("all nodes run agent %q, want %q", want, w.doc.Agent.Version)
}
