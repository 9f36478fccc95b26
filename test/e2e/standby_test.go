//go:build e2e

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/agent/plan/assess"
	"ferryman/dbhooks"
	"ferryman/demo/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// hostPostgreSQL runs the host's installation, which saves packing and unpacking releases.
type hostPostgreSQL struct{ sandbox.Engine }

func (hostPostgreSQL) Prepare(context.Context, string, string) error { return nil }

// newSiteCluster prepares a cluster with its own ID. Its desired state has not been published yet.
func newSiteCluster(t *testing.T, id string, nodes int, backups *model.BackupPolicy) *localCluster {
	t.Helper()
	secrets := t.TempDir()
	password := filepath.Join(secrets, "password")
	c := newCluster(t, hostPostgreSQL{realPostgreSQL(t)},
		keepLostHosts+fmt.Sprintf("backups: {secrets_dir: %q}\ndatabase: {password_file: %q}\n", secrets, password))
	c.setID(t, id)
	err := errors.Join(c.Cluster.Serve(t.Context()), os.WriteFile(password, []byte(sandbox.PostgresPassword), 0o600),
		os.WriteFile(filepath.Join(secrets, dbhooks.EncryptionKeyFile), []byte("shared by both sites\n"), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	canary := 0
	c.Doc = model.Document{Cluster: "demo", Nodes: nodes, Backups: backups}
	c.Doc.Database.Engine = c.Cluster.Engine.Name()
	c.Doc.Database.Access = []string{"host all,replication all 127.0.0.0/8 md5"}
	c.Doc.Rollout = model.Policy{Canary: &canary, ZeroBake: true, MinHealthy: model.Duration(100 * time.Millisecond)}
	return c
}

func databaseAddresses(r model.Report) (addresses []string) {
	for id := range r.State.Members {
		addresses = append(addresses, serviceAddress(r, id))
	}
	return addresses
}

// query returns the first value of the last statement.
func query(ctx context.Context, address, sql string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	conn, err := pgconn.Connect(ctx, "postgres://postgres:"+sandbox.PostgresPassword+"@"+address+"/postgres")
	if err != nil {
		return "", err
	}
	defer conn.Close(ctx)
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil || len(results[len(results)-1].Rows) == 0 {
		return "", err
	}
	return string(results[len(results)-1].Rows[0][0]), nil
}

// onPrimary runs idempotent statements, each in its own transaction, and returns the last result.
func (c *localCluster) onPrimary(t *testing.T, statements ...string) (result string) {
	t.Helper()
	for _, sql := range statements {
		c.awaitWith(t, longWait, sql, func(r model.Report) (err error) {
			if assess.Writes(r).Status != model.WritesAvailable || r.State.Primary.Epoch == 0 {
				return errors.New("there is no primary")
			}
			result, err = query(t.Context(), serviceAddress(r, r.State.Primary.Node), sql)
			return err
		})
	}
	return result
}

const (
	createRows = "create table if not exists rows (k int primary key)"
	switchWAL  = "select pg_switch_wal()"
)

func insertRow(k int) string {
	return fmt.Sprintf("insert into rows values (%d) on conflict do nothing", k)
}

// awaitTableRows waits until the cluster has converged and every node is healthy and has these
// rows.
func (c *localCluster) awaitTableRows(t *testing.T, want string) model.Report {
	t.Helper()
	return c.awaitWith(t, longWait, "rows "+want, func(r model.Report) error {
		accepted := r.State.Accepted != nil && r.State.Accepted.Document.Generation == c.Doc.Generation
		if !accepted || len(r.State.Members) != c.Doc.Nodes || r.State.Rollout.Open() {
			return errors.New("the cluster has not converged")
		}
		for id, m := range r.State.Members {
			if healthy, why := r.View.Nodes[id].Status.Healthy(); !healthy {
				return fmt.Errorf("%s: %s", m.Name, why)
			}
			got, err := query(t.Context(), serviceAddress(r, id), "select string_agg(k::text, ' ' order by k) from rows")
			if err != nil || got != want {
				return fmt.Errorf("%s has rows %q: %v", m.Name, got, err)
			}
		}
		return nil
	})
}

func (c *localCluster) setStandby(t *testing.T, policy model.StandbyPolicy) {
	t.Helper()
	policy.AllowUnverified = policy.SourceCA == "" && !c.Cluster.DefaultTLS
	c.Doc.Standby = &policy
	c.publish(t)
}

// demote turns the cluster into a standby, and returns its final WAL position.
func (c *localCluster) demote(t *testing.T, sources ...string) string {
	t.Helper()
	c.setStandby(t, model.StandbyPolicy{Demote: true, Sources: sources})
	return c.awaitWith(t, longWait, "the demotion", func(r model.Report) error {
		if r.State.Standby == nil {
			return errors.New("the cluster has a primary")
		}
		return nil
	}).State.Standby.Final.Token()
}

// awaitPromotionRefusal waits until the cluster gives the reason why it stays a standby.
func (c *localCluster) awaitPromotionRefusal(t *testing.T, reason string) {
	t.Helper()
	c.awaitWith(t, longWait, "the wait "+reason, func(r model.Report) error {
		if r.State.Standby == nil {
			t.Fatalf("the cluster was promoted\n%s", harness.EventLog(r))
		}
		if !slices.ContainsFunc(r.Decision.Waits, func(w model.Wait) bool { return strings.Contains(w.Reason, reason) }) {
			return errors.New("it is not shown")
		}
		return nil
	})
}

// awaitOwnBackup waits for a backup that the cluster has taken in its present role.
func (c *localCluster) awaitOwnBackup(t *testing.T) model.Report {
	t.Helper()
	return c.awaitWith(t, longWait, "a backup", func(r model.Report) error {
		if b := r.State.Backups; b == nil || r.State.Standby != nil || b.Create.Step == 0 {
			return fmt.Errorf("%+v", b)
		}
		return nil
	})
}

func preservedCopies(r model.Report) (count int) {
	for _, n := range r.View.Nodes {
		for _, svc := range n.Status.Services {
			count += len(svc.Instance.SetAside)
		}
	}
	return count
}

func TestStandbyClusterWithARepository(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("pgbackrest"); err != nil {
		t.Skipf("%v; scripts/lab/test installs it and runs this", err)
	}
	backups := &model.BackupPolicy{Repository: model.Repository{Path: t.TempDir()}, VerifyEvery: model.Never}
	east, west := newSiteCluster(t, "demo-east", 2, backups), newSiteCluster(t, "demo-west", 2, backups)
	wantOwner := func(t *testing.T, id string) {
		t.Helper()
		record := harness.ReadFile(t, filepath.Join(backups.Repository.Path, "ferryman", "demo", "owner.json"))
		if !strings.Contains(record, id) {
			t.Fatalf("the repository's owner is not %s: %s", id, record)
		}
	}
	runScenarios(t, []scenario{
		{"replicates from the WAL archive", func(t *testing.T) {
			east.publish(t)
			east.onPrimary(t, createRows, insertRow(1))
			east.awaitOwnBackup(t)
			west.setStandby(t, model.StandbyPolicy{})
			east.onPrimary(t, insertRow(2), switchWAL)
			if w := assess.Writes(west.awaitTableRows(t, "1 2")); w.Code != model.CodeStandby {
				t.Errorf("writes: got %+v, want those of a standby", w)
			}
			wantOwner(t, "demo-east")
		}},
		{"follows the source's new timeline", func(t *testing.T) {
			before := east.awaitTableRows(t, "1 2")
			east.submit(t, model.Request{Kind: model.RequestSwitchover, Node: harness.Replicas(before)[0], By: "a test"})
			east.awaitWith(t, longWait, "the switchover", func(r model.Report) error {
				if r.State.Primary.Epoch == before.State.Primary.Epoch {
					return errors.New("it has not happened")
				}
				return nil
			})
			east.onPrimary(t, insertRow(3), switchWAL)
			west.awaitTableRows(t, "1 2 3")
		}},
		{"a planned switch loses nothing", func(t *testing.T) {
			west.setStandby(t, model.StandbyPolicy{Promote: &model.StandbyPromotion{At: "1/1/@0/1"}})
			west.awaitPromotionRefusal(t, "beyond standby.promote.at")
			east.onPrimary(t, insertRow(4)) // in a segment that PostgreSQL has not archived
			west.setStandby(t, model.StandbyPolicy{Promote: &model.StandbyPromotion{At: east.demote(t)}})
			west.awaitOwnBackup(t)
			wantOwner(t, "demo-west")
			west.onPrimary(t, insertRow(5), switchWAL)
			west.awaitTableRows(t, "1 2 3 4 5")
			if n := preservedCopies(east.awaitTableRows(t, "1 2 3 4 5")); n > 0 {
				t.Errorf("%d nodes of the demoted cluster had to be cloned", n)
			}
		}},
		{"a live source cancels a forced promotion", func(t *testing.T) {
			east.setStandby(t, model.StandbyPolicy{
				Sources: databaseAddresses(west.awaitTableRows(t, "1 2 3 4 5")),
				Promote: &model.StandbyPromotion{AcceptDataLoss: true},
			})
			east.awaitPromotionRefusal(t, "was still running")
			// No source is reachable now, but the refused promotion is not retried until its
			// attempt number is raised.
			east.setStandby(t, model.StandbyPolicy{Promote: &model.StandbyPromotion{AcceptDataLoss: true}})
			east.awaitTableRows(t, "1 2 3 4 5")
			east.awaitPromotionRefusal(t, "set standby.promote.attempt to 1")
		}},
		{"a forced promotion fences the old site", func(t *testing.T) {
			// A pause simulates an outage, during which the old site does not notice the promotion.
			primary := west.awaitTableRows(t, "1 2 3 4 5")
			west.submit(t, model.Request{Kind: model.RequestUnmanage, By: "a test"})
			east.setStandby(t, model.StandbyPolicy{Promote: &model.StandbyPromotion{AcceptDataLoss: true, Attempt: 1}})
			east.onPrimary(t, insertRow(6))
			// The old site's heartbeat in the repository is recent, so taking the repository over
			// needs a confirmation, as in a restore drill.
			east.awaitWith(t, longWait, "the request for a confirmation", func(r model.Report) error {
				if got := r.State.Backups.Prepare.Error; !strings.Contains(got, "backups reclaim demo-west") {
					return fmt.Errorf("the repository's error is %q", got)
				}
				return nil
			})
			wantOwner(t, "demo-west")
			east.submit(t, model.Request{Kind: model.RequestReclaimBackups, Owner: "demo-west", By: "a test"})
			r := east.awaitOwnBackup(t)
			wantOwner(t, "demo-east")
			if _, err := query(t.Context(), serviceAddress(primary, primary.State.Primary.Node), insertRow(99)); err != nil {
				t.Fatal(err)
			}
			west.submit(t, model.Request{Kind: model.RequestManage, By: "a test"})
			west.awaitWith(t, longWait, "the fence of the old site, with its data in place", func(r model.Report) error {
				if r.State.Standby == nil || r.State.ReplacedBy != "demo-east" || preservedCopies(r) > 0 {
					return fmt.Errorf("standby %+v, replaced by %q", r.State.Standby, r.State.ReplacedBy)
				}
				got, err := query(t.Context(), serviceAddress(r, primary.State.Primary.Node),
					"select max(k) from rows where pg_is_in_recovery()")
				if got != "99" {
					return fmt.Errorf("the former primary has %q: %v", got, err)
				}
				return nil
			})
			west.demote(t, databaseAddresses(r)...)
			west.awaitTableRows(t, "1 2 3 4 5 6")
			west.awaitWith(t, longWait, "the preserved data", func(r model.Report) error {
				if n := preservedCopies(r); n != 2 {
					return fmt.Errorf("%d nodes have preserved their data", n)
				}
				return nil
			})
		}},
	}...)
}

// The source cluster, its repository and the standby cluster's hosts are all lost. The data must be
// restorable from the standby cluster's own backups.
func TestStandbyClusterWithItsOwnBackups(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("pgbackrest"); err != nil {
		t.Skipf("%v; scripts/lab/test installs it and runs this", err)
	}
	offsite := model.Repository{Path: t.TempDir(), Name: "demo"}
	var target time.Time
	// The end of the subtest destroys both clusters and the source's repository.
	if !t.Run("the standby takes a backup", func(t *testing.T) {
		sources := model.BackupPolicy{Repository: model.Repository{Path: t.TempDir()}, VerifyEvery: model.Never}
		both := sources
		both.Second = &model.SecondBackupPolicy{Repository: offsite, VerifyEvery: model.DefaultVerifyEvery}
		east, west := newSiteCluster(t, "demo-east", 1, &sources), newSiteCluster(t, "demo-west", 1, &both)
		east.publish(t)
		east.onPrimary(t, createRows, insertRow(1))
		west.setStandby(t, model.StandbyPolicy{Sources: databaseAddresses(east.awaitOwnBackup(t))})
		west.awaitWith(t, longWait, "a verified backup", func(r model.Report) error {
			if b := assess.BackupsOf(r, true); b == nil || b.Verified == nil || time.Since(b.Last.Ended) < time.Second {
				return fmt.Errorf("%+v", b)
			}
			return nil
		})
		east.onPrimary(t, insertRow(2))
		target = time.Now()
		// Status rounds the end of a range down to a second.
		east.onPrimary(t, "select pg_sleep(1)", insertRow(3), switchWAL)
		west.awaitWith(t, longWait, "the target in the restorable range", func(r model.Report) error {
			ranges := assess.BackupsOf(r, true).Ranges
			if !slices.ContainsFunc(ranges, func(r model.RestoreRange) bool { return r.From.Before(target) && r.To.After(target) }) {
				return fmt.Errorf("%+v", ranges)
			}
			return nil
		})
	}) {
		return
	}
	recovered := newSiteCluster(t, "demo-new", 1, &model.BackupPolicy{Repository: model.Repository{Path: t.TempDir()},
		VerifyEvery: model.Never, Bootstrap: &model.BackupBootstrap{Repository: &offsite, Time: target}})
	recovered.publish(t)
	recovered.onPrimary(t, insertRow(4))
	recovered.awaitTableRows(t, "1 2 4")
}

func TestStandbyClusterWithStreamingOnly(t *testing.T) {
	t.Parallel()
	east, west := newSiteCluster(t, "demo-east", 3, nil), newSiteCluster(t, "demo-west", 1, nil)
	east.Doc.Database.Failover = harness.AutomaticFailover(20 * time.Second)
	east.Doc.Database.Durability = model.DurabilityRequired
	east.publish(t)
	east.onPrimary(t, createRows, insertRow(1))
	sources := databaseAddresses(east.awaitTableRows(t, "1"))
	west.setStandby(t, model.StandbyPolicy{Sources: sources})
	west.awaitTableRows(t, "1")

	west.Doc.Database.Parameters = map[string]string{"max_connections": "120"}
	west.publish(t)
	east.onPrimary(t, insertRow(2))
	standby := databaseAddresses(west.awaitTableRows(t, "1 2"))[0]
	if got, err := query(t.Context(), standby, "show max_connections"); got != "120" {
		t.Errorf("max_connections after the rollout: got %q, %v", got, err)
	}
	if got := east.onPrimary(t, "select count(*) from pg_replication_slots"); got != "2" {
		t.Errorf("the source has %s slots, want only those of its own replicas", got)
	}

	// A promotion by hand is undone, and its data are preserved.
	_, _ = query(t.Context(), standby, "select pg_promote()") // the fence may end the session
	east.onPrimary(t, insertRow(3))
	west.awaitTableRows(t, "1 2 3")

	west.Doc.Database.Parameters = nil // the other site could not replicate from this one with a lower limit
	west.publish(t)
	west.awaitTableRows(t, "1 2 3")
	east.awaitWith(t, longWait, "the lease", func(r model.Report) error {
		if lease := r.State.Primary.Lease; lease == nil || !lease.Enforced {
			return errors.New("it is not enforced")
		}
		return nil
	})
	east.onPrimary(t, insertRow(4))
	final := east.demote(t, standby)
	west.setStandby(t, model.StandbyPolicy{Sources: sources, Promote: &model.StandbyPromotion{At: final}})
	west.onPrimary(t, insertRow(5))
	east.awaitTableRows(t, "1 2 3 4 5")

	final = west.demote(t, sources...)
	east.setStandby(t, model.StandbyPolicy{Sources: []string{standby}, Promote: &model.StandbyPromotion{At: final}})
	east.onPrimary(t, insertRow(6))
	if n := preservedCopies(east.awaitTableRows(t, "1 2 3 4 5 6")); n > 0 {
		t.Errorf("%d nodes had to be cloned after two planned switches", n)
	}
	west.awaitTableRows(t, "1 2 3 4 5 6")
}
