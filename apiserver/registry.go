package apiserver

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"ferryman/apiserver/fleet"
	"ferryman/apiserver/fleetstore"
	"ferryman/internal/text/redact"
	"ferryman/internal/wait"
	"ferryman/model"
)

const (
	// flushEvery is how much history a crash of the server can lose.
	flushEvery = 5 * time.Second
	pruneEvery = time.Hour
)

// The codes of the server's own problems.
const (
	problemStore     = "store"
	problemDirectory = "directory"
)

// registry holds the clusters that are served, and answers the read API.
type registry struct {
	single     bool
	remote     bool // there is an administrator, so commands can work from outside
	staleAfter time.Duration
	store      *fleetstore.Store
	durable    bool // the store has a file
	log        *slog.Logger
	layout     atomic.Uint64 // revision of the set of clusters and of problems

	mu         sync.Mutex
	clusters   map[string]*cluster
	unattached map[string]unattached
	problems   map[string]string // by code
	revision   uint64
	changed    chan struct{}
}

var _ fleet.Source = (*registry)(nil)

func newRegistry(config Config) *registry {
	g := &registry{single: config.Fleet.Dir == "", remote: config.AdminTokenFile != "",
		staleAfter: config.StaleAfter, store: &fleetstore.Store{},
		log: config.Log, clusters: map[string]*cluster{}, unattached: map[string]unattached{}, problems: map[string]string{},
		revision: uint64(time.Now().UnixMicro()), // so that a restart repeats no revision
		changed:  make(chan struct{})}
	if config.Store == "" {
		return g
	}
	// Run without the store if it fails: serving desired states matters more than history.
	_ = os.MkdirAll(filepath.Dir(config.Store), 0o700) // Open reports the consequence
	if store, err := fleetstore.Open(config.Store); err != nil {
		g.setProblem(problemStore, "the clusters' status and history will not survive a restart of the "+
			"api-server; check data_dir: "+err.Error())
	} else {
		g.store, g.durable = store, true
	}
	return g
}

func (g *registry) close() {
	for _, c := range g.all() {
		c.closeHosts()
	}
	if err := g.store.Close(); err != nil {
		g.log.Error("cannot save the clusters' latest status", "error", err)
	}
}

func (c *cluster) closeHosts() {
	if h := c.hosts.Load(); h != nil {
		h.close()
	}
}

func (g *registry) get(name string) *cluster {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.clusters[name]
}

func (g *registry) all() []*cluster {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Collect(maps.Values(g.clusters))
}

func (g *registry) add(c *cluster) {
	g.mu.Lock()
	g.clusters[c.name] = c
	delete(g.unattached, c.name)
	g.mu.Unlock()
	g.announce(&g.layout)
}

func (g *registry) remove(c *cluster) {
	g.mu.Lock()
	delete(g.clusters, c.name)
	g.mu.Unlock()
	g.announce(&g.layout)
}

// announce assigns a new revision to a changed item, and wakes the streams.
func (g *registry) announce(revision *atomic.Uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.revision++
	revision.Store(g.revision)
	close(g.changed)
	g.changed = make(chan struct{})
}

// setProblem records a problem of the server. An empty text clears it.
func (g *registry) setProblem(code, text string) {
	g.mu.Lock()
	old := g.problems[code]
	g.problems[code] = text
	g.mu.Unlock()
	if text == old {
		return
	}
	if text != "" {
		g.log.Error(text)
	}
	g.announce(&g.layout)
}

func (g *registry) readFailed(err error) {
	if err != nil {
		g.log.Error("cannot read the clusters' stored status or history", "error", err)
	}
}

// watchStaleness announces the clusters whose reports have become stale, until ctx is done.
func (g *registry) watchStaleness(ctx context.Context) {
	for checked := time.Now(); wait.Sleep(ctx, min(time.Second, g.staleAfter/4)); {
		now := time.Now()
		for _, c := range g.all() {
			for _, at := range []time.Time{c.last.Load().summary.Reported.Add(g.staleAfter), c.silentAt()} {
				if !at.Before(checked) && at.Before(now) {
					c.touch()
				}
			}
		}
		checked = now
	}
}

// persist writes and prunes the store until ctx is done.
func (g *registry) persist(ctx context.Context) {
	var pruned time.Time
	for g.durable && wait.Sleep(ctx, flushEvery) {
		err := g.store.Flush()
		if err == nil && time.Since(pruned) > pruneEvery {
			pruned = time.Now()
			err = g.store.Prune(pruned, func(key string) bool { return key == singleKey || g.get(key) != nil })
		}
		text := ""
		if err != nil {
			text = "the clusters' latest status and history are only in memory: " + err.Error()
		}
		g.setProblem(problemStore, text)
	}
}

// Changed implements fleet.Source.
func (g *registry) Changed() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.changed
}

// Fleet implements fleet.Source.
func (g *registry) Fleet() fleet.Fleet {
	f := fleet.Fleet{Time: time.Now(), Single: g.single, StaleAfterSeconds: g.staleAfter.Seconds(),
		Clusters: []fleet.Summary{}}
	for _, c := range g.all() {
		f.Clusters = append(f.Clusters, c.summary(c.last.Load(), f.Time))
	}
	fleet.Sort(f.Clusters)
	g.mu.Lock()
	defer g.mu.Unlock()
	f.Problems = g.unattachedProblems()
	for _, code := range slices.Sorted(maps.Keys(g.problems)) {
		if text := g.problems[code]; text != "" {
			f.Problems = append(f.Problems, fleet.Problem{Health: fleet.HealthWarning, Code: code, Text: text})
		}
	}
	return f
}

// Cluster implements fleet.Source.
func (g *registry) Cluster(name string) (fleet.Cluster, bool) {
	c := g.get(name)
	if c == nil {
		return fleet.Cluster{}, false
	}
	last, now := c.last.Load(), time.Now()
	out := fleet.Cluster{Time: now, Summary: c.summary(last, now), LagBytes: last.lags, Outages: last.outages}
	if last.readable {
		out.Report = last.report()
	}
	return out, true
}

// Events implements fleet.Source.
func (g *registry) Events(name string, limit int) (fleet.Events, bool) {
	c := g.get(name)
	if c == nil {
		return fleet.Events{}, false
	}
	// Read the report before the store, so that an event archived in between is not missed.
	events := c.last.Load().events()
	if len(events) < limit {
		older, err := g.store.Events(c.key)
		g.readFailed(err)
		reported := eventSet(events)
		older = slices.DeleteFunc(older, func(e model.Event) bool { return reported[idOf(e)] })
		older = older[max(0, len(older)+len(events)-limit):]
		for i := range older {
			older[i].Text = redact.Text(older[i].Text) // an older server may have stored it
		}
		events = append(older, events...)
	}
	return fleet.Events{Events: events[max(0, len(events)-limit):]}, true
}

// History implements fleet.Source.
func (g *registry) History(name string, span time.Duration) (fleet.History, bool) {
	c := g.get(name)
	if c == nil {
		return fleet.History{}, false
	}
	last, now := c.last.Load(), time.Now()
	samples, err := g.store.Samples(c.key, now.Add(-min(span, fleet.SampleRetention)-fleet.SampleEvery))
	g.readFailed(err)
	outages := last.outages
	if gap := cmp.Or(last.gap, c.unreportedSince(last, now)); !gap.IsZero() {
		outages = fleet.RecordGap(outages, gap, time.Time{})
	}
	return fleet.NewHistory(now, span, samples, outages), true
}
