package hostname

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"ferryman/internal/wait"
)

const (
	// watchEvery is how often a Watcher looks for new names and retries failing ones.
	watchEvery = 2 * time.Second
	// refreshEvery is how often it resolves the other names again.
	refreshEvery = 30 * time.Second
)

// Watcher resolves names before they are needed, and saves their addresses. A node rarely calls
// most members until the leader or the primary is lost, and DNS may be down by then.
type Watcher struct {
	DataDir string
	// Addresses returns the host:port addresses that this node depends on.
	Addresses func() []string
	// Changed is called when Problem changes.
	Changed func()
	Log     *slog.Logger

	problem atomic.Value // string
}

// Problem describes the names that DNS resolves slowly or not at all, or returns "".
func (w *Watcher) Problem() string {
	problem, _ := w.problem.Load().(string)
	return problem
}

// Run watches until ctx is done.
func (w *Watcher) Run(ctx context.Context) { w.run(ctx, std) }

func (w *Watcher) run(ctx context.Context, r *resolver) {
	for warned := false; ctx.Err() == nil; wait.ForChange(ctx, r.changed, wait.Tick(watchEvery)) {
		hosts := namesIn(w.Addresses())
		for _, host := range hosts {
			n := r.get(host)
			if age := time.Since(n.asked); age >= refreshEvery || n.isFailing() && age >= watchEvery {
				r.query(host)
			}
		}
		if problem := r.describe(hosts); problem != w.Problem() {
			if w.problem.Store(problem); problem != "" {
				w.Log.Warn(problem)
			} else {
				w.Log.Info("DNS is working again")
			}
			w.Changed()
		}
		err := r.save(w.DataDir)
		if err != nil && !warned {
			w.Log.Warn("cannot save the addresses of host names; a restart will need DNS", "error", err)
		}
		warned = err != nil
	}
}

// Follow repeats Load until ctx is done, for a process that runs beside the agent.
func Follow(ctx context.Context, dataDir string) {
	for ; ctx.Err() == nil; wait.Sleep(ctx, wait.Tick(refreshEvery)) {
		_ = Load(dataDir) // the agent reports a damaged file
	}
}

func namesIn(addresses []string) (hosts []string) {
	for _, address := range addresses {
		if host, _, _ := net.SplitHostPort(address); isName(host) {
			hosts = append(hosts, host)
		}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// describe returns the text of Problem. It omits the resolver's errors, which vary with each query.
func (r *resolver) describe(hosts []string) string {
	var missing, failed, slow, unknown []string
	for _, host := range hosts {
		n := r.get(host)
		switch {
		case n.err != nil && n.err.IsNotFound:
			missing = append(missing, host)
		case n.err != nil:
			failed = append(failed, host)
		case n.isSlow():
			slow = append(slow, host)
		default:
			continue
		}
		if len(n.Addresses) == 0 {
			unknown = append(unknown, host)
		}
	}
	var causes []string
	add := func(cause string, hosts []string) {
		if len(hosts) > 0 {
			causes = append(causes, cause+" "+strings.Join(hosts, ", "))
		}
	}
	add("has no record of", missing)
	add("is not answering for", failed)
	add(fmt.Sprintf("takes more than %s to resolve", slowAfter), slow)
	if len(causes) == 0 {
		return ""
	}
	effect := "the last known addresses are in use"
	if len(unknown) > 0 {
		effect = "no address is known for " + strings.Join(unknown, ", ")
	}
	return fmt.Sprintf("DNS %s; %s; check the name servers in /etc/resolv.conf", strings.Join(causes, " and "), effect)
}
