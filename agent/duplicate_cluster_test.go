package agent_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent"
	"ferryman/agent/cluster"
	"ferryman/agent/state"
	"ferryman/dbhooks"
	"ferryman/internal/backupstore"
	"ferryman/model"
)

// recovered runs the equivalent of `ferryman recover` on a host whose agent is stopped.
func (h *host) recovered(id model.NodeID, keep ...model.NodeID) {
	h.lab.t.Helper()
	machine := state.NewStore(slog.New(slog.DiscardHandler), func(err error) { h.lab.t.Error(err) })
	past, err := cluster.Replay(h.stores, machine)
	if err == nil {
		err = machine.Recover(state.Recovery{Node: id, By: "anna", At: time.Now(), Keep: keep})
	}
	if err == nil {
		cfg := cluster.NewConfig()
		cfg.ID, cfg.Address = string(id), h.cfg.Node.Address
		s, _ := machine.State()
		var others []cluster.Server
		for _, other := range keep {
			others = append(others, cluster.Server{ID: string(other), Address: s.Members[other].Address})
		}
		_, err = cluster.Recover(cfg, h.stores, past, others...)
	}
	if err != nil {
		h.lab.t.Fatal(err)
	}
}

// partition partitions the hosts from all others.
func (l *lab) partition(hosts ...*host) {
	for _, h := range hosts {
		l.links.Isolate(h.cfg.Node.Address)
	}
}

// calls lets all of a host's calls through except Raft messages, which the real transport refuses
// from non-members.
func (l *lab) calls(h *host) {
	l.links.Isolate(h.cfg.Node.Address)
	l.net.onlyRaft(h.cfg.Node.Address, true)
}

// says waits until the leader on this host reports a problem that contains what.
func (h *host) says(what string) {
	h.lab.t.Helper()
	for range 600 {
		if b, ok := h.backend(); ok {
			s, _ := b.Status()
			if slices.ContainsFunc(s.Problems, func(p string) bool { return strings.Contains(p, what) }) {
				return
			}
		}
		time.Sleep(100 * time.Millisecond)
	}
	h.lab.t.Errorf("%s did not report %q within a minute", h.name, what)
}

func (h *host) departs() {
	h.lab.t.Helper()
	select {
	case <-h.running.done:
		if !errors.Is(h.running.err, agent.ErrDeparted) {
			h.lab.t.Errorf("%s ended with %v", h.name, h.running.err)
		}
	case <-time.After(5 * time.Minute):
		h.lab.t.Errorf("%s goes on", h.name)
	}
}

// The cluster is recovered on one node. The old majority returns and elects a leader before it
// reaches that node, and must then yield to the recovered cluster.
func TestReturningMajorityYieldsToRecoveredCluster(t *testing.T) {
	inLab(t, 40, three, func(t *testing.T, l *lab) {
		before, _ := l.form()
		primary := l.hosts[before.State.Members[before.State.Primary.Node].Name]
		left, other := l.others(primary)[0], l.others(primary)[1]
		l.partition(left, primary, other)
		_ = left.stop()
		left.recovered(l.id(before, left.name))
		left.start()
		time.Sleep(time.Minute)
		l.links.Rejoin(primary.cfg.Node.Address)
		l.partition(left)
		leads := func(h *host) bool {
			b, ok := h.backend()
			if ok {
				_, err := b.Report(t.Context())
				ok = err == nil
			}
			return ok
		}
		for !leads(primary) && !leads(other) {
			time.Sleep(10 * time.Millisecond)
		}
		time.Sleep(time.Minute) // until peer discovery has stopped
		l.calls(left)
		primary.departs()
		other.departs()
		if p := l.db.Primaries(); len(p) > 0 {
			t.Errorf("%q accept writes", p)
		}
	})
}

// The old majority boots while the survivor is reachable, and must not accept writes even briefly.
func TestReturningMajorityAsksBeforeItEnablesWrites(t *testing.T) {
	inLab(t, 45, three, func(t *testing.T, l *lab) {
		before, primary := l.formWithFailover("10s")
		survivor, other := l.others(primary)[0], l.others(primary)[1]
		primary.die()
		other.die()
		_ = survivor.stop()
		survivor.recovered(l.id(before, survivor.name))
		survivor.start()
		time.Sleep(time.Minute)
		l.calls(survivor)
		primary.boots()
		other.boots()
		for range 6000 {
			if p := l.db.Primaries(); slices.ContainsFunc(p, func(a string) bool { return a != survivor.cfg.Database.Address }) {
				t.Fatalf("%q accept writes", p)
			}
			time.Sleep(10 * time.Millisecond)
		}
		primary.departs()
		other.departs()
	})
}

// owningBackups claims its repository, and takes no backups.
type owningBackups struct{ dbhooks.BackupEngine }

func (owningBackups) BackupTraits() model.BackupTraits { return model.BackupTraits{} }

func (owningBackups) PrepareBackups(ctx context.Context, job dbhooks.BackupJob) error {
	r := job.Repository
	return backupstore.WriteOwner(ctx, backupstore.Dir{Root: r.Path}, r.Name, backupstore.Owner{Cluster: r.Cluster}, false)
}

func (owningBackups) ListBackups(context.Context, dbhooks.BackupJob) (model.Catalog, error) {
	return model.Catalog{}, nil
}

func (owningBackups) CreateBackup(context.Context, dbhooks.BackupJob) (string, error) {
	return "", model.ErrUnsupported
}

// formWithRepository is formWithFailover for a cluster that owns a backup repository.
func (l *lab) formWithRepository() (model.Report, *host) {
	for _, h := range l.hosts {
		h.change = func(d *agent.Deps) { d.Services[0].Backups = owningBackups{} }
	}
	l.formWithFailover("10s")
	l.doc.set(automatic(len(l.hosts), 3, "10s") + "\nbackups: {repository: {path: " + memoryDir(l.t) + ", unencrypted: true}}\n")
	r, _ := l.until("the cluster owns its repository", time.Minute, func(r model.Report) bool {
		b := r.State.BackupSet(false)
		return b != nil && b.HasOwned()
	})
	return r, l.primary(r)
}

// The old majority returns when it reaches neither the survivor nor an api-server.
func TestReturningMajorityFindsTheRecoveryInTheRepository(t *testing.T) {
	for name, reboots := range map[string]bool{"after a power failure": true, "after a partition": false} {
		t.Run(name, func(t *testing.T) {
			inLab(t, 46, three, func(t *testing.T, l *lab) {
				before, primary := l.formWithRepository()
				survivor, other := l.others(primary)[0], l.others(primary)[1]
				if reboots {
					primary.die()
					other.die()
				}
				l.partition(primary, other, survivor)
				_ = survivor.stop()
				time.Sleep(40 * time.Second)
				survivor.recovered(l.id(before, survivor.name))
				survivor.start()
				time.Sleep(5 * time.Second)
				survivor.die()
				for _, h := range []*host{primary, other} {
					if l.links.Rejoin(h.cfg.Node.Address); reboots {
						h.boots()
					}
				}
				for range 3000 {
					if p := l.db.Primaries(); len(p) > 0 {
						t.Fatalf("%q accept writes", p)
					}
					time.Sleep(10 * time.Millisecond)
				}
				primary.departs()
				other.departs()
			})
		})
	}
}

// The operator could not see the majority. A record in the repository stops none of its members,
// even when their agents restart.
func TestRecordedRecoveryDoesNotStopAMajorityThatKeptItsQuorum(t *testing.T) {
	inLab(t, 47, three, func(t *testing.T, l *lab) {
		before, primary := l.formWithRepository()
		left, other := l.others(primary)[0], l.others(primary)[1]
		l.partition(left)
		_ = left.stop()
		time.Sleep(time.Minute)
		left.recovered(l.id(before, left.name))
		left.start()
		time.Sleep(5 * time.Second)
		left.die()
		for _, h := range []*host{other, primary} {
			time.Sleep(2 * time.Minute)
			_ = h.stop()
			h.start()
		}
		time.Sleep(2 * time.Minute)
		for _, h := range []*host{other, primary} {
			if _, ok := h.backend(); !ok {
				t.Errorf("%s was told to depart: %v", h.name, h.running.err)
			}
		}
	})
}

// The operator recovered a node although the others still had a quorum. Neither cluster is stopped,
// and both report the duplicate.
func TestDuplicateClustersAreReported(t *testing.T) {
	inLab(t, 41, five, func(t *testing.T, l *lab) {
		before, leader := l.form()
		left := l.others(leader)[0]
		if l.id(before, left.name) == before.State.Primary.Node {
			left = l.others(leader)[1]
		}
		l.partition(left)
		_ = left.stop()
		time.Sleep(time.Minute)
		left.recovered(l.id(before, left.name))
		left.start()
		time.Sleep(time.Minute)
		l.calls(left)
		left.says("two clusters have the ID " + clusterID + "; the Raft leader of the other one is " + leader.name)
		leader.says("two clusters have the ID " + clusterID + "; the Raft leader of the other one is " + left.name)

		// A member that looks for its peers after a restart is not rejected either, as long as they
		// keep their quorum. Otherwise they look like a majority that returns after a recovery.
		for _, h := range l.others(leader) {
			if h == left {
				continue
			}
			_ = h.stop()
			h.start()
			time.Sleep(time.Minute)
			if _, ok := h.backend(); !ok {
				t.Errorf("%s was told to depart: %v", h.name, h.running.err)
			}
		}
	})
}

// Two hosts are recovered independently. The earlier recovery yields to the later one.
func TestOnlyOneOfTwoRecoveredClustersSurvives(t *testing.T) {
	inLab(t, 42, three, func(t *testing.T, l *lab) {
		before, leader := l.form()
		first, second := l.others(leader)[0], l.others(leader)[1]
		leader.die()
		l.partition(first, second)
		for _, h := range []*host{first, second} {
			_ = h.stop()
			time.Sleep(time.Minute)
			h.recovered(l.id(before, h.name))
		}
		first.start()
		second.start()
		time.Sleep(time.Minute)
		l.calls(first)
		l.calls(second)
		first.departs()
		if _, ok := second.backend(); !ok {
			t.Error("neither cluster survived")
		}
	})
}

// A second survivor stays a member, and takes the recovered state although it keeps running.
func TestRecoveryKeepsOtherSurvivors(t *testing.T) {
	inLab(t, 43, []string{"n1", "n2", "n3", "n4", "n5"}, func(t *testing.T, l *lab) {
		before, primary := l.formWithFailover("10s")
		rest := l.others(primary)
		chosen, kept := rest[0], rest[1]
		for _, h := range []*host{primary, rest[2], rest[3]} {
			h.die()
		}
		time.Sleep(time.Minute)
		_ = chosen.stop()
		chosen.recovered(l.id(before, chosen.name), l.id(before, kept.name))
		chosen.start()
		l.requireNoLostWrites(l.replaced(before, 30*time.Second))
		l.until("the other survivor has caught up", time.Minute, func(r model.Report) bool {
			return r.View.Nodes[l.id(before, kept.name)].CaughtUp
		})
	})
}

func TestRecoveryOrderCannotBeReplayed(t *testing.T) {
	inLab(t, 44, three, func(t *testing.T, l *lab) {
		_, survivor := l.form()
		call := func(method string, arguments any) (any, error) {
			b, _ := survivor.backend()
			return agent.CallFromOutside(t.Context(), b, method, arguments)
		}
		survey := func() agent.RecoveryOrder {
			answer, err := call(agent.MethodSurvey, nil)
			if err != nil {
				t.Fatal(err)
			}
			s := answer.(agent.Survivor)
			return agent.RecoveryOrder{BootID: s.Status.BootID, Term: s.Term, Index: s.Index}
		}
		if _, err := call(agent.MethodRecover, survey()); !errors.Is(err, model.ErrRefused) {
			t.Fatalf("with a quorum: got %v", err)
		}
		for _, h := range l.others(survivor) {
			h.die()
		}
		time.Sleep(time.Minute)
		order := survey()
		if _, err := call(agent.MethodRecover, order); err != nil {
			t.Fatal(err)
		}
		// The agent restarts with the same log, because the recovery cannot open stores in memory.
		time.Sleep(time.Minute)
		if _, err := call(agent.MethodRecover, order); !errors.Is(err, model.ErrRefused) {
			t.Errorf("the same order again: got %v", err)
		}
	})
}
