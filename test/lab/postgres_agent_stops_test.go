//go:build lab

package lab

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// TestStoppedAgentsLeavePostgreSQLServing stops agents in the ways that leave nobody to renew the
// primary's lease.
func TestStoppedAgentsLeavePostgreSQLServing(t *testing.T) {
	s := newPostgresCluster(t)
	s.logUnitsOnFailure(t)
	s.bootstrapOlderVersion(t, "ferryman setup\n")
	s.awaitHealthy(t)
	rec := lightLoad.Start(t, s.report, "a", harness.Acknowledged, openPostgres)

	// stopAnd stops the agents of each group together, and starts all again once writes have
	// outlasted a lease. No guard may be left with a later deadline.
	stopAnd := func(t *testing.T, whileStopped func(*testing.T), groups ...[]string) {
		for _, hosts := range groups {
			var stops sync.WaitGroup
			for _, host := range hosts {
				defer s.run(t, host, "systemctl start ferryman")
				stops.Go(func() {
					if out, err := s.try(host, "systemctl", "stop", "ferryman"); err != nil {
						t.Errorf("%s: systemctl stop ferryman: %v: %s", host, err, out)
					}
				})
			}
			stops.Wait()
		}
		whileStopped(t)
		expiry := time.Now().Add(2 * model.DefaultLeaseTTL.Std())
		harness.Slow.Until(t, "a client commits", func() error { return rec.WroteSince(expiry) })
		states := ""
		for _, host := range slices.Concat(groups...) { // only a host that has had a lease has the file
			states += s.run(t, host, `find /run/ferryman -path '*/guard/state.json' -exec cat {} +`)
		}
		if strings.Contains(states, `"armed":true`) {
			t.Errorf("a guard will fence its database: %s", states)
		}
	}
	stop := func(t *testing.T, groups ...[]string) { stopAnd(t, func(*testing.T) {}, groups...) }
	with := func(do func(t *testing.T, primary string, replicas []string)) func(*testing.T) {
		return func(t *testing.T) {
			r := s.awaitHealthy(t)
			do(t, harness.PrimaryHost(r), harness.Replicas(r))
			s.awaitHealthy(t)
		}
	}
	s.runLoggingEvents(t,
		scenario{"the primary's agent stops last", with(func(t *testing.T, primary string, replicas []string) {
			stop(t, replicas[:1], replicas[1:], []string{primary})
		})},
		scenario{"the primary's agent stops first", with(func(t *testing.T, primary string, replicas []string) {
			stop(t, []string{primary}, replicas[:1], replicas[1:])
		})},
		scenario{"all stop together", with(func(t *testing.T, _ string, _ []string) {
			stopAnd(t, func(t *testing.T) {
				for _, host := range labHosts {
					const query = "select current_setting('synchronous_standby_names') where not pg_is_in_recovery()"
					if names := s.sql(host, query); strings.HasPrefix(names, "ANY") {
						t.Errorf("commits on %s still wait for %s", host, names)
					}
				}
			}, labHosts)
		})},
		scenario{"the primary restarts without a quorum", with(func(t *testing.T, primary string, replicas []string) {
			stopAnd(t, func(t *testing.T) { s.run(t, primary, "systemctl restart postgresql@15-main") }, replicas)
		})},
		scenario{"the primary's agent restarts during a freeze", with(func(t *testing.T, primary string, _ []string) {
			s.ferryman(t, primary, "freeze")
			s.run(t, primary, "systemctl restart ferryman")
			s.await(t, "failover and synchronous replication are back", harness.Holds(func(r model.Report) bool {
				p := r.State.Primary
				return r.State.Members[p.Node].Want == model.WantActive && p.Lease.IsEnforced() && p.SyncReplicas == 1
			}))
			s.ferryman(t, primary, "unfreeze")
		})},
		scenario{"the leader stops while a host is down", with(func(t *testing.T, _ string, replicas []string) {
			r := s.currentReport(t)
			leader := r.State.Members[r.View.Self].Name
			down := without(replicas, leader)[0]
			s.lab(t, "kill", down)
			s.await(t, "the leader misses "+down, func(r model.Report) error {
				if m, _ := r.State.Member(down); !r.View.Nodes[m.ID].Unreachable() {
					return errors.New("it is reachable")
				}
				return nil
			})
			stop(t, []string{leader})
			s.lab(t, "start", down)
		})},
		scenario{"the stopping primary's switchover is aborted", with(func(t *testing.T, primary string, replicas []string) {
			for _, host := range replicas {
				pid := s.mustSQL(t, host, "select pid from pg_stat_activity where backend_type = 'startup'")
				defer s.runUndoable(t, host, "kill -STOP "+pid, "kill -CONT "+pid)()
			}
			stop(t, []string{primary})
		})},
		scenario{"a switchover would lose unlogged rows", with(func(t *testing.T, primary string, replicas []string) {
			s.mustSQL(t, primary, "create unlogged table cache as select 1")
			s.run(t, primary, "ferryman desired set database.parameters.work_mem=8MB --dry-run") // finds the table
			s.awaitOutput(t, primary, "review", "rollout.primaryUpdate=switchover")
			stop(t, []string{primary})
			if rows := s.mustSQL(t, primary, "select count(*) from cache"); rows != "1" {
				t.Errorf("the unlogged table has %s rows, want 1", rows)
			}
		})},
		scenario{"the primary's agent stops while it restarts its database", with(func(t *testing.T, primary string, _ []string) {
			s.lab(t, "exec", primary, "bash", "-ec", `exec 3< <(timeout 80 journalctl -f -n0 -u ferryman 2>&-)
				ferryman desired set rollout.bake=0s rollout.minHealthy=1s database.parameters.shared_buffers=100MB
				grep -m1 'step started.*op=stop' <&3
				systemctl stop ferryman`)
			stop(t, []string{primary})
		})},
		scenario{"failover is automatic again", with(func(t *testing.T, primary string, _ []string) {
			before := s.currentReport(t)
			s.lab(t, "kill", primary)
			s.awaitNewPrimary(t, rec, before)
			s.lab(t, "start", primary)
		})},
	)
	rec.Verify(t, s.awaitHealthy(t), postgresReader{})
}
