package apiserver

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/klauspost/compress/gzip"

	"ferryman/apiserver/fleet"
	"ferryman/apiserver/fleetstore"
	"ferryman/internal/text/redact"
	"ferryman/model"
)

// cluster is what the server knows of one cluster.
type cluster struct {
	name      string
	key       string // in the store
	tokenFile string // empty if there is no authentication
	registry  *registry
	log       *slog.Logger

	document document
	hosts    atomic.Pointer[hosts] // nil while the provisioner is not ready
	last     atomic.Pointer[received]
	notes    atomic.Pointer[[]fleet.Problem]     // problems with the cluster's files on this server
	recovery atomic.Pointer[fleetstore.Recovery] // the latest that was reported
	revision atomic.Uint64
	uploads  atomic.Int32
	contact  contact
	relay    relay

	publishing sync.Mutex // serializes replacements of the file

	mu     sync.Mutex // serializes reports
	bucket bucket
	sample fleet.Sample // the newest
	// formerID is the cluster ID in the reports before the ID last changed. alternated is when the
	// ID last changed back to formerID.
	formerID   string
	alternated time.Time
}

// received is a status report with its summary and other derived values. It is immutable.
type received struct {
	packed    []byte // compressed, because reports are most of the server's memory; nil if none
	size      int64  // before compression
	readable  bool   // the JSON is a model.Report
	served    bool   // the cluster is known to have accepted writes, so its bootstrap is over
	summary   fleet.Summary
	lags      map[string]int64
	outages   []fleet.Outage
	reachable map[string]bool // of each member, by name

	// polls reports that the leader lists its hosts regularly.
	polls bool
	// gap is the beginning of a period without reports that is not in outages yet, because a new
	// leader is still collecting the nodes' status.
	gap time.Time

	id                    string // of the cluster
	term                  uint64
	firstEvent, lastEvent uint64
}

// newCluster returns a cluster, initialized from any data that the store has for it.
func (g *registry) newCluster(name, key, tokenFile string, log *slog.Logger) *cluster {
	c := &cluster{name: name, key: key, tokenFile: tokenFile, registry: g, log: log}
	c.document = document{changed: make(chan struct{}), notify: c.touch,
		about: fleet.Desired{Error: "the desired state file has not been read yet"}}
	c.contact.leaderless = map[string]leaderless{}
	c.notes.Store(new([]fleet.Problem))
	recovery, err := g.store.Recovery(key)
	g.readFailed(err)
	c.recovery.Store(&recovery)
	last := &received{}
	packed, at, err := g.store.Report(key)
	g.readFailed(err)
	if raw := unpack(packed); raw != nil {
		if clean := redact.JSON(raw); !bytes.Equal(clean, raw) { // stored by an older server
			raw, packed = clean, pack(clean)
			g.store.PutReport(key, packed, at)
		}
		last, _, _ = derive(raw, packed, at) // a report that is too large counts as unreadable
	}
	last.outages, err = g.store.Outages(key)
	g.readFailed(err)
	for i := range last.outages {
		last.outages[i].Reason = redact.Text(last.outages[i].Reason)
	}
	last.served = last.served ||
		slices.ContainsFunc(last.outages, func(o fleet.Outage) bool { return o.Code != fleet.CodeStale })
	c.contact.unconfirmed, c.contact.heard = last.polls, time.Now()
	c.last.Store(last)
	return c
}

// touch tells the clients of the read API that the cluster has changed.
func (c *cluster) touch() { c.registry.announce(&c.revision) }

func (c *cluster) mayReport(now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.bucket.take(now)
}

// derive decodes and summarizes a report. If the report exceeds a limit, next is marked unreadable.
func derive(raw, packed []byte, at time.Time) (next *received, r model.Report, tooLarge error) {
	next = &received{packed: packed, size: int64(len(raw))}
	err := json.Unmarshal(raw, &r)
	if err == nil {
		tooLarge = fleet.CheckLimits(r)
		err = tooLarge
	}
	if err == nil {
		// JSON can decode some timestamps that it cannot encode again. One such summary would break
		// the response that lists all clusters.
		next.summary = fleet.Summarize(r)
		_, err = json.Marshal(next.summary)
	}
	if err != nil || r.Time.IsZero() {
		const text = "the api-server cannot read the status that the cluster sends; upgrade the api-server"
		next.summary = fleet.Summary{Reported: at,
			Writes:   model.Writes{Status: model.WritesUnknown, Code: "unreadable-report", Reason: text},
			Problems: []fleet.Problem{{Health: fleet.HealthStale, Code: "unreadable-report", Text: text}}}
		return next, model.Report{}, tooLarge
	}
	next.readable, next.summary.Reported, next.lags = true, at, fleet.Lags(r)
	next.served = next.summary.Writes.Status == model.WritesAvailable || r.State.Primary.Epoch > 1 ||
		r.State.Failover != nil
	next.id, next.term, next.lastEvent = r.State.Cluster, r.View.Term, r.State.LastEvent
	next.polls = r.View.Hosts.Known
	next.reachable = map[string]bool{}
	for id, m := range r.State.Members {
		next.reachable[m.Name] = next.reachable[m.Name] || r.View.Nodes[id].Reachable
	}
	if len(r.State.Events) > 0 {
		next.firstEvent = r.State.Events[0].Seq
	}
	return next, r, nil
}

// overtakeWindow is how long after a leader's report the server ignores reports from earlier Raft
// terms. It cannot ignore them forever, because disaster recovery resets the term.
const overtakeWindow = 10 * time.Second

// record makes raw the last report, unless it is too large or is a former leader's delayed report.
func (c *cluster) record(raw []byte, now time.Time) (recorded bool, tooLarge error) {
	raw = redact.JSON(raw) // the server relies on no client to keep secrets out
	next, r, tooLarge := derive(raw, pack(raw), now)
	if tooLarge != nil {
		return false, tooLarge
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	old, store := c.last.Load(), c.registry.store
	previous := old.summary.Reported
	c.noteRecovery(old, r.State)
	if next.readable && next.id == old.id && next.term < old.term && now.Sub(previous) < overtakeWindow {
		return false, nil
	}
	next.outages = old.outages
	if next.readable {
		c.checkIdentity(old, next, now)
		switch gap := cmp.Or(old.gap, c.unreportedSince(old, now)); {
		case gap.IsZero():
		case fleet.IsObserving(r) && next.id == old.id:
			next.gap = gap
		case next.id != old.id || !fleet.AccountsFor(r, gap):
			next.outages = fleet.RecordGap(next.outages, gap, now)
		}
		if next.served = next.served || old.served && next.id == old.id; next.served {
			next.outages = fleet.RecordReport(next.outages, r)
		}
		if at := now.Truncate(fleet.SampleEvery).UTC(); !c.sample.Time.Equal(at) {
			c.sample = fleet.Sample{Time: at}
		}
		c.sample.Merge(next.lags)
		store.PutSample(c.key, c.sample)
	}
	if next.id != old.id || next.firstEvent != old.firstEvent || next.lastEvent < old.lastEvent {
		c.archive(old.events(), r.State.Events)
	}
	if !slices.Equal(next.outages, old.outages) {
		store.PutOutages(c.key, next.outages)
	}
	store.PutReport(c.key, next.packed, now)
	c.last.Store(next)
	c.hear(now, 0)
	c.touch()
	if h := c.hosts.Load(); h != nil && next.readable {
		h.observe(r)
	}
	return true, nil
}

// checkIdentity adds a problem to next while two clusters report under one name, because a healthy
// one would hide the other's failure. An ID that changes only once means a re-created cluster.
func (c *cluster) checkIdentity(old, next *received, now time.Time) {
	if old.readable && next.id != old.id {
		if next.id == c.formerID {
			c.alternated = now
		}
		c.formerID = old.id
	}
	if now.Sub(c.alternated) <= c.registry.staleAfter {
		next.summary.Problems = slices.Insert(next.summary.Problems, 0, fleet.Problem{
			Health: fleet.HealthWarning, Code: "two-clusters",
			Text: fmt.Sprintf("two clusters (IDs %.100s and %.100s) send status reports under this "+
				"name; give each its own source.url and token", min(next.id, c.formerID), max(next.id, c.formerID))})
	}
}

// archive stores the old events that are missing from the current report. A cluster keeps only its
// newest events, and loses all of them if it is re-created.
func (c *cluster) archive(old, current []model.Event) {
	reported, series := eventSet(current), map[eventSeries]bool{}
	for _, e := range current {
		series[eventSeries{e.Code, e.First.UTC()}] = true
	}
	for _, e := range old {
		// Skip an event that counts repeats if the report has a newer count of the same series.
		if !reported[idOf(e)] && (e.Count == 0 || !series[eventSeries{e.Code, e.First.UTC()}]) {
			c.registry.store.PutEvent(c.key, e)
		}
	}
}

// eventID identifies an event, and eventSeries a series of repeats. Their times are in UTC, so that
// they can be compared.
type (
	eventID struct {
		seq uint64
		at  time.Time
	}
	eventSeries struct {
		code  model.EventCode
		first time.Time
	}
)

func idOf(e model.Event) eventID { return eventID{e.Seq, e.Time.UTC()} }

func eventSet(events []model.Event) map[eventID]bool {
	set := make(map[eventID]bool, len(events))
	for _, e := range events {
		set[idOf(e)] = true
	}
	return set
}

// replaced returns the desired state that a new file would replace, or nil. After a server restart
// nothing is being served yet, so it returns the accepted desired state from the last report.
func (c *cluster) replaced() *model.Document {
	raw, _, _, _ := c.document.now()
	if served, err := parseFile(raw); err == nil {
		return &served
	}
	var r model.Report
	if json.Unmarshal(c.last.Load().report(), &r) != nil || r.State.Accepted == nil {
		return nil
	}
	return &r.State.Accepted.Document
}

// summary returns the cluster's entry in the list of all clusters.
func (c *cluster) summary(last *received, now time.Time) fleet.Summary {
	s := last.summary
	s.Name, s.Revision, s.Desired = c.name, c.revision.Load(), c.document.describe()
	staleAfter := c.registry.staleAfter
	problems, leaderLost := c.withoutLeader(last, now)
	if !leaderLost.IsZero() || c.silent(now) {
		staleAfter = 0
	}
	s = s.Judge(now, staleAfter, append(problems, *c.notes.Load()...)...)
	// Anyone can send a wrong token, so mention rejected requests only if reports are missing.
	if s.IsStale() && c.beingRejected(now) {
		s.Problems = slices.Insert(s.Problems, 0, fleet.Problem{Health: fleet.HealthStale, Code: "wrong-token",
			Text: "the api-server is rejecting requests for this cluster; source.token_file on its nodes " +
				"must have the same token as " + c.tokenFile})
	}
	if c.registry.remote {
		return s.FromOutside()
	}
	return s
}

// report returns the encoded report, or nil.
func (r *received) report() []byte { return unpack(r.packed) }

func (r *received) events() []model.Event {
	var report struct {
		State struct {
			Events []model.Event `json:"events"`
		} `json:"state"`
	}
	if !r.readable || json.Unmarshal(r.report(), &report) != nil {
		return nil
	}
	return report.State.Events
}

// compressor returns a gzip writer that holds no memory between writes and needs no flushing.
func compressor(w io.Writer) *gzip.Writer {
	z, _ := gzip.NewWriterLevel(w, gzip.StatelessCompression) // fails only for an unknown level
	return z
}

func pack(raw []byte) []byte {
	var packed bytes.Buffer
	z := compressor(&packed)
	_, _ = z.Write(raw) // a bytes.Buffer does not fail
	_ = z.Close()
	return bytes.Clone(packed.Bytes())
}

func unpack(packed []byte) []byte {
	z, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return nil
	}
	raw, err := io.ReadAll(z)
	if err != nil {
		return nil
	}
	return raw
}
