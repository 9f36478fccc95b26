package agent_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"
)

// No guard stands in for the stopped agents, and the primary's agent cannot announce its stop.
func TestAgentsStopInTurn(t *testing.T) {
	for name, crashes := range map[string]int{"all announce it": 0, "the first has crashed": 1} {
		t.Run(name, func(t *testing.T) {
			inLab(t, 169, three, func(t *testing.T, l *lab) {
				before, primary := l.formWithFailover("5s")
				hosts := append(l.others(primary), primary)
				for i, h := range hosts {
					if i < crashes {
						h.crash()
					} else if err := h.stop(); err != nil {
						t.Errorf("%s: %v", h.name, err)
					}
					l.requireWriters(20*time.Second, primary)
				}
				time.Sleep(time.Hour) // virtual time
				for _, h := range slices.Backward(hosts) {
					h.start()
					l.requireWriters(20*time.Second, primary)
				}
				after, _ := l.until("whole again", 5*time.Minute, settled(3))
				if p := after.State.Primary; p.Epoch != before.State.Primary.Epoch || !p.Lease.IsEnforced() {
					t.Errorf("the primary is %+v with lease %+v; want the same, with an enforced lease", p, p.Lease)
				}
			})
		})
	}
}

// Configuration management stops or restarts the agents of all hosts at the same time.
func TestAllAgentsStopTogether(t *testing.T) {
	for seed, delays := range [][3]time.Duration{ // of the primary and of the two others
		{0, 0, 0},
		{0, time.Millisecond, time.Millisecond},
		{0, 20 * time.Millisecond, 5 * time.Millisecond},
		{0, 100 * time.Millisecond, 300 * time.Millisecond},
		{20 * time.Millisecond, 0, 30 * time.Millisecond},
		{200 * time.Millisecond, 0, 0},
	} {
		t.Run(fmt.Sprint(delays), func(t *testing.T) {
			inLab(t, uint64(170+seed), three, func(t *testing.T, l *lab) {
				_, primary := l.formWithFailover("5s")
				l.write(primary, "before")
				hosts := append([]*host{primary}, l.others(primary)...)
				var stops sync.WaitGroup
				for i, h := range hosts {
					stops.Go(func() {
						time.Sleep(delays[i]) // virtual time
						if err := h.stop(); err != nil {
							t.Errorf("%s: %v", h.name, err)
						}
					})
				}
				stops.Wait()
				time.Sleep(time.Minute)
				if got := l.db.Primaries(); len(got) != 1 {
					t.Errorf("%q accept writes a minute after the agents stopped; want one database", got)
				}
				for _, h := range hosts {
					h.start()
				}
				after, _ := l.until("whole again", 5*time.Minute, settled(3))
				l.requireNoLostWrites(after)
			})
		})
	}
}
