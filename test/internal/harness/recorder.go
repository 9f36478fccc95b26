package harness

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/internal/sandbox"
	"ferryman/model"
)

// Recorder is a client that writes to every instance all the time, whoever the
// primary is, so that a second one would be found out. Each instance has a
// goroutine and a connection of its own; new addresses come from the report.
type Recorder struct {
	report ReportSource
	Name   string // of its keys
	open   func(addr string) Putter
	Least  Outcome // what counts as a write that was answered well
	load   Load
	cancel context.CancelFunc
	work   sync.WaitGroup

	Mu     sync.Mutex
	writes []Attempt
	addrs  map[model.NodeID]string // of all that ever were members
	Began  map[string]bool         // instances that are written to
	epochs map[uint64]Epoch
	first  uint64    // the first epoch seen; the events of earlier ones may have been collapsed
	last   time.Time // when a write was answered well last
}

// Putter writes to one instance, by one goroutine. At is when the instance
// answered that it has the write, where that is not the end of it.
type Putter interface {
	Put(ctx context.Context, key, value string) (o Outcome, at time.Time)
	Close()
}

// The pace of a client of one instance. A write that was taken is followed by
// the next almost at once; without any pause refusals alone would keep the two
// cores busy that the cluster needs as well.
const (
	WriteInterval = time.Millisecond
	WriteTimeout  = time.Second // for one write
)

// Load is how hard a client works.
type Load struct {
	Writers  int           // for each instance
	Interval time.Duration // between two writes of one of them
	Reports  time.Duration // between two questions for what is committed
}

// StartRecorder starts writing to every instance that the reports list, until the test ends.
func StartRecorder(t *testing.T, report ReportSource, name string, least Outcome, open func(addr string) Putter) *Recorder {
	t.Helper()
	return Load{1, WriteInterval, 50 * time.Millisecond}.Start(t, report, name, least, open)
}

func (p Load) Start(t *testing.T, report ReportSource, name string, least Outcome, open func(addr string) Putter) *Recorder {
	t.Helper()
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	rec := &Recorder{report: report, Name: name, open: open, Least: least, load: p, cancel: cancel, addrs: map[model.NodeID]string{}, Began: map[string]bool{}, epochs: map[uint64]Epoch{}}
	rec.work.Go(func() { rec.watch(ctx) })
	t.Cleanup(func() {
		rec.Stop()
		if t.Failed() {
			rec.logLastWrites(t)
		}
	})
	return rec
}

func (rec *Recorder) Stop() {
	rec.cancel()
	rec.work.Wait()
}

// watch takes in what is committed, until ctx ends.
func (rec *Recorder) watch(ctx context.Context) {
	ticker := time.NewTicker(rec.load.Reports)
	defer ticker.Stop()
	for {
		if r, err := rec.report(ctx); err == nil {
			rec.observe(r)
			rec.startWriters(ctx)
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// startWriters writes to those instances to which nobody does yet.
func (rec *Recorder) startWriters(ctx context.Context) {
	rec.Mu.Lock()
	defer rec.Mu.Unlock()
	for _, addr := range rec.addrs {
		if !rec.Began[addr] {
			rec.Began[addr] = true
			for first := range rec.load.Writers {
				rec.work.Go(func() { rec.write(ctx, addr, first) })
			}
		}
	}
}

// observe learns of new instances, and of new primaries: those that came and went
// between two reports are in the events.
func (rec *Recorder) observe(r model.Report) {
	rec.Mu.Lock()
	defer rec.Mu.Unlock()
	for id, m := range r.State.Members {
		for _, s := range m.Services {
			rec.addrs[id] = s.Address
		}
	}
	if p := r.State.Primary; p.Epoch > 0 {
		rec.first = cmp.Or(rec.first, p.Epoch)
		rec.epochs[p.Epoch] = Epoch{p.Epoch, rec.addrs[p.Node], p.Since}
	}
	for _, ev := range r.State.Events {
		if epoch := epochOf(ev); epoch > 0 && epoch >= rec.first {
			rec.epochs[epoch] = Epoch{epoch, rec.addrs[ev.Node], ev.Time}
		}
	}
}

// epochOf reads the event of a new primary; zero for any other.
func epochOf(ev model.Event) (epoch uint64) {
	if ev.Code == model.EventPrimaryChosen || ev.Code == model.EventPrimaryChosenWithLoss {
		return ev.Epoch
	}
	// Older agents report no code.
	_, number, _ := strings.Cut(ev.Text, " the primary of epoch ")
	if n, _ := fmt.Sscanf(number, "%d", &epoch); ev.Kind != "primary" || n != 1 {
		return 0
	}
	return epoch
}

func (rec *Recorder) write(ctx context.Context, addr string, first int) {
	p := rec.open(addr)
	defer p.Close()
	pause := time.NewTimer(0)
	defer pause.Stop()
	for n := first; ; n += rec.load.Writers {
		select {
		case <-pause.C:
		case <-ctx.Done():
			return
		}
		a := Attempt{Instance: addr, Key: fmt.Sprintf("%s/%s/%07d", rec.Name, addr, n), Sent: time.Now()}
		try, cancel := context.WithTimeout(ctx, WriteTimeout)
		a.Outcome, a.Answered = p.Put(try, a.Key, ValueOf(a.Key))
		cancel()
		rec.Mu.Lock()
		rec.writes = append(rec.writes, a)
		if a.Outcome >= rec.Least {
			rec.last = a.Answered
		}
		rec.Mu.Unlock()
		if a.Succeeded() {
			pause.Reset(rec.load.Interval)
		} else {
			pause.Reset(2 * rec.load.Interval)
		}
	}
}

// WroteSince returns nil if a write has succeeded since at.
func (rec *Recorder) WroteSince(at time.Time) error {
	rec.Mu.Lock()
	defer rec.Mu.Unlock()
	if !rec.last.After(at) {
		return fmt.Errorf("no write was answered well for %s", time.Since(rec.last).Round(time.Millisecond))
	}
	return nil
}

// AwaitWrite waits for the next successful write.
func (rec *Recorder) AwaitWrite(t *testing.T) {
	t.Helper()
	now := time.Now()
	Fast.Until(t, "writes go on", func() error { return rec.WroteSince(now) })
}

// Written returns the writes so far.
func (rec *Recorder) Written() []Attempt {
	rec.Mu.Lock()
	defer rec.Mu.Unlock()
	return slices.Clone(rec.writes)
}

// Record returns the writes and the committed epochs so far, in order.
func (rec *Recorder) Record(t *testing.T) ([]Attempt, []Epoch) {
	t.Helper()
	writes := rec.Written()
	Fast.Until(t, "a report after the last write", func() error {
		r, err := rec.report(t.Context())
		if err == nil {
			rec.observe(r)
		}
		return err
	})
	rec.Mu.Lock()
	defer rec.Mu.Unlock()
	return writes, slices.SortedFunc(maps.Values(rec.epochs), func(a, b Epoch) int { return cmp.Compare(a.epoch, b.epoch) })
}

// CheckEpochs fails the test if an instance accepted a write while it was not the primary.
func (rec *Recorder) CheckEpochs(t *testing.T) {
	t.Helper()
	_, problems := EpochViolations(rec.Record(t))
	for _, p := range problems[:min(5, len(problems))] {
		t.Error(p)
	}
	if n := len(problems); n > 5 {
		t.Errorf("and %d more", n-5)
	}
}

// logLastWrites shows, after a failure, how each instance answered last.
func (rec *Recorder) logLastWrites(t *testing.T) {
	writes := rec.Written()
	last := map[string][]Attempt{}
	for _, w := range writes {
		of := append(last[w.Instance], w)
		last[w.Instance] = of[max(0, len(of)-5):]
	}
	for instance, of := range last {
		for _, w := range of {
			t.Logf("%s: %s was sent %s, and %d after %s", instance, w.Key, w.Sent.Format("15:04:05.000"), w.Outcome, w.Answered.Sub(w.Sent))
		}
	}
}

// CountOutcomes summarises the outcomes of the writes.
func CountOutcomes(writes []Attempt) string {
	n := map[Outcome]int{}
	for _, w := range writes {
		n[w.Outcome]++
	}
	return fmt.Sprintf("%d acknowledged, %d only accepted, %d unknown, %d refused", n[Acknowledged], n[Accepted], n[Unknown], n[Refused])
}

// Verify stops the recorder and checks for split brain and data loss. It returns the lost writes.
func (rec *Recorder) Verify(t *testing.T, r model.Report, eng sandbox.Engine) (lostPromised, lostTaken []Attempt) {
	t.Helper()
	rec.Stop()
	rec.CheckEpochs(t)
	writes, epochs := rec.Record(t)
	held := rec.ReadBack(t, eng, r)
	lostPromised, lostTaken = MissingWrites(writes, Acknowledged, held), MissingWrites(writes, Accepted, held)
	t.Logf("%s; %d epochs; of the acknowledged %d are lost, of the others accepted %d", CountOutcomes(writes), len(epochs), len(lostPromised), len(lostTaken))
	for _, w := range lostPromised[:min(5, len(lostPromised))] {
		t.Errorf("%s was acknowledged by %s at %s, and is lost", w.Key, w.Instance, w.Answered.Format("15:04:05.000000"))
	}
	if len(lostPromised) > 0 {
		t.Errorf("%d acknowledged writes are lost\n%s", len(lostPromised), EventLog(r))
	}
	return lostPromised, lostTaken
}

// ReadBack reads every write that was taken from the primary.
func (rec *Recorder) ReadBack(t *testing.T, eng sandbox.Engine, r model.Report) map[string]string {
	t.Helper()
	writes := rec.Written()
	var keys []string
	for _, w := range writes {
		if w.Succeeded() {
			keys = append(keys, w.Key)
		}
	}
	primary := r.State.Members[r.State.Primary.Node].Services[0].Address
	ctx, cancel := context.WithTimeout(t.Context(), sandbox.Timeout)
	defer cancel()
	held, err := eng.Read(ctx, primary, keys)
	if err != nil {
		t.Fatal(err)
	}
	return held
}

// Gap is the longest time since an instant without a write that was answered
// well.
func (rec *Recorder) Gap(from time.Time) time.Duration {
	return Gap(rec.Written(), rec.Least, from, time.Now())
}

// AwaitFirstWrite is like AwaitWrite, but polls less often.
func (rec *Recorder) AwaitFirstWrite(t *testing.T) {
	t.Helper()
	Slow.Until(t, "writes begin", func() error { return rec.WroteSince(time.Time{}) })
}

// AwaitWriteAfterLease waits for a write that succeeds after the current lease would have expired.
func (rec *Recorder) AwaitWriteAfterLease(t *testing.T) {
	t.Helper()
	over := time.Now().Add(model.DefaultLeaseTTL.Std())
	Slow.Until(t, "writes outlast the lease", func() error { return rec.WroteSince(over) })
}
