package guard

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"ferryman/agent/sentinel"
	"ferryman/dbhooks"
	"ferryman/model"
)

const (
	// fresh is how long a database status is cached.
	fresh = 250 * time.Millisecond
	// freshInChange takes its place while the node gains or loses the primary role.
	freshInChange = 10 * time.Millisecond
	// lookTime limits a status query and answerTime a response, so that a load balancer's check
	// does not time out while the database hangs.
	lookTime   = 700 * time.Millisecond
	answerTime = 900 * time.Millisecond
)

// health serves the health checks for load balancers.
type health struct {
	ctx    context.Context // parent of status queries; done when the server stops
	engine func(context.Context) (dbhooks.Engine, error)
	lease  func() lease
	// topology returns the latest topology from the agent.
	topology func() sentinel.Topology
	// processRuns reports whether the database's unit has a process.
	processRuns func() bool

	seen   *cachedQuery[model.Instance]
	looker dbhooks.Engine // guarded by seen.turn
	last   atomic.Pointer[lastAnswer]
}

// lease is the guard's view of the primary's lease.
type lease struct {
	held     bool // armed, with time left
	enforced bool // a primary requires a lease
}

func (s state) lease(now time.Duration) lease { return lease{s.Armed && !s.due(now), s.Enforced} }

func newHealth(ctx context.Context, engine func(context.Context) (dbhooks.Engine, error), l func() lease) *health {
	return &health{ctx: ctx, engine: engine, lease: l, seen: newGlance[model.Instance](),
		topology:    func() sentinel.Topology { return sentinel.Topology{} },
		processRuns: func() bool { return false }}
}

// serveHTTP serves the health checks until ctx is done.
func serveHTTP(ctx context.Context, ln net.Listener, handler http.Handler, log *slog.Logger) {
	srv := &http.Server{Handler: handler, ReadHeaderTimeout: 5 * time.Second,
		ReadTimeout: 5 * time.Second, IdleTimeout: time.Minute, MaxHeaderBytes: 16 << 10}
	defer context.AfterFunc(ctx, func() { srv.Close() })()
	if err := srv.Serve(ln); !errors.Is(err, http.ErrServerClosed) {
		log.Error("fencing watchdog: the health check server stopped", "error", err)
	}
}

// answer is the body of every reply.
type answer struct {
	Role     model.Role  `json:"role,omitempty"`
	Writable bool        `json:"writable"`
	Epoch    uint64      `json:"epoch"`
	Lease    string      `json:"lease"` // held or none
	Lag      model.Bytes `json:"lag"`
	Reason   string      `json:"reason,omitempty"` // why the check failed
}

// question is a health check. It returns why the instance fails the check, or "".
type question func(in model.Instance, l lease, args url.Values) (reason string, err error)

func (h *health) handler() http.Handler {
	mux := http.NewServeMux()
	for path, q := range map[string]question{
		"/primary": isPrimary, "/read-write": isPrimary, "/health": isHealthy,
		"/replica": h.excludeUnbalanced(isReplica), "/read-only": h.excludeUnbalanced(isReadable),
	} {
		mux.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) { h.reply(w, r, q) })
	}
	return mux
}

func (h *health) reply(w http.ResponseWriter, r *http.Request, q question) {
	if !allowReadOnly(w, r) {
		return
	}
	in, err := h.cachedStatus(r.Context())
	l := h.lease() // read after the query, which can be slow
	a := answer{Role: in.Role, Writable: in.Writable, Epoch: in.Epoch, Lease: "none", Lag: in.Lag}
	if l.held {
		a.Lease = "held"
	}
	code := http.StatusOK
	reason, bad := q(in, l, r.URL.Query())
	switch {
	case bad != nil:
		code, a.Reason = http.StatusBadRequest, bad.Error()
	case err != nil:
		code, a.Reason = http.StatusServiceUnavailable, err.Error()
	case reason != "":
		code, a.Reason = failureCode(r), reason
	}
	writeJSON(w, r, code, a)
}

// failureCode returns the status for a check that the database has failed. An HAProxy that still
// sends it connections, and says so, gets 404: with disable-on-404 it then sends no more, whereas
// 503 takes effect only after several checks.
func failureCode(r *http.Request) int {
	if strings.HasPrefix(r.Header.Get("X-Haproxy-Server-State"), "UP") {
		return http.StatusNotFound
	}
	return http.StatusServiceUnavailable
}

// poolerFailureCode is like failureCode, but keeps returning 404. A stopping pooler lets
// transactions finish, so HAProxy must end only the sessions of a host that does not answer.
func poolerFailureCode(r *http.Request) int {
	if strings.HasPrefix(r.Header.Get("X-Haproxy-Server-State"), "NOLB") {
		return http.StatusNotFound
	}
	return failureCode(r)
}

// allowReadOnly reports whether r uses a read-only method. If not, it sends an error response.
func allowReadOnly(w http.ResponseWriter, r *http.Request) bool {
	switch r.Method {
	case http.MethodGet, http.MethodHead, http.MethodOptions:
		return true
	}
	w.Header().Set("Allow", "GET, HEAD, OPTIONS")
	http.Error(w, "only GET, HEAD and OPTIONS requests are allowed", http.StatusMethodNotAllowed)
	return false
}

func writeJSON(w http.ResponseWriter, r *http.Request, code int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(code)
	if r.Method == http.MethodGet {
		_ = json.NewEncoder(w).Encode(body) // fails only if the client is gone
	}
}

// isPrimary checks the database and, if required, the lease, because the database may still be
// writable after the lease has expired.
func isPrimary(in model.Instance, l lease, _ url.Values) (string, error) {
	switch {
	case !in.Running:
		return "the database is not running", nil
	case !in.Writable && in.Drained:
		return "the database is drained for a planned stop", nil
	case !in.Writable:
		return "the database does not accept writes" + reasonSuffix(in), nil
	case l.enforced && !l.held:
		return "the primary lease is not held by this node", nil
	}
	return "", nil
}

// powers converts PostgreSQL's size units, used in checks written for Patroni, to Ferryman's. Both
// are powers of 1024.
var powers = strings.NewReplacer("kB", "KiB", "MB", "MiB", "GB", "GiB")

func isReplica(in model.Instance, _ lease, args url.Values) (string, error) {
	most := model.Bytes(-1)
	if args.Has("lag") {
		if err := most.UnmarshalText([]byte(powers.Replace(args.Get("lag")))); err != nil {
			return "", fmt.Errorf("lag: %w", err)
		}
	}
	switch {
	case !in.Running:
		return "the database is not running", nil
	case in.Role != model.RoleReplica:
		return "the database is not a replica" + reasonSuffix(in), nil
	case !in.Healthy && in.Refuses == "" || !in.Streaming: // a full disk does not prevent reads
		return "the replica is not streaming from the primary" + reasonSuffix(in), nil
	case most >= 0 && in.Lag > most:
		return fmt.Sprintf("replication lag is %v, above the requested limit of %v", in.Lag, most), nil
	}
	return "", nil
}

// isReadable passes replicas and the primary. It also passes a gracefully fenced primary, which has
// every write that it acknowledged and may be the only readable node left.
func isReadable(in model.Instance, l lease, args url.Values) (string, error) {
	switch {
	case in.Role == model.RoleReplica:
		return isReplica(in, l, args)
	case in.Role != model.RolePrimary || in.Writable || !in.Running:
		return isPrimary(in, l, args)
	case args.Has("lag"):
		return "replication lag is unknown, because this database is a former primary that has been fenced", nil
	}
	return "", nil
}

func isHealthy(in model.Instance, _ lease, _ url.Values) (string, error) {
	switch {
	case !in.Running:
		return "the database is not running", nil
	case !in.Healthy:
		return "the database is not healthy" + reasonSuffix(in), nil
	}
	return "", nil
}

func reasonSuffix(in model.Instance) string {
	if in.Reason == "" {
		return ""
	}
	return ": " + in.Reason
}

// cachedStatus returns the database status, cached for up to fresh. During a short stall it returns
// the status from before.
func (h *health) cachedStatus(ctx context.Context) (model.Instance, error) {
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	in, err := h.seen.get(ctx, h.freshness(), func() (model.Instance, error) {
		// Do not use the request's context: other requests share the result.
		ctx, cancel := context.WithTimeout(h.ctx, lookTime)
		defer cancel()
		asked := lastAnswer{at: time.Now(), epoch: h.topology().Epoch, leased: h.lease().held}
		in, err := h.queryStatus(ctx)
		if err != nil && ctx.Err() == nil && !dbhooks.IsTimeout(err) && h.isRecordedPrimary() && h.processRuns() {
			// The engine's code failed, not the server, so keep the primary in the load balancer.
			in, err = model.Instance{Running: true, Initialised: true, Role: model.RolePrimary,
				Writable: true, Healthy: true, Epoch: h.topology().Epoch, Unobservable: err.Error()}, nil
		}
		return h.bridgeStall(asked, in, err)
	})
	if errors.Is(err, errBusy) {
		if last := h.repeatable(); last != nil {
			in, err = last.in, nil
		} else {
			err = fmt.Errorf("the database did not respond: %w", ctx.Err())
		}
	}
	if in.Reserve != nil { // it admits no clients, so it must fail every check
		return model.Instance{Running: in.Running, Initialised: true, Epoch: in.Epoch, Reserve: in.Reserve,
			Reason: "it is the reserve of a major upgrade"}, err
	}
	return withPrimaryLag(in, h.topology().Position), err
}

// freshness returns how old a cached status may be. Clients are waiting for the next answer if the
// last one disagrees with the node's recorded role.
func (h *health) freshness() time.Duration {
	last := h.last.Load()
	if last != nil && h.topology().Epoch > 0 && last.in.Writable != h.isRecordedPrimary() {
		return freshInChange
	}
	return fresh
}

// isRecordedPrimary reports whether this node holds the lease or, with manual failover, whether the
// agent has recently named it as the primary.
func (h *health) isRecordedPrimary() bool {
	if l := h.lease(); l.enforced {
		return l.held
	}
	t := h.topology()
	return t.Self.ID != "" && t.Primary.ID == t.Self.ID && Boottime() < t.Until
}

// open creates the engine if it does not exist yet.
func (h *health) open(ctx context.Context) error {
	if h.looker != nil {
		return nil
	}
	e, err := h.engine(ctx)
	if err != nil {
		return fmt.Errorf("cannot initialize the database engine: %w", err)
	}
	h.looker = e
	return nil
}

func (h *health) queryStatus(ctx context.Context) (model.Instance, error) {
	if err := h.open(ctx); err != nil {
		return model.Instance{}, err
	}
	in, err := h.looker.Status(ctx)
	if err != nil {
		return model.Instance{}, fmt.Errorf("cannot get the database status: %w", err)
	}
	switch {
	case in.Detail != nil: // details are available only with the correct password
		dbhooks.Show(ctx, h.looker, &in)
	case in.Running && !in.Healthy:
		h.forget() // the password may have changed; a new engine rereads it
	}
	return in, nil
}

func (h *health) forget() {
	if c, ok := h.looker.(interface{ Close() error }); ok {
		_ = c.Close()
	}
	h.looker = nil
}

// close waits for any running query and releases the engine.
func (h *health) close() {
	h.seen.lock <- struct{}{}
	h.forget()
}
