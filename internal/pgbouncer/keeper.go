package pgbouncer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"ferryman/internal/host/atomicfile"
	"ferryman/internal/wait"
	"ferryman/model"
)

const (
	// trustTime is how long the target and the pause of a current Directive hold without another.
	trustTime = 3 * time.Second
	// surveyInterval is how often the pools are fitted to the server's max_connections.
	surveyInterval = 30 * time.Second
	// compareInterval is how often PgBouncer's program is compared with the installed one.
	compareInterval = 5 * time.Second
	consoleTimeout  = 2 * time.Second
	// hungAfter is how long PgBouncer may leave its console unanswered before it is killed.
	hungAfter = 15 * time.Second
	// loginTime is how long one call waits for the logins to the server.
	loginTime = 500 * time.Millisecond
	// maxOpen limits the transactions that a status describes.
	maxOpen = 3
)

// keeper makes PgBouncer follow the directives.
type keeper struct {
	dir string
	log *slog.Logger
	// running and stopping are as in model.PoolerStatus.
	running, stopping atomic.Bool

	mu        sync.Mutex
	directive *Directive // with the target and the pause that are in effect
	confirmed time.Time  // when the agent was last certain of those
	pause     int64      // the latest pause
	pauseEnds time.Time  // its deadline
	server    server     // as of the last successful survey
	surveyed  time.Time
	members   []netip.Addr
	resolved  []string // the names of members
	checked   string   // the rules that lockout is about
	lockout   error
	moved     bool // transactions may remain on a former primary
	lookup    lookup
	budget    budget
	watcher   watcher
	// databases and roles are as in findings. unlisted are in use, and not yet among databases.
	databases, roles, unlisted []string

	process  *process
	answered time.Time
	loaded   map[string]string // the files that PgBouncer has read
	problem  string

	successor string // see process.successor
	compared  time.Time
}

// follow applies d, or the latest directive again if d is nil.
func (k *keeper) follow(ctx context.Context, d *Directive) model.PoolerStatus {
	k.mu.Lock()
	defer k.mu.Unlock()
	if d != nil {
		k.accept(*d)
	}
	if k.directive == nil {
		return model.PoolerStatus{}
	}
	resolves := !slices.Equal(k.resolved, k.directive.Members) || len(k.members) == 0
	if resolves {
		k.resolved, k.members = k.directive.Members, k.directive.resolveMembers(ctx)
	}
	if resolves || k.checked != k.directive.Rules {
		k.checked, k.lockout = k.directive.Rules, CheckLockout(k.directive.Rules, k.members)
	}
	ctx, cancel := context.WithTimeout(ctx, consoleTimeout)
	defer cancel()
	status, err := k.reconcile(ctx, *k.directive)
	if status.Running = err == nil; err != nil {
		status.Problem, status.Refused = err.Error(), errors.As(err, new(vulnerableError))
	} else if k.lockout != nil {
		status.Problem = "database.access: " + k.lockout.Error()
	}
	k.describe(*k.directive, &status)
	k.running.Store(status.Running)
	status.Stopping = k.stopping.Load()
	if status.Problem != k.problem {
		k.log.Warn("the pooler's condition has changed", "problem", cmp.Or(status.Problem, "none"))
	}
	k.problem = status.Problem
	return status
}

// describe adds the state of the lookup and of the program to status.
func (k *keeper) describe(d Directive, status *model.PoolerStatus) {
	status.Resets, status.SuperuserLookup = true, k.process != nil && k.lookup.fallback
	if status.Running {
		status.SessionRoles, status.RoleLimits, status.DatabaseLimits = d.SessionRoles, d.RoleLimits, d.DatabaseLimits
	}
	// The server refuses a rotated password until the primary has changed the agents'.
	if l := k.lookup; d.needsLookup() && l.refusal != nil && (l.password == "" || l.password == d.lookupPassword()) {
		status.LookupError = model.Brief(l.refusal.Error())
		if !l.fallback {
			status.Problem = cmp.Or(status.Problem, "role "+LookupRole+" cannot look up passwords: "+status.LookupError)
		}
	}
	if k.process != nil && k.successor != "" && !(d.NeedsFix && model.PoolerIsVulnerable(k.successor)) {
		status.Outdated = "PgBouncer's program has been replaced with version " + k.successor
	}
}

// compareProgram notices that PgBouncer has been patched.
func (k *keeper) compareProgram(ctx context.Context) {
	k.mu.Lock()
	p, due := k.process, time.Since(k.compared) >= compareInterval
	k.mu.Unlock()
	if p == nil || !due {
		return
	}
	successor := p.successor(ctx)
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.compared = time.Now(); k.process == p {
		k.successor = successor
	}
}

func (k *keeper) accept(d Directive) {
	switch {
	case d.Current:
		k.confirmed = time.Now()
	case k.directive != nil:
		d.Target, d.Pause, d.Rules = k.directive.Target, k.directive.Pause, k.directive.Rules
	default:
		d.Pause = 0
	}
	if d.Current && d.Pause != 0 && d.Pause != k.pause {
		k.pause, k.pauseEnds, k.surveyed = d.Pause, time.Now().Add(d.PauseFor.Std()), time.Time{}
	}
	k.directive = &d
}

// survey asks the servers what the agent does not say: the number of connections, and while the
// agent is uncertain or silent, which server is the primary and what its rules are.
func (k *keeper) survey(ctx context.Context) {
	k.mu.Lock()
	d, confirmed, due := k.directive, k.confirmed, time.Since(k.surveyed) >= surveyInterval
	k.mu.Unlock()
	alone := time.Since(confirmed) >= trustTime
	if d == nil || !alone && (!due || d.Pause != 0) {
		return
	}
	found := d.ask(ctx, d.Target)
	if alone && !found.writable {
		found = d.findPrimary(ctx)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if found.address != "" {
		k.server, k.surveyed = found, time.Now()
	}
	if next := *k.directive; alone && found.writable && k.confirmed.Equal(confirmed) {
		if next.Target != found.address || next.Pause != 0 {
			k.log.Warn("the agent does not name the primary; forwarding to the server that accepts writes", "server", found.address)
		}
		next.Target, next.Pause, next.Rules = found.address, 0, found.rules
		k.directive = &next
	}
}

// reconcile loads the configuration before it resumes, so that no client reaches an old primary.
// If that fails, it still resumes: an error serves clients better than an endless wait.
func (k *keeper) reconcile(ctx context.Context, d Directive) (status model.PoolerStatus, err error) {
	if len(k.unlisted) > 0 && k.process != nil && d.Pause == 0 && d.Target == k.loaded[targetName] {
		if ended, _ := k.awaitLogins(ctx); ended { // SHOW STATE reports an error of the console
			k.listDatabases(k.unlisted)
		}
	}
	former := k.loaded[targetName]
	k.unlisted = nil
	failed := k.load(ctx, d)
	if k.process == nil {
		return status, failed
	}
	status.Version, status.Target = k.process.version, k.loaded[targetName]
	k.moved = k.moved || former != "" && former != status.Target
	state, err := k.process.run(ctx, k.dir, "SHOW STATE")
	if err != nil {
		if k.process.hasExited() || time.Since(k.answered) > hungAfter {
			_ = k.process.cmd.Process.Kill() // it may have exited
			k.stop()
		}
		return status, err
	}
	k.answered = time.Now()
	paused := slices.ContainsFunc(state, func(r row) bool { return r["key"] == "paused" && r["value"] == "yes" })
	if status.Paused = d.Pause != 0 && time.Now().Before(k.pauseEnds); status.Paused && !paused {
		return status, errors.Join(failed, k.beginPause(ctx, d))
	}
	if !status.Paused && !k.moved { // dropTransactions would take the renewed connections for former ones
		failed = errors.Join(failed, k.renewPools(ctx))
	}
	failed = errors.Join(failed, k.count(ctx, d, &status), k.applyBudget(ctx, d, status.Paused), k.trackLookups(ctx, d))
	status.LongestWait = max(status.LongestWait, model.Duration(k.lookup.longestWait().Truncate(time.Second)))
	if paused && !status.Paused {
		_, err = k.process.run(ctx, k.dir, "RESUME")
	}
	if k.moved && !status.Paused {
		err = errors.Join(err, k.dropTransactions(ctx, d))
	}
	return status, errors.Join(failed, err)
}

// beginPause does nothing while a login to the server is in progress. The next call tries again.
func (k *keeper) beginPause(ctx context.Context, d Directive) error {
	if ended, err := k.awaitLogins(ctx); !ended {
		return err
	}
	if err := k.process.cmd.Process.Signal(syscall.SIGUSR1); err != nil { // the command PAUSE would block the console
		return err
	} else if _, err := k.process.run(ctx, k.dir, "SHOW STATE"); err != nil { // lets it handle the signal first
		return err
	}
	return k.applyBudget(ctx, d, true)
}

// awaitLogins reports whether the logins to the server have ended within loginTime. PgBouncer
// counts one that a pause or a reload interrupts as failed, and then disconnects each client that
// sends a query before another has succeeded. A growing pool begins a login as soon as the last has
// ended, so the pools are kept from growing until applyBudget restores their size. Their
// connections stay in use.
func (k *keeper) awaitLogins(ctx context.Context) (ended bool, err error) {
	k.budget.applied = nil
	if _, err := k.process.run(ctx, k.dir, "SET default_pool_size = 1"); err != nil {
		return false, err
	}
	for deadline := time.Now().Add(loginTime); time.Now().Before(deadline); wait.Sleep(ctx, time.Millisecond) {
		pools, err := k.process.run(ctx, k.dir, "SHOW POOLS")
		if err != nil || !slices.ContainsFunc(pools, func(p row) bool { return p.number("sv_login") > 0 }) {
			return err == nil, err
		}
	}
	return false, nil
}

// targetName is the file that tells the operator where clients are sent.
const targetName = "target"

// load writes the files for d, and makes PgBouncer read them.
func (k *keeper) load(ctx context.Context, d Directive) error {
	if p := k.process; p != nil && (p.hasExited() || p.port != d.Port || p.listen != d.Listen) {
		k.stop()
	}
	k.lookup.fallback = !d.AdmitsLookup || k.lookup.fallback && d.needsLookup()
	k.roles = d.configuredRoles(k.roles)
	k.listDatabases(slices.Collect(maps.Keys(d.DatabaseLimits)))
	f := findings{limits: divide(cmp.Or(k.server.connections, usualConnections), len(d.Members), 1),
		members: k.members, databases: k.databases, roles: k.roles, stuckLookups: k.lookup.stuck,
		ignoresClients: k.server.ignoresClients}
	if k.process != nil {
		f.version = k.process.version
	} else if d.needsLookup() && k.lookup.tried.IsZero() {
		return errors.New("it is trying the lookup of passwords before it starts PgBouncer")
	}
	if !k.lookup.fallback {
		f.lookupPassword = cmp.Or(k.lookup.password, d.lookupPassword())
	}
	files, err := d.files(k.dir, f)
	if err != nil {
		return err
	}
	if files[targetName] = d.Target; maps.Equal(files, k.loaded) {
		return nil
	}
	for name, content := range files {
		if err := atomicfile.Write(filepath.Join(k.dir, name), []byte(content), 0o600, atomicfile.NoSync()); err != nil {
			return err
		}
	}
	if k.process == nil {
		k.process, err = start(ctx, k.dir, d)
		k.answered = time.Now()
	} else {
		// New TLS settings interrupt logins, and in 1.23 every RELOAD does. Those to a former
		// primary may hang.
		if d.Target == k.loaded[targetName] {
			_, _ = k.awaitLogins(ctx) // RELOAD reports an error of the console
		}
		_, err = k.process.run(ctx, k.dir, "RELOAD")
	}
	if err == nil {
		k.loaded, k.budget.applied = files, nil
	}
	return err
}

// usualConnections stands in for the server's answer until the first survey.
const usualConnections = 97

// evenShare returns the server connections that each pooler has while all are busy.
func (k *keeper) evenShare(d Directive) int {
	return divide(cmp.Or(k.server.connections, usualConnections), len(d.Members), 1).share
}

func (k *keeper) stop() {
	k.running.Store(false)
	if k.process != nil {
		k.releaseSessions()
		k.process.stop()
	}
	k.process, k.loaded, k.successor = nil, nil, ""
}

// releaseSessions makes PgBouncer close each client in session mode between two transactions. Its
// shutdown would wait for them.
func (k *keeper) releaseSessions() {
	if len(k.roles) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), consoleTimeout)
	defer cancel()
	if _, err := k.process.run(ctx, k.dir, "SET server_fast_close = 1"); err == nil {
		_, _ = k.process.run(ctx, k.dir, "RECONNECT") // otherwise stopTimeout ends them
	}
}

// dropTransactions disconnects the clients that are in a transaction on a former primary. Its host
// may be dead, and would keep them waiting until TCP gives up.
func (k *keeper) dropTransactions(ctx context.Context, d Directive) error {
	servers, err := k.process.run(ctx, k.dir, "SHOW SERVERS")
	if err != nil {
		return err
	}
	servers = slices.DeleteFunc(servers, func(s row) bool { return !s.isObsolete() || !d.isForClients(s) })
	clients, err := k.process.run(ctx, k.dir, "SHOW CLIENTS")
	for _, s := range servers { // errors are ignored, because the client may have left
		if isOldest(k.process.version) { // it can only disconnect and pause a whole database
			_, _ = k.process.run(ctx, k.dir, "KILL "+quote(s["database"]))
		} else if i := slices.IndexFunc(clients, func(c row) bool { return c["ptr"] == s["link"] }); i >= 0 {
			_, _ = k.process.run(ctx, k.dir, "KILL_CLIENT "+clients[i]["id"])
		}
	}
	databases, failed := k.process.run(ctx, k.dir, "SHOW DATABASES")
	for _, db := range databases {
		if db["paused"] == "1" && failed == nil {
			_, failed = k.process.run(ctx, k.dir, "RESUME "+quote(db["name"]))
		}
	}
	err = errors.Join(err, failed)
	k.moved = len(servers) > 0 || err != nil
	return err
}

// count adds the clients to status, and the open transactions if it is paused. A pause does not
// wait for clients in session mode, which the server disconnects when it stops.
func (k *keeper) count(ctx context.Context, d Directive, status *model.PoolerStatus) error {
	pools, err := k.process.run(ctx, k.dir, "SHOW POOLS")
	if err != nil {
		return err
	}
	busy, served := 0, []row{}
	for _, p := range pools {
		if p["database"] == "pgbouncer" {
			continue
		}
		status.Clients += p.number("cl_active", "cl_waiting")
		status.Waiting += p.number("cl_waiting")
		status.LongestWait = max(status.LongestWait, model.Duration(time.Duration(p.number("maxwait"))*time.Second))
		if p["pool_mode"] != "session" {
			busy += p.number(busyColumns...)
		}
		if !d.isForClients(p) {
			continue
		}
		served = append(served, p)
		connected := p.number("sv_active", "sv_idle", "sv_used", "sv_tested")
		if _, listed := slices.BinarySearch(k.databases, p["database"]); !listed && connected > 0 && isListable(p["database"]) {
			k.unlisted = append(k.unlisted, p["database"])
		}
	}
	if !status.Paused { // a pause closes all server connections, which must not make the pools grow
		k.budget.measure(served, d.roleLimits(k.evenShare(d)), d.DatabaseLimits, time.Now())
		return nil
	} else if busy <= k.lookup.stuck {
		status.Drained = d.Pause
		return nil
	}
	clients, err := k.process.run(ctx, k.dir, "SHOW CLIENTS")
	for _, c := range clients {
		if c["link"] != "" && !slices.Contains(d.SessionRoles, c["user"]) && len(status.Open) < maxOpen {
			status.Open = append(status.Open, fmt.Sprintf("role %s in database %s from %s (application %s)",
				c["user"], c["database"], net.JoinHostPort(c["addr"], c["port"]), strconv.Quote(c["application_name"])))
		}
	}
	return err
}
