package guard

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"ferryman/internal/host/child"
	"ferryman/systemd"
)

const (
	// lately is the maximum age of the last ping for a standby to count as alive.
	lately = time.Second
	// silentFor is how long a standby may go without a ping before it is replaced. slowStart is the
	// limit for its first ping.
	silentFor = 2 * time.Second
	slowStart = 10 * time.Second
	// minPause and maxPause bound the backoff before a standby is restarted.
	minPause = 50 * time.Millisecond
	maxPause = 5 * time.Second
)

// pair manages the active guard's standby.
type pair struct {
	*guard
	run func(func()) // starts a tracked goroutine

	mu      sync.Mutex
	peers   []*peer // the standby and, during a replacement, the new one
	leaving bool    // no further standby may be started
}

// peer is one standby process.
type peer struct {
	systemd.Process
	began time.Time
	ended chan struct{} // closed when the process exits
	asked chan struct{} // closed at its first ping
	last  time.Time     // time of its last ping; zero before the first
}

func newPair(g *guard, run func(func())) *pair { return &pair{guard: g, run: run} }

// keepStandbyRunning keeps a standby running until ctx is done. It does not stop the standby on
// return.
func (p *pair) keepStandbyRunning(ctx context.Context) {
	pause := minPause
	for {
		began := time.Now()
		s, err := p.start(ctx, p.Program, p.Args)
		switch {
		case err == nil:
			p.superviseStandby(ctx, s)
			p.forget(s)
		case errors.Is(err, errLeaving):
			return
		default:
			p.Log.Error("fencing watchdog: could not start a spare watchdog process; fencing still works; retrying", "error", err)
		}
		if time.Since(began) > slowStart {
			pause = minPause
		}
		select {
		case <-time.After(pause):
			pause = min(2*pause, maxPause)
		case <-ctx.Done():
			return
		}
	}
}

// superviseStandby waits until the standby exits or ctx is done. It kills a standby that stops
// pinging.
func (p *pair) superviseStandby(ctx context.Context, s *peer) {
	tick := time.NewTicker(silentFor / 8)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.ended:
			p.Log.Warn("fencing watchdog: the spare watchdog process exited", "standby", s.PID)
			return
		case <-tick.C:
			if !p.isUnresponsive(s) {
				continue
			}
			p.Log.Warn("fencing watchdog: the spare watchdog process is not responding; killing it", "standby", s.PID)
			if err := s.Kill(); err != nil {
				p.Log.Error("fencing watchdog: could not kill the spare watchdog process", "standby", s.PID, "error", err)
			}
		}
	}
}

func (p *pair) isUnresponsive(s *peer) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if s.last.IsZero() {
		return time.Since(s.began) > slowStart
	}
	return time.Since(s.last) > silentFor
}

var errLeaving = errors.New("the active fencing watchdog is shutting down")

// start starts a standby in its own session, so that it outlives this process.
func (p *pair) start(ctx context.Context, program string, args []string) (*peer, error) {
	if _, err := os.Stat(program); err != nil {
		p.Log.Warn("fencing watchdog: its executable file was removed; starting the standby process "+
			"from /proc/self/exe", "error", err)
		program = "/proc/self/exe"
	}
	cmd := child.Command(context.WithoutCancel(ctx), child.Options{Session: true},
		program, append(slices.Clone(args), "--standby")...)
	cmd.Dir = "/"
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.leaving {
		return nil, errLeaving
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start a standby: %w", err)
	}
	proc, err := systemd.FindProcess(cmd.Process.Pid)
	if err != nil { // unexpected: a child exists until it is reaped
		return nil, errors.Join(err, cmd.Process.Kill(), cmd.Wait())
	}
	s := &peer{Process: proc, began: time.Now(), ended: make(chan struct{}), asked: make(chan struct{})}
	p.peers = append(p.peers, s)
	p.run(func() {
		for proc.Wait(ctx) != nil { // e.g. EMFILE
			select {
			case <-time.After(minPause):
			case <-ctx.Done():
				return // the standby lives on
			}
		}
		_ = cmd.Wait() // the exit reason is in the shared log
		close(s.ended)
	})
	return s, nil
}

func (p *pair) forget(s *peer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.peers = slices.DeleteFunc(p.peers, func(q *peer) bool { return q == s })
}

// recordPing records a ping from a standby, and reports whether this guard started that standby.
func (p *pair) recordPing(pid int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.peers {
		if s.PID == pid {
			if s.last.IsZero() {
				close(s.asked)
			}
			s.last = time.Now()
			return true
		}
	}
	return false
}

// heardLately reports whether a standby has pinged recently.
func (p *pair) heardLately() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.peers, func(s *peer) bool { return !s.last.IsZero() && time.Since(s.last) < lately })
}

// replace starts program as a standby and stops all other standbys. After a nil return, this
// process can exit.
func (p *pair) replace(ctx context.Context, program string, args []string) error {
	if _, err := os.Stat(program); err != nil {
		return fmt.Errorf("cannot replace the fencing watchdog: %w", err)
	}
	next, err := p.start(ctx, program, args)
	if err != nil {
		return fmt.Errorf("cannot replace the fencing watchdog: %w", err)
	}
	late := time.NewTimer(slowStart)
	defer late.Stop()
	select {
	case <-next.asked:
		return p.leaveTo(ctx, next)
	case <-next.ended:
		err = errors.New("the new fencing watchdog process exited")
	case <-late.C:
		err = fmt.Errorf("the new fencing watchdog process did not connect within %v", slowStart)
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	p.forget(next)
	return fmt.Errorf("cannot replace the running fencing watchdog with %s: %w; see the fencing watchdog's log",
		program, errors.Join(err, next.Kill()))
}

// leaveTo kills all standbys except heir, which may be nil, and prevents new ones.
func (p *pair) leaveTo(ctx context.Context, heir *peer) error {
	p.mu.Lock()
	if p.leaving {
		p.mu.Unlock()
		return errLeaving
	}
	p.leaving = true
	others := slices.DeleteFunc(slices.Clone(p.peers), func(s *peer) bool { return s == heir })
	p.mu.Unlock()
	for _, s := range others {
		if err := s.Kill(); err != nil {
			p.Log.Error("fencing watchdog: could not kill the spare watchdog process", "standby", s.PID, "error", err)
			continue
		}
		select {
		case <-s.ended:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}
