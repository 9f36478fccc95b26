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
	report func(context.Context) (model.Report, error)
	Name   string // of its keys
	open   func(addr string) Putter
	Least  Outcome // what counts as a write that was answered well
	effort Load
	cancel context.CancelFunc
	work   sync.WaitGroup

	Mu     sync.Mutex
	writes []Attempt
	addrs  map[model.NodeID]string // of all that ever were members
	Began  map[string]bool         // instances that are written to
	reigns map[uint64]Epoch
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
func StartRecorder(t *testing.T, report func(context.Context) (model.Report, error), name string, least Outcome, open func(addr string) Putter) *Recorder {
	t.Helper()
	return Load{1, WriteInterval, 50 * time.Millisecond}.Start(t, report, name, least, open)
}

func (p Load) Start(t *testing.T, report func(context.Context) (model.Report, error), name string, least Outcome, open func(addr string) Putter) *Recorder {
	t.Helper()
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	e := &Recorder{report: report, Name: name, open: open, Least: least, effort: p, cancel: cancel, addrs: map[model.NodeID]string{}, Began: map[string]bool{}, reigns: map[uint64]Epoch{}}
	e.work.Go(func() { e.watch(ctx) })
	t.Cleanup(func() {
		e.Stop()
		if t.Failed() {
			e.tell(t)
		}
	})
	return e
}

func (e *Recorder) Stop() {
	e.cancel()
	e.work.Wait()
}

// watch takes in what is committed, until ctx ends.
func (e *Recorder) watch(ctx context.Context) {
	ticker := time.NewTicker(e.effort.Reports)
	defer ticker.Stop()
	for {
		if r, err := e.report(ctx); err == nil {
			e.see(r)
			e.begin(ctx)
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// begin writes to those instances to which nobody does yet.
func (e *Recorder) begin(ctx context.Context) {
	e.Mu.Lock()
	defer e.Mu.Unlock()
	for _, addr := range e.addrs {
		if !e.Began[addr] {
			e.Began[addr] = true
			for first := range e.effort.Writers {
				e.work.Go(func() { e.write(ctx, addr, first) })
			}
		}
	}
}

// see learns of new instances, and of new primaries: those that came and went
// between two reports are in the events.
func (e *Recorder) see(r model.Report) {
	e.Mu.Lock()
	defer e.Mu.Unlock()
	for id, m := range r.State.Members {
		for _, s := range m.Services {
			e.addrs[id] = s.Address
		}
	}
	if p := r.State.Primary; p.Epoch > 0 {
		e.first = cmp.Or(e.first, p.Epoch)
		e.reigns[p.Epoch] = Epoch{p.Epoch, e.addrs[p.Node], p.Since}
	}
	for _, ev := range r.State.Events {
		if epoch := epochOf(ev); epoch > 0 && epoch >= e.first {
			e.reigns[epoch] = Epoch{epoch, e.addrs[ev.Node], ev.Time}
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

func (e *Recorder) write(ctx context.Context, addr string, first int) {
	p := e.open(addr)
	defer p.Close()
	pause := time.NewTimer(0)
	defer pause.Stop()
	for n := first; ; n += e.effort.Writers {
		select {
		case <-pause.C:
		case <-ctx.Done():
			return
		}
		a := Attempt{Instance: addr, Key: fmt.Sprintf("%s/%s/%07d", e.Name, addr, n), Sent: time.Now()}
		try, cancel := context.WithTimeout(ctx, WriteTimeout)
		a.Outcome, a.Answered = p.Put(try, a.Key, ValueOf(a.Key))
		cancel()
		e.Mu.Lock()
		e.writes = append(e.writes, a)
		if a.Outcome >= e.Least {
			e.last = a.Answered
		}
		e.Mu.Unlock()
		if a.Taken() {
			pause.Reset(e.effort.Interval)
		} else {
			pause.Reset(2 * e.effort.Interval)
		}
	}
}

// AnsweredSince returns nil if a write has succeeded since at.
func (e *Recorder) AnsweredSince(at time.Time) error {
	e.Mu.Lock()
	defer e.Mu.Unlock()
	if !e.last.After(at) {
		return fmt.Errorf("no write was answered well for %s", time.Since(e.last).Round(time.Millisecond))
	}
	return nil
}

// AwaitWrite waits for the next successful write.
func (e *Recorder) AwaitWrite(t *testing.T) {
	t.Helper()
	now := time.Now()
	Eventually(t, "writes go on", func() error { return e.AnsweredSince(now) })
}

// Written returns the writes so far.
func (e *Recorder) Written() []Attempt {
	e.Mu.Lock()
	defer e.Mu.Unlock()
	return slices.Clone(e.writes)
}

// Record returns the writes and the committed epochs so far, in order.
func (e *Recorder) Record(t *testing.T) ([]Attempt, []Epoch) {
	t.Helper()
	writes := e.Written()
	Eventually(t, "a report after the last write", func() error {
		r, err := e.report(t.Context())
		if err == nil {
			e.see(r)
		}
		return err
	})
	e.Mu.Lock()
	defer e.Mu.Unlock()
	return writes, slices.SortedFunc(maps.Values(e.reigns), func(a, b Epoch) int { return cmp.Compare(a.epoch, b.epoch) })
}

// CheckEpochs fails the test if an instance accepted a write while it was not the primary.
func (e *Recorder) CheckEpochs(t *testing.T) {
	t.Helper()
	_, problems := EpochViolations(e.Record(t))
	for _, p := range problems[:min(5, len(problems))] {
		t.Error(p)
	}
	if n := len(problems); n > 5 {
		t.Errorf("and %d more", n-5)
	}
}

// tell shows, after a failure, how each instance answered last.
func (e *Recorder) tell(t *testing.T) {
	writes := e.Written()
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
func (e *Recorder) Verify(t *testing.T, r model.Report, eng sandbox.Engine) (lostPromised, lostTaken []Attempt) {
	t.Helper()
	e.Stop()
	e.CheckEpochs(t)
	writes, reigns := e.Record(t)
	held := e.Held(t, eng, r)
	lostPromised, lostTaken = Missing(writes, Acknowledged, held), Missing(writes, Accepted, held)
	t.Logf("%s; %d epochs; of the acknowledged %d are lost, of the others accepted %d", CountOutcomes(writes), len(reigns), len(lostPromised), len(lostTaken))
	for _, w := range lostPromised[:min(5, len(lostPromised))] {
		t.Errorf("%s was acknowledged by %s at %s, and is lost", w.Key, w.Instance, w.Answered.Format("15:04:05.000000"))
	}
	if len(lostPromised) > 0 {
		t.Errorf("%d acknowledged writes are lost\n%s", len(lostPromised), EventLog(r))
	}
	return lostPromised, lostTaken
}

// Held reads every write that was taken from the primary.
func (e *Recorder) Held(t *testing.T, eng sandbox.Engine, r model.Report) map[string]string {
	t.Helper()
	writes := e.Written()
	var keys []string
	for _, w := range writes {
		if w.Taken() {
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
func (e *Recorder) Gap(from time.Time) time.Duration {
	return Gap(e.Written(), e.Least, from, time.Now())
}

// AwaitWriteSoon is like AwaitWrite, but polls less often.
func (e *Recorder) AwaitWriteSoon(t *testing.T) {
	t.Helper()
	Soon(t, "writes begin", func() error { return e.AnsweredSince(time.Time{}) })
}

// OutlastsLease waits for a write that succeeds after the current lease would have expired.
func (e *Recorder) OutlastsLease(t *testing.T) {
	t.Helper()
	over := time.Now().Add(model.DefaultLeaseTTL.Std())
	Soon(t, "writes outlast the lease", func() error { return e.AnsweredSince(over) })
}
