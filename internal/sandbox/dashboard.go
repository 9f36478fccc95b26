package sandbox

import (
	"context"
	"time"

	"ferryman/internal/fleet"
	"ferryman/internal/wait"
)

// The pauses of a demo on a terminal: the first is for opening the dashboard, and the others for
// looking at the result of a scenario.
const (
	firstPause = 15 * time.Second
	laterPause = 3 * time.Second
)

// DashboardURL returns the address of the api-server's dashboard.
func (s *Cluster) DashboardURL() string { return "http://" + s.Address + fleet.PathDashboard }

// pause gives the viewer time to follow the demo, after the given number of scenarios.
func (p *Session) pause(ctx context.Context, finished int) {
	switch {
	case !p.view.live || finished == 0:
	case finished == 1:
		p.view.note("open %s to watch; the demo continues in %s", p.Cluster.DashboardURL(), firstPause)
		wait.Sleep(ctx, firstPause)
	default:
		wait.Sleep(ctx, laterPause)
	}
}
