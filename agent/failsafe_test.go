package agent_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/agent"
	"ferryman/agent/internal/fencing"
	"ferryman/agent/rpc"
	"ferryman/model"
)

// startStandIns simulates the hosts' guards, which send failsafe confirmations for stopped agents.
func (l *lab) startStandIns(hosts ...*host) (stop func()) {
	ctx, cancel := context.WithCancel(l.t.Context())
	var guards sync.WaitGroup
	l.net.mu.Lock()
	defer l.net.mu.Unlock()
	for _, h := range hosts {
		from := l.net.ends[h.cfg.Node.Address]
		guards.Go(func() {
			dial := func(name, address string) (rpc.Direct, error) {
				return &line{from: from, name: name, address: address}, nil
			}
			for ; ctx.Err() == nil; time.Sleep(200 * time.Millisecond) { // virtual time
				fencing.StandIn(ctx, h.cfg.Node.Name, h.cfg.DataDir, dial)
			}
		})
	}
	return func() { cancel(); guards.Wait() }
}

// requireWriters fails unless exactly these hosts accept writes throughout d.
func (l *lab) requireWriters(d time.Duration, hosts ...*host) {
	l.t.Helper()
	var want []string
	for _, h := range hosts {
		want = append(want, h.cfg.Database.Address)
	}
	for start := time.Now(); time.Since(start) < d; time.Sleep(50 * time.Millisecond) {
		if got := l.db.Primaries(); !slices.Equal(got, want) {
			l.t.Fatalf("after %v, %q accept writes; want %q", time.Since(start), got, want)
		}
	}
}

func (l *lab) mustAsk(r model.Request) {
	l.t.Helper()
	r.By = "test"
	if err := l.ask(r); err != nil {
		l.t.Fatal(err)
	}
}

func TestFailsafeKeepsPrimaryWhileReplicaAgentsAreStopped(t *testing.T) {
	for _, frozen := range []bool{false, true} {
		t.Run(fmt.Sprint("frozen=", frozen), func(t *testing.T) {
			inLab(t, 160, three, func(t *testing.T, l *lab) {
				// A simulated crash takes seconds, during which nothing confirms the lease.
				before, primary := l.formWithFailover("15s")
				replicas := l.others(primary)
				defer l.startStandIns(replicas...)()
				if frozen {
					l.mustAsk(model.Request{Kind: model.RequestFreeze})
				}
				for i, h := range replicas {
					r, _ := l.until("a leader sees the running agents", time.Minute, func(r model.Report) bool {
						return r.View.Nodes[r.State.Primary.Node].Reachable
					})
					if got := agent.QuorumWarning(r.State, r.View, l.id(r, h.name)); (got != "") != (i == 1) {
						t.Errorf("warning before stop %d: %q", i+1, got)
					}
					if i == 0 {
						_ = h.stop()
					} else {
						h.crash() // an announced stop would suspend the lease
					}
				}
				l.requireWriters(time.Minute, primary)
				b, _ := primary.backend()
				if s, _ := b.Status(); !strings.Contains(fmt.Sprint(s.Problems), "failsafe") {
					t.Errorf("problems = %q, want failsafe to be named", s.Problems)
				}
				for _, h := range replicas {
					h.start()
				}
				l.requireWriters(30*time.Second, primary)
				after, _ := l.until("settled", time.Minute, settled(3))
				if after.State.Primary.Epoch != before.State.Primary.Epoch {
					t.Errorf("primary changed to %+v", after.State.Primary)
				}
			})
		})
	}
}

func TestFailsafeEndsWhenAReplicaIsPartitioned(t *testing.T) {
	inLab(t, 161, three, func(t *testing.T, l *lab) {
		_, primary := l.formWithFailover("5s")
		for _, h := range l.hosts {
			l.net.onlyRaft(h.cfg.Node.Address, h != primary)
			l.links.Isolate(h.cfg.Node.Address)
		}
		l.requireWriters(30*time.Second, primary)
		replica := l.others(primary)[0].cfg.Node.Address
		l.net.onlyRaft(replica, false)
		time.Sleep(5 * time.Second)
		l.net.onlyRaft(replica, true)
		l.requireWriters(20 * time.Second)
		b, _ := primary.backend()
		if s, _ := b.Status(); s.Lease != nil {
			t.Errorf("the expired lease was revived: %+v", s.Lease)
		}
	})
}

// A manual failover does not wait for the old lease to expire. Only the replicas' failsafe promises
// then delay the promotion, so those promises must survive a restart of their agents.
func TestFailsafePromiseSurvivesAgentStart(t *testing.T) {
	inLab(t, 162, three, func(t *testing.T, l *lab) {
		before, primary := l.formWithFailover("60s")
		replicas := l.others(primary)
		defer l.startStandIns(replicas...)()
		for _, h := range replicas {
			h.crash()
		}
		l.requireWriters(2*time.Minute, primary)
		for _, h := range replicas {
			h.start()
		}
		synctest.Wait() // Isolate cuts only the links to running agents
		l.links.Isolate(primary.cfg.Node.Address)
		l.until("a leader", time.Minute, func(model.Report) bool { return true })
		l.mustAsk(model.Request{Kind: model.RequestFailover, Dead: true, Consent: model.ConsentTo(model.CostLostWrites)})
		l.replaced(before, 5*time.Minute)
		l.checkInvariants()
	})
}

func TestFailsafeUnderRandomFaults(t *testing.T) {
	for seed := range uint64(3) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inLab(t, seed, three, func(t *testing.T, l *lab) {
				l.formWithFailover("5s")
				hosts, rng := l.others(nil), rand.New(rand.NewPCG(seed, 16))
				defer l.startStandIns(hosts...)()
				for range 30 {
					h := hosts[rng.IntN(len(hosts))]
					_, running := h.backend()
					switch fault := rng.IntN(4); {
					case fault == 0:
						l.net.onlyRaft(h.cfg.Node.Address, rng.IntN(2) == 0)
						l.links.Isolate(h.cfg.Node.Address)
					case fault < 3:
						l.links.Rejoin(h.cfg.Node.Address)
						if !running {
							h.start()
						}
					case running:
						h.crash()
					}
					for range 1 + rng.IntN(160) {
						time.Sleep(50 * time.Millisecond)
						l.checkInvariants()
					}
				}
			})
		})
	}
}
