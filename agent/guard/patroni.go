package guard

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"ferryman/agent/sentinel"
	"ferryman/internal/pgbouncer"
	"ferryman/model"
)

const (
	// nearby is how long a replica's last known lag stays valid after it stops streaming, so that a
	// failover does not drive readers away. Patroni records the primary's LSN at the same interval.
	nearby = 10 * time.Second
	// agentTime limits a request to the agent. Only the monitoring endpoints make such requests,
	// and they can wait longer than a load balancer.
	agentTime = 3 * time.Second
	// maxLag is the default lag limit of the readiness check, in bytes.
	maxLag = 1 << 20
)

// patroni is a read-only emulation of Patroni's REST API for PostgreSQL, so that existing load
// balancers and monitoring keep working.
type patroni struct {
	*health
	node    string
	version string
	port    string // of this API, the same on every node
	// poolerDir is as in Spec.
	poolerDir string
	// told returns the last topology from the agent and whether it is still valid. heard returns
	// when it arrived, in Unix seconds.
	told  func() (sentinel.Topology, bool)
	heard func() int64
	// cluster requests the current report from the agent, which may be down.
	cluster func(context.Context) (model.Report, error)
	asked   *cachedQuery[model.Report]
	near    atomic.Pointer[lastLag]
}

// elsewhere maps Patroni's mutating endpoints to their Ferryman equivalents.
var elsewhere = map[string]string{
	"/switchover":   "use `ferryman switchover` on any node",
	"/failover":     "use `ferryman failover` on any node",
	"/restart":      "use `ferryman restart` on any node for a rolling restart",
	"/reinitialize": "use `ferryman reinit NODE` to re-clone a replica",
	"/reload":       "parameters in the desired state are applied automatically",
	"/config": "parameters are part of the desired state; use `ferryman desired show` and " +
		"`ferryman desired edit`",
	"/failsafe": "Ferryman has its own failsafe mode and does not use Patroni's /failsafe endpoint",
	"/sigterm":  "use `ferryman stop` on the host to stop its agent",
	"/citus":    "Citus is not supported",
	"/mpp":      "Citus is not supported",
}

func (p *patroni) handler() http.Handler {
	mux := http.NewServeMux()
	for paths, q := range map[string]question{
		"/{$} /primary /read-write /master /leader": isPrimary,
		"/standby-leader /standby_leader":           isStandbyLeader,
		"/replica":                                  p.isReplica,
		"/read-only":                                p.or(p.isReplica),
		"/synchronous /sync":                        p.syncRoleCheck("sync_standby"),
		"/read-only-sync /read-only-synchronous":    p.or(p.syncRoleCheck("sync_standby")),
		"/quorum":                                   p.syncRoleCheck("quorum_standby"),
		"/read-only-quorum":                         p.or(p.syncRoleCheck("quorum_standby")),
		"/asynchronous /async":                      p.syncRoleCheck(""),
		"/health":                                   isUp,
		"/readiness":                                p.or(p.isReady),
		"/patroni": func(model.Instance, lease, url.Values) (string, error) {
			return "", nil
		},
	} {
		for path := range strings.FieldsSeq(paths) {
			mux.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) { p.reply(w, r, q) })
		}
	}
	for path, instead := range elsewhere {
		mux.HandleFunc(path, func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, "this API is read-only: "+instead, http.StatusNotImplemented)
		})
	}
	mux.HandleFunc("/pooler", func(w http.ResponseWriter, r *http.Request) { // it does not need the local database
		if allowReadOnly(w, r) && !(p.topology().Pooler && pgbouncer.TakesClients(r.Context(), p.poolerDir)) {
			http.Error(w, "the pooler is not running, or its host is about to go down", poolerFailureCode(r))
		}
	})
	mux.HandleFunc("/liveness", p.liveness)
	mux.HandleFunc("/cluster", p.members)
	mux.HandleFunc("/history", p.history)
	mux.HandleFunc("/metrics", p.metrics)
	return mux
}

func (p *patroni) reply(w http.ResponseWriter, r *http.Request, q question) {
	if !allowReadOnly(w, r) {
		return
	}
	in, err := p.statusWithLag(r.Context())
	l := p.lease() // read after the query, which can be slow
	code, args := http.StatusOK, r.URL.Query()
	reason, bad := q(in, l, args)
	switch {
	case bad != nil:
		code, reason = http.StatusBadRequest, bad.Error()
	case reason != "" && err != nil:
		code, reason = http.StatusServiceUnavailable, err.Error()
	case reason != "":
		code = failureCode(r)
	}
	writeJSON(w, r, code, p.describeNode(in, l, reason))
}

// statusWithLag is like health.cachedStatus but also records the lag of a streaming replica.
func (p *patroni) statusWithLag(ctx context.Context) (model.Instance, error) {
	in, err := p.health.cachedStatus(ctx)
	if in.Streaming {
		p.near.Store(&lastLag{in.Lag, time.Now()})
	}
	return in, err
}

// lastLag is a replica's lag when it was last seen streaming.
type lastLag struct {
	lag model.Bytes
	at  time.Time
}

// lag returns a replica's lag and whether it is known.
func (p *patroni) lag(in model.Instance) (model.Bytes, bool) {
	if in.Streaming {
		return in.Lag, true
	}
	n := p.near.Load()
	if n == nil || time.Since(n.at) > nearby {
		return 0, false
	}
	return max(n.lag, in.Lag), true
}

func isUp(in model.Instance, _ lease, _ url.Values) (string, error) {
	if stateOf(in) != running {
		return "the database is down or not responding" + reasonSuffix(in), nil
	}
	return "", nil
}

func isStandbyLeader(model.Instance, lease, url.Values) (string, error) {
	return "Ferryman's standby clusters have no standby leader: every node replicates from the source cluster", nil
}

// or returns a check that accepts the primary as well as any replica that passes q.
func (p *patroni) or(q question) question {
	return func(in model.Instance, l lease, args url.Values) (string, error) {
		if in.Role != model.RolePrimary {
			return q(in, l, args)
		}
		reason, err := isPrimary(in, l, args)
		return cmp.Or(reason, tagMismatch(p.topology().Self.Tags, args)), err
	}
}

// isReplica relies on the role that PostgreSQL reports. A replica that lost its primary still
// passes, unless the request limits the lag or the replication state.
func (p *patroni) isReplica(in model.Instance, l lease, args url.Values) (string, error) {
	most, err := size(args, "lag", -1)
	if err != nil {
		return "", err
	}
	if reason, _ := isUp(in, l, args); reason != "" {
		return reason, nil
	}
	lag, known := p.lag(in)
	switch state := args.Get("replication_state"); {
	case in.Role != model.RoleReplica:
		return "the database is not a replica", nil
	case state != "" && state != replicationOf(in):
		return fmt.Sprintf("the replica is not in the requested replication state %q%s", state, reasonSuffix(in)), nil
	case most >= 0 && !known:
		return "the replica is not streaming from the primary, and its lag is unknown" + reasonSuffix(in), nil
	case most >= 0 && lag > most:
		return fmt.Sprintf("replication lag is %v, above the requested limit of %v", lag, most), nil
	}
	node := p.topology().Self
	return cmp.Or(whyNoReads(in, node), tagMismatch(node.Tags, args)), nil
}

// syncRoleCheck returns a check for replicas with the given synchronous role; "" means
// asynchronous.
func (p *patroni) syncRoleCheck(as string) question {
	return func(in model.Instance, l lease, args url.Values) (string, error) {
		if reason, err := p.isReplica(in, l, args); reason != "" || err != nil {
			return reason, err
		}
		t, current := p.told()
		switch is := standingOf(t, t.Self.Tags); {
		case !current:
			return "the synchronous replication state is unknown: the local agent has not reported it recently", nil
		case is == as:
			return "", nil
		case is == "":
			return "this replica is asynchronous", nil
		case is == "quorum_standby" && as != "":
			return fmt.Sprintf("this replica takes part in quorum commit (commits wait for any %d of %d "+
				"replicas); use the /quorum endpoint to check it",
				t.Sync, len(t.Replicas)), nil
		}
		return "this replica is synchronous, not asynchronous", nil
	}
}

// syncStateName returns Patroni's term for a replica when commits wait for sync out of replicas.
func syncStateName(sync, replicas int) string {
	switch {
	case sync <= 0:
		return ""
	case sync >= replicas:
		return "sync_standby"
	}
	return "quorum_standby"
}

// isReady checks that a replica is streaming and within the lag limit.
func (p *patroni) isReady(in model.Instance, l lease, args url.Values) (string, error) {
	most, err := size(args, "lag", maxLag)
	if err != nil {
		return "", err
	}
	if reason, _ := isUp(in, l, args); reason != "" {
		return reason, nil
	}
	lag := in.Lag
	if d := in.Detail; d != nil && args.Get("mode") == "write" {
		lag = max(0, lag-model.Bytes(d.Received-d.Replayed))
	}
	switch {
	case !in.Streaming:
		return "the replica is not streaming from the primary" + reasonSuffix(in), nil
	case lag > most:
		return fmt.Sprintf("replication lag is %v, above the readiness limit of %v", lag, most), nil
	}
	return "", nil
}

// size parses a query parameter as a byte count. It returns unasked if the parameter is absent.
func size(args url.Values, key string, unasked model.Bytes) (model.Bytes, error) {
	if !args.Has(key) {
		return unasked, nil
	}
	var n model.Bytes
	if err := n.UnmarshalText([]byte(powers.Replace(args.Get(key)))); err != nil {
		return 0, fmt.Errorf("%s: %w", key, err)
	}
	return n, nil
}

// fetchReport requests the cluster report from the agent, which may be down or restarting. Other
// endpoints do not depend on the agent.
func (p *patroni) fetchReport(ctx context.Context) (model.Report, error) {
	ctx, cancel := context.WithTimeout(ctx, agentTime)
	defer cancel()
	return p.asked.get(ctx, time.Second, func() (model.Report, error) {
		ctx, cancel := context.WithTimeout(p.ctx, agentTime)
		defer cancel()
		return p.cluster(ctx)
	})
}

// liveness reports whether this host's agent responds.
func (p *patroni) liveness(w http.ResponseWriter, r *http.Request) {
	if !allowReadOnly(w, r) {
		return
	}
	if _, err := p.fetchReport(r.Context()); err != nil {
		writeJSON(w, r, http.StatusServiceUnavailable, failure{"the local agent is not responding: " + err.Error()})
		return
	}
	writeJSON(w, r, http.StatusOK, struct{}{})
}

type failure struct {
	Reason string `json:"reason"`
}

// timelines returns the timeline history of the local database.
func (p *patroni) timelines(ctx context.Context) ([]model.Branch, error) {
	select {
	case p.seen.lock <- struct{}{}:
		defer func() { <-p.seen.lock }()
	case <-ctx.Done():
		return nil, errBusy
	}
	if err := p.open(ctx); err != nil {
		return nil, err
	}
	e, ok := p.looker.(interface {
		Timelines(context.Context) ([]model.Branch, error)
	})
	if !ok {
		return nil, nil
	}
	return e.Timelines(ctx)
}
