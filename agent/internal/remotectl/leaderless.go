package remotectl

import (
	"context"
	"errors"
	"net/http"
	"time"

	"ferryman/internal/remote"
	"ferryman/internal/wait"
	"ferryman/model"
	"ferryman/render"
)

const (
	// electionTime is how long an agent may lack a leader before it reports that.
	electionTime = 5 * time.Second
	reportEvery  = 2 * time.Second
)

// ReportLeaderless tells the api-server while this member has no Raft leader, until ctx is done.
// Otherwise the server would believe the last leader's report for longer.
func (s *Server) ReportLeaderless(ctx context.Context) {
	var next time.Time
	for led := time.Now(); s.API != nil && wait.Sleep(ctx, wait.Tick(time.Second)); {
		if s.HasLeader() {
			led = time.Now()
		}
		if time.Since(led) < electionTime || time.Now().Before(next) {
			continue
		}
		state := s.State()
		if state.Cluster == "" {
			continue
		}
		local := render.LocalView{Time: time.Now(), Status: s.Status(), State: state}
		next = time.Now().Add(reportEvery)
		err := s.API.Exchange(ctx, http.MethodPost, remote.PathLeaderless, 0, remote.Leaderless{
			Cluster: state.Cluster, Node: s.Node, Seconds: time.Since(led).Seconds(), Databases: local.Brief(),
		}, nil)
		if errors.Is(err, model.ErrUnsupported) {
			next = time.Now().Add(unsupportedRetry)
		}
	}
}
