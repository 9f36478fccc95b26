package guard

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"io/fs"
	"net"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"ferryman/agent/sentinel"
	"ferryman/dbhooks"
	"ferryman/internal/host/hostname"
	"ferryman/model"
)

// clientEndpoints serves external clients: load balancers over HTTP, and Sentinel clients. It runs
// in the guard so that an agent restart does not interrupt them.
type clientEndpoints struct {
	*guard
	health   *health
	sentinel *sentinel.Server
	unbound  atomic.Pointer[string] // why the Sentinel port is not open
	saving   sync.Mutex
	told     atomic.Pointer[sentinel.Topology] // the last topology from the agent
	heard    atomic.Int64                      // when it arrived, in Unix seconds; or zero
}

// savedTopology is the topology saved for the next guard during this boot.
type savedTopology struct {
	Boot     string            `json:"boot"`
	Topology sentinel.Topology `json:"topology"`
}

// openEndpoints returns endpoints that start from the topology saved by the previous guard.
func (a *active) openEndpoints(ctx context.Context) *clientEndpoints {
	o := &clientEndpoints{guard: a.guard, health: newHealth(ctx, a.Engine, func() lease { return a.now().lease(Boottime()) })}
	o.health.topology = o.topology
	o.health.processRuns = func() bool {
		empty, err := a.Spec.Target.Empty()
		return err == nil && !empty
	}
	cfg := sentinel.Config{Clock: Boottime, Vouch: o.isServingPrimary, Log: a.Log, Lost: func() bool {
		l := o.health.lease()
		return l.enforced && !l.held
	}}
	if a.Spec.Cert != "" {
		cfg.Certificate = func() (*tls.Certificate, error) { // reload: it may have been renewed
			pair, err := tls.LoadX509KeyPair(a.Spec.Cert, a.Spec.Key)
			return &pair, err
		}
	}
	o.sentinel = sentinel.New(cfg)
	if !o.needsTopology() {
		return o
	}
	var t savedTopology
	raw, err := os.ReadFile(a.Spec.topology())
	if err == nil {
		err = json.Unmarshal(raw, &t)
	}
	switch {
	case err == nil && t.Boot == a.boot:
		o.applyTopology(t.Topology)
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		a.Log.Warn("fencing watchdog: could not read the saved cluster topology; waiting for the agent "+
			"to send it", "error", err)
	}
	return o
}

// topology returns the latest topology from the agent. Until one arrives, it contains only the
// node's settings.
func (o *clientEndpoints) topology() sentinel.Topology {
	if t := o.told.Load(); t != nil {
		return *t
	}
	info, _ := dbhooks.ReadClusterInfo(o.Spec.Database.Dir)
	return sentinel.Topology{Self: sentinel.Instance{Tags: Tags(info.Settings)}, Held: info.Paused, LeaseTTL: info.LeaseTTL.Std()}
}

// isServingPrimary reports whether the local database passes the /primary check.
func (o *clientEndpoints) isServingPrimary(ctx context.Context) bool {
	in, err := o.health.cachedStatus(ctx)
	reason, _ := isPrimary(in, o.health.lease(), nil)
	return err == nil && reason == ""
}

// needsTopology reports whether any listener is configured, so that the topology is needed.
func (o *clientEndpoints) needsTopology() bool { return o.Spec.Sentinel != "" || o.Spec.Listen != "" }

func (o *clientEndpoints) applyTopology(t sentinel.Topology) {
	if o.Spec.Sentinel != "" {
		o.sentinel.Tell(t)
	}
	o.told.Store(&t)
}

func (o *clientEndpoints) handler() http.Handler {
	if o.Spec.Agent == "" {
		return o.health.handler()
	}
	_, port, _ := net.SplitHostPort(o.Spec.Listen)
	p := &patroni{health: o.health, node: o.Spec.Node, version: o.Version, port: port, poolerDir: o.Spec.PoolerDir,
		cluster: o.Cluster, asked: newGlance[model.Report](), heard: o.heard.Load}
	p.told = func() (sentinel.Topology, bool) {
		t := o.topology()
		return t, Boottime() < t.Until
	}
	return p.handler()
}

// publishTopology publishes a topology to clients and saves it.
func (o *clientEndpoints) publishTopology(t *sentinel.Topology) error {
	if t == nil || !o.needsTopology() {
		return errors.New("fencing watchdog: ignoring the cluster topology sent by the agent, because " +
			"neither health_listen nor sentinel_listen is configured")
	}
	o.saving.Lock()
	defer o.saving.Unlock()
	o.applyTopology(*t)
	o.heard.Store(time.Now().Unix())
	return replaceFile(o.Spec.topology(), savedTopology{o.boot, *t})
}

// serve serves the endpoints until ctx is done.
func (o *clientEndpoints) serve(ctx context.Context) {
	defer o.health.close()
	var serving sync.WaitGroup
	defer serving.Wait()
	if o.Spec.Listen != "" {
		serving.Go(func() {
			if ln := o.bind(ctx, o.Spec.Listen, func(error) {}); ln != nil {
				serveHTTP(ctx, ln, o.handler(), o.Log)
			}
		})
	}
	if o.Spec.Sentinel != "" {
		serving.Go(func() {
			ln := o.bind(ctx, o.Spec.Sentinel, func(err error) {
				why := err.Error()
				if errors.Is(err, syscall.EADDRINUSE) {
					why += "; if Redis Sentinel is still running on this host, disable it so that it " +
						"cannot start its own failovers: `systemctl disable --now redis-sentinel`"
				}
				o.unbound.Store(&why)
			})
			if ln != nil {
				o.unbound.Store(nil)
				o.sentinel.Serve(ctx, ln)
			}
		})
	}
}

// bind listens on address, retrying because the previous guard may still hold it. It returns nil if
// ctx is done first.
func (g *guard) bind(ctx context.Context, address string, failed func(error)) net.Listener {
	again := time.NewTicker(killAgain)
	defer again.Stop()
	for said := false; ; {
		ln, err := hostname.Listen(ctx, address)
		if err == nil {
			return ln
		}
		failed(err)
		if !said {
			g.Log.Warn("fencing watchdog: cannot listen on the health_listen or sentinel_listen address; retrying",
				"listen", address, "error", err)
			said = true
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			return nil
		}
	}
}
