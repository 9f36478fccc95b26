package facts

import (
	"iter"
	"slices"
	"time"

	"ferryman/agent/plan/internal/steplog"
	"ferryman/model"
	"ferryman/upgrade"
)

// CrashWindow is the period within which restarts of a service count as a crash loop.
const CrashWindow = 10 * time.Minute

// StallAfter is how long loading, recovery or copying may show no progress before it counts as
// stalled.
const StallAfter = 30 * time.Second

// AllRunning reports whether every service that n reports is up and responding.
func AllRunning(n upgrade.Node) bool {
	return !anyService(n, func(svc model.ServiceStatus) bool { return !svc.Up() || !svc.Instance.Running })
}

// Services yields the services that nodes last reported, each after its node. Both are large, and
// must not be modified.
func Services(nodes []upgrade.Node) iter.Seq2[*upgrade.Node, *model.ServiceStatus] {
	return func(yield func(*upgrade.Node, *model.ServiceStatus) bool) {
		for i := range nodes {
			for j := range nodes[i].View.Status.Services {
				if !yield(&nodes[i], &nodes[i].View.Status.Services[j]) {
					return
				}
			}
		}
	}
}

func anyService(n upgrade.Node, match func(model.ServiceStatus) bool) bool {
	return slices.ContainsFunc(n.View.Status.Services, match)
}

// HasExited reports whether a service was started and is no longer up. It is false after a reboot
// of the host, and before the agent has inspected the service.
func HasExited(svc model.ServiceStatus) bool { return !svc.Up() && svc.Unit.StartID != "" }

// IsLoading reports whether an instance is still loading or copying its data, and so has no
// position yet.
func IsLoading(in model.Instance) bool { return in.Work != nil && in.History == "" }

// NothingInstalled reports whether no database has ever been installed on n.
func NothingInstalled(n upgrade.Node) bool {
	return n.View.Known &&
		!anyService(n, func(svc model.ServiceStatus) bool { return svc.Up() || !svc.Selected.Equal(model.Target{}) })
}

// HasDrifted reports whether a service differs from the cluster's version or parameters although no
// rollout is open. That happens to a node that was away during a rollout.
func (c *Cluster) HasDrifted(svc model.ServiceStatus) bool {
	complete, known := c.State.Complete[model.PartDatabase]
	return known && c.State.Accepted != nil && !c.State.Rollout.Open() && !c.State.Stale() &&
		!svc.Selected.Equal(model.Target{}) && !upgrade.Selects(svc, complete.Target)
}

// CrashLoop returns how often a service was restarted within CrashWindow, and how much longer its
// next start is delayed because of that.
func (c *Cluster) CrashLoop(node model.NodeID, svc model.ServiceStatus) (restarts int, delay time.Duration) {
	if svc.Unit.StartID == "" || c.wasShutDown(node, svc) { // without an ID, the host has just booted
		return 0, 0
	}
	var last time.Time
	for _, st := range c.Steps.CrashRestarts(node, svc) {
		if c.Now.Sub(st.Outcome.Ended) < CrashWindow {
			restarts++
			last = st.Outcome.Ended
		}
	}
	return restarts, max(0, Backoff(restarts-1)-c.Now.Sub(last))
}

// wasShutDown reports whether a service has exited cleanly, as in a restart by hand. Only an engine
// that fences by shutting down is trusted to tell that from a crash.
func (c *Cluster) wasShutDown(node model.NodeID, svc model.ServiceStatus) bool {
	return svc.Traits.FenceStops && !svc.Up() && svc.Unit.Result == "success" &&
		!steplog.Failed(c.Steps.LastClosed(node, svc.Slot, model.OpStart, 0))
}

// WhyDown returns the most specific known cause of a service being down, or "". The exit status
// comes last, because some servers exit with 0 after a fatal error.
func (c *Cluster) WhyDown(node model.NodeID, svc model.ServiceStatus) string {
	start := c.Steps.Starts(node, svc.Slot).LastClosed()
	switch result := svc.Unit.Result; {
	case steplog.Failed(start):
		return model.Brief(start.Outcome.Reason)
	case svc.Instance.LastError != "":
		return model.Brief(svc.Instance.LastError)
	case result == "success":
		return "its process exited with status 0; see the server's log"
	case result != "":
		return "its process exited (" + result + "); see the server's log"
	}
	return ""
}

// isMakingProgress reports whether a service on n is loading, recovering or copying data and has
// advanced recently.
func (c *Cluster) isMakingProgress(n upgrade.Node) bool {
	return n.View.Reachable && c.Now.Sub(n.View.Moved) < StallAfter &&
		anyService(n, func(svc model.ServiceStatus) bool { return svc.Instance.Work != nil })
}
