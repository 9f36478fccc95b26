package hooks

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"ferryman"
	"ferryman/internal/atomicfile"
)

var (
	errLost = errors.New("the node's role changed again while the hook was running")
	errLate = errors.New("the hook was cancelled because the operation waiting for it ran out of time")
)

// Config configures a Teller.
type Config struct {
	Hooks []Hook
	// Slots are the names of this node's services. Node and Cluster are the names of the node and
	// the cluster.
	Slots         []string
	Node, Cluster string
	// File stores what each hook was last told. If it is lost, the hooks are called again with the
	// current state.
	File string
	// Failed is called with a description of a failed hook. It must not block.
	Failed func(slot, text string)
	Log    *slog.Logger
	// Env is added to the environment of the programs.
	Env []string
}

// Teller runs hooks. Calls for one hook and one service run in order, and hooks do not wait for
// each other.
type Teller struct {
	cfg   Config
	dirty chan struct{} // hints that the file is old

	mu    sync.Mutex
	slots map[string]*slot
}

// slot is a service. Everything in it is under the Teller's mu.
type slot struct {
	facts *Facts // nil until it was shown
	// ahead is what is about to happen, and leaves that the role is as good as lost by it.
	ahead  notice
	leaves bool
	lines  []*line
}

type line struct {
	hook    Hook
	wake    chan struct{}
	told    *memory
	lost    bool                    // the role was another one since it was told
	cancel  context.CancelCauseFunc // ends the program that runs; nil while none does
	gained  bool                    // it runs to hear that the service became the primary
	waiting []chan struct{}         // closed when there is nothing to tell
}

// New returns a Teller with the state saved in Config.File.
func New(cfg Config) *Teller {
	t := &Teller{cfg: cfg, dirty: make(chan struct{}, 1), slots: map[string]*slot{}}
	told := map[string]map[string]*memory{}
	raw, err := os.ReadFile(cfg.File)
	if err == nil {
		err = json.Unmarshal(raw, &told)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		cfg.Log.Warn("could not read the hook state file; hooks will run again for the current state", "error", err)
	}
	for _, name := range cfg.Slots {
		s := &slot{}
		for _, h := range cfg.Hooks {
			s.lines = append(s.lines, &line{hook: h, wake: make(chan struct{}, 1), told: told[name][h.key()]})
		}
		t.slots[name] = s
	}
	return t
}

// key names a program and what it hears: another one has to be told where things stand.
func (h Hook) key() string { return strings.Join(h.On, ",") + " " + h.Run }

// Run runs hooks until ctx is done, and waits for all of the Teller's goroutines. The next agent
// repeats a hook that was interrupted.
func (t *Teller) Run(ctx context.Context) {
	var lines, saving sync.WaitGroup
	for name, s := range t.slots {
		for _, l := range s.lines {
			lines.Go(func() { t.follow(ctx, name, s, l) })
		}
	}
	ended := make(chan struct{})
	saving.Go(func() {
		for {
			select {
			case <-t.dirty:
				t.save()
			case <-ended:
				return
			}
		}
	})
	lines.Wait()
	close(ended)
	saving.Wait()
	t.save()
}

// See records the current state of a service. It does not block.
func (t *Teller) See(name string, now Facts) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.slots[name]
	if s == nil {
		return
	}
	s.facts = &now
	if !now.HandsOver {
		s.ahead.switchover, s.leaves = false, false
	}
	if !now.Carried {
		s.ahead.upgrade = false
	}
	s.nudge()
}

// now is how the service is, with what is about to happen. That a primary accepts writes is news
// only once every program here knows the role: one may move an address, and another send clients to
// it. t.mu is held.
func (s *slot) now() Facts {
	now := *s.facts
	now.HandsOver = now.HandsOver || s.ahead.switchover || s.leaves
	now.Carried = now.Carried || s.ahead.upgrade
	if s.leaves {
		now.Role = ferryman.RoleReplica
	}
	for _, l := range s.lines {
		if l.hook.Hears(OnRoleChange) && (l.told == nil || l.told.Role != now.Role || l.lost) {
			now.unsettled = true
		}
	}
	return now
}

// nudge has every line look, and ends the program that tells of a role which is lost. t.mu is held.
func (s *slot) nudge() {
	if s.facts == nil {
		return
	}
	role := s.now().Role
	for _, l := range s.lines {
		if l.told != nil && l.told.Role != role {
			l.lost = true
		}
		if l.gained && role != ferryman.RolePrimary {
			l.cancel(errLost)
		}
		select {
		case l.wake <- struct{}{}:
		default:
		}
	}
}

// Warn queues a BeforeSwitchover or BeforeUpgrade event, and returns a function that waits for the
// hooks up to a time limit. It must be called before any See that could reflect the end of that
// operation.
func (t *Teller) Warn(name string, e Event) (wait func(ctx context.Context, limit time.Duration)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.slots[name]
	if s == nil || s.facts == nil {
		return func(context.Context, time.Duration) {}
	}
	if e == BeforeUpgrade {
		s.ahead.upgrade = true
		return func(ctx context.Context, limit time.Duration) {
			t.settle(ctx, s, limit, true)
			t.mu.Lock()
			defer t.mu.Unlock()
			s.ahead.upgrade = false // a warning that comes later is none
		}
	}
	s.ahead.switchover = true
	return func(ctx context.Context, limit time.Duration) {
		// Most of the time is for those who wait for clients to come to an end. Then the role is
		// given up, while the database still has it: what follows it is gone from here before it
		// is anywhere else.
		began := time.Now()
		t.settle(ctx, s, limit*4/5, true)
		t.mu.Lock()
		s.leaves, s.ahead.switchover = s.ahead.switchover, false
		t.mu.Unlock()
		t.settle(ctx, s, limit-time.Since(began), false)
	}
}

// settle waits until no line has anything to tell, and no longer than the limit. Then the programs
// that still run are ended, if end says so.
func (t *Teller) settle(ctx context.Context, s *slot, limit time.Duration, end bool) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	t.mu.Lock()
	var all []chan struct{}
	for _, l := range s.lines {
		done := make(chan struct{})
		l.waiting = append(l.waiting, done)
		all = append(all, done)
	}
	s.nudge()
	t.mu.Unlock()
	for _, done := range all {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, l := range s.lines {
		if end && l.cancel != nil && slices.Contains(l.waiting, all[i]) {
			l.cancel(errLate)
		}
	}
}

// follow tells one program of one service.
func (t *Teller) follow(ctx context.Context, name string, s *slot, l *line) {
	for {
		e, next, before := t.next(s, l)
		if e == "" {
			select {
			case <-l.wake:
				continue
			case <-ctx.Done():
				return
			}
		}
		if !t.tell(ctx, name, s, l, e, next, before) {
			return
		}
	}
}

// next is what is to be told now. What the program does not hear counts as told.
func (t *Teller) next(s *slot, l *line) (e Event, next, before memory) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for s.facts != nil {
		e, next = due(l.told, s.now(), s.ahead, l.lost)
		if l.told != nil {
			before = *l.told
		}
		if e != "" && l.hook.Hears(e) {
			return e, next, before
		}
		if e == "" && l.told != nil && next == *l.told {
			break
		}
		t.learn(l, e, next)
	}
	for _, done := range l.waiting {
		close(done)
	}
	l.waiting = nil
	return "", next, before
}

// learn notes what the program knows. t.mu is held.
func (t *Teller) learn(l *line, e Event, next memory) {
	l.told = &next
	if e == OnRoleChange {
		l.lost = false
	}
	select {
	case t.dirty <- struct{}{}:
	default:
	}
}

// tell runs the program once, and returns false when the agent ended first.
func (t *Teller) tell(ctx context.Context, name string, s *slot, l *line, e Event, next, before memory) bool {
	run, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	t.mu.Lock()
	now := s.now()
	m := Message{Event: e, Cluster: t.cfg.Cluster, Node: t.cfg.Node, Service: name, Role: next.Role, RoleBefore: before.Role,
		Epoch: now.Epoch, Primary: now.Primary, Version: now.Version, VersionBefore: before.Version, Why: now.Why}
	l.cancel, l.gained = cancel, e == OnRoleChange && next.Role == ferryman.RolePrimary
	t.mu.Unlock()

	began := time.Now()
	said, err := l.hook.Tell(run, m, t.cfg.Env...)
	log := t.cfg.Log.With("event", e, "service", name, "role", m.Role, "run", l.hook.Program(), "took", time.Since(began).Round(time.Millisecond))

	t.mu.Lock()
	cut := err != nil && run.Err() != nil
	l.cancel, l.gained = nil, false
	if ctx.Err() == nil || err == nil {
		t.learn(l, e, next)
		l.lost = l.lost || cut && e == OnRoleChange // how far it came is not known
		s.nudge()
	}
	t.mu.Unlock()
	switch {
	case ctx.Err() != nil && err != nil:
		log.Info("hook interrupted by agent shutdown", "error", err)
	case err != nil:
		log.Warn("hook failed", "error", err)
		t.cfg.Failed(name, fmt.Sprintf("hook %s %s for %s failed: %v", e, m.Role, name, err))
	default:
		log.Info("hook finished", "said", said)
	}
	return ctx.Err() == nil
}

// save writes what each program was told. Nothing is synced: what a crash of the host loses is told
// once more.
func (t *Teller) save() {
	all := map[string]map[string]*memory{}
	t.mu.Lock()
	for name, s := range t.slots {
		all[name] = map[string]*memory{}
		for _, l := range s.lines {
			all[name][l.hook.key()] = l.told // replaced, never changed
		}
	}
	t.mu.Unlock()
	raw, err := json.Marshal(all)
	if err == nil {
		err = atomicfile.Write(t.cfg.File, raw, 0o600, atomicfile.NoSync(), atomicfile.RemoveLeftovers())
	}
	if err != nil {
		t.cfg.Log.Warn("could not save the hook state file; hooks will run again after an agent restart", "error", err)
	}
}
