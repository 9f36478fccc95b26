package changes

import (
	"strconv"
	"strings"
	"time"

	"ferryman/cmd/agent/internal/cli"
	"ferryman/model"
)

// poolerStartTime is ample for a pooler to get its certificate and start.
const poolerStartTime = 20 * time.Second

// awaitsPoolers reports whether the pooler of a reachable node differs from the desired state. It
// returns an error once that cannot be expected to change.
func awaitsPoolers(r model.Report) (bool, error) {
	policy := r.State.PoolerPolicy()
	for id, m := range r.State.Members {
		v := r.View.Nodes[id]
		pooler := v.Status.Pooler
		isCurrent := pooler.Serves() && pooler.Problem == "" && strings.HasSuffix(pooler.Address, ":"+strconv.Itoa(policy.Port))
		if m.Witness || !v.Reachable || m.Want == model.WantLeaving || policy.Enabled && isCurrent || !policy.Enabled && pooler == nil {
			continue
		}
		if pooler != nil && pooler.Problem != "" && r.Time.Sub(r.State.Rollout.Ended) >= poolerStartTime {
			return true, cli.Exitf(cli.ExitFailed, "the rollout is complete, but the pooler on %s is not working: %s", m.Name, pooler.Problem)
		}
		return true, nil
	}
	return false, nil
}
