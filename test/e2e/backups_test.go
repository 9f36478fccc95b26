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

	"ferryman/agent/identity"
	"ferryman/dbhooks"
	"ferryman/demo/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// startBackupCluster forms a cluster whose hosts find the repository's secrets in secretsDir.
func startBackupCluster(t *testing.T, engine sandbox.Engine, policy model.BackupPolicy, secretsDir string) *localCluster {
	t.Helper()
	c := publishBackupCluster(t, engine, policy, secretsDir)
	c.awaitVerified(t)
	return c
}

// publishBackupCluster publishes the first desired state.
func publishBackupCluster(t *testing.T, engine sandbox.Engine, policy model.BackupPolicy, secretsDir string) *localCluster {
	t.Helper()
	c := newCluster(t, engine, keepLostHosts+fmt.Sprintf("backups: {secrets_dir: %q}\n", secretsDir))
	c.publishWithBackups(t, policy, "")
	return c
}

func (c *localCluster) publishWithBackups(t *testing.T, policy model.BackupPolicy, durability model.Durability) {
	t.Helper()
	c.serve(t)
	c.Doc.Database.Failover, c.Doc.Backups = harness.AutomaticFailover(model.DefaultLeaseTTL.Std()), &policy
	c.Doc.Rollout.MinHealthy, c.Doc.Rollout.StepDeadline = model.Duration(100*time.Millisecond), 0
	c.Doc.Database.Durability = durability
	c.publish(t)
}

func (c *localCluster) awaitVerified(t *testing.T) {
	t.Helper()
	c.awaitTrue(t, "the first verified backup", func(r model.Report) bool {
		return r.Backups != nil && r.Backups.Verified != nil
	})
	c.awaitFailoverReady(t)
}

// setID gives the cluster its own ID instead of the one that all test clusters share. Call it
// before the first host is created.
func (c *localCluster) setID(t *testing.T, id string) {
	t.Helper()
	dir := filepath.Join(c.Cluster.Dir, "ca")
	ca, err := identity.CreateCA(id)
	if err == nil {
		err = errors.Join(os.RemoveAll(dir), ca.Save(dir))
	}
	if err != nil {
		t.Fatal(err)
	}
}

// awaitTrue waits up to longWait until done returns true. If the cluster reaches its limit of
// automatic failovers meanwhile, awaitTrue confirms the next one.
func (c *localCluster) awaitTrue(t *testing.T, what string, done func(model.Report) bool) model.Report {
	t.Helper()
	return c.awaitWith(t, longWait, what, func(r model.Report) error {
		if done(r) {
			return nil
		}
		return errors.Join(errors.New("not yet"), c.confirmFailover(t, r))
	})
}

// put writes the test's one row on the primary.
func (c *localCluster) put(t *testing.T, value string) {
	t.Helper()
	c.await(t, "a write on the primary", func(r model.Report) error {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		w := c.Cluster.Engine.Writer(func() []string { return []string{serviceAddress(r, r.State.Primary.Node)} })
		defer w.Close()
		_, err := w.Put(ctx, "row", value)
		return errors.Join(c.confirmFailover(t, r), err)
	})
}

// awaitRow waits until every node has the value.
func (c *localCluster) awaitRow(t *testing.T, want string) {
	t.Helper()
	c.await(t, "all nodes have the row "+want, func(r model.Report) error {
		for id, m := range r.State.Members {
			got, err := c.Cluster.Engine.Read(t.Context(), serviceAddress(r, id), []string{"row"})
			if err != nil || got["row"] != want {
				return errors.Join(fmt.Errorf("%s has %q", m.Name, got), err, c.confirmFailover(t, r))
			}
		}
		return nil
	})
}

// request submits a request and waits until op has succeeded because of it.
func (c *localCluster) request(t *testing.T, kind model.RequestKind, op model.Op) model.Report {
	t.Helper()
	last := c.awaitFailoverReady(t).State.LastStep
	c.submit(t, model.Request{Kind: kind, By: "a test"})
	return c.awaitSuccess(t, op, last)
}

func (c *localCluster) awaitSuccess(t *testing.T, op model.Op, after uint64) model.Report {
	t.Helper()
	return c.awaitTrue(t, "a successful "+string(op), func(r model.Report) bool {
		return r.State.Backups.Attempts(op).Step > after
	})
}

// backUp writes value, takes a backup, and returns that backup as a restore target.
func (c *localCluster) backUp(t *testing.T, value string) model.RestoreTarget {
	t.Helper()
	c.put(t, value)
	c.awaitRow(t, value)
	return model.RestoreTarget{Backup: c.request(t, model.RequestBackup, model.OpBackupCreate).State.Backups.Catalog.Newest().ID}
}

// holdAt calls begin, and returns when a step of op is blocked at its breakpoint. release unblocks
// it.
func (c *localCluster) holdAt(t *testing.T, op model.Op, begin func()) (r model.Report, held model.Step, release func()) {
	t.Helper()
	file := breakpointFile(c.Cluster.Dir, op)
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	release = func() { _ = os.Remove(file) }
	t.Cleanup(release)
	begin()
	r = c.awaitTrue(t, "a running "+string(op), func(r model.Report) bool {
		i := slices.IndexFunc(r.State.Steps, func(st model.Step) bool {
			return st.Op == op && st.Open() && slices.Contains(r.View.Nodes[st.Node].Status.Running, st.ID)
		})
		if i >= 0 {
			held = r.State.Steps[i]
		}
		return i >= 0
	})
	return r, held, release
}

var victims = []string{"agent", "leader", "host"}

// awaitWork returns once a step has moved some data, or has ended.
func (c *localCluster) awaitWork(t *testing.T, host string, step uint64) {
	t.Helper()
	harness.Fast.Until(t, "the step moves data", func() error {
		local, err := c.localReport(t.Context(), host)
		if err != nil || !slices.Contains(local.Status.Running, step) {
			return err
		}
		if p := local.Status.Backup; p != nil && p.Step == step && p.Work.Done > 0 {
			return nil
		}
		return errors.New("the step has reported no progress")
	})
}

// killDuring calls begin, kills the victim ("agent", "leader" or "host") while a step of op runs,
// and starts the victim again. With a real database, it lets a backup step begin its work first, so
// that the kill leaves processes and files behind.
func (c *localCluster) killDuring(t *testing.T, op model.Op, victim string, begin func()) model.Step {
	t.Helper()
	r, held, release := c.holdAt(t, op, begin)
	name := harness.NameOf(r, held.Node)
	if _, simulated := c.Cluster.Engine.(smallDemo); !simulated && op.InBackupLane() {
		release()
		c.awaitWork(t, name, held.ID)
	}
	switch victim {
	case "agent":
		c.killAgent(t, name)
	case "leader":
		name = harness.NameOf(r, r.View.Self)
		c.killAgent(t, name)
	case "host":
		c.killHost(t, name)
	}
	release()
	c.startHost(t, name)
	return held
}

func unencrypted(t *testing.T) model.BackupPolicy {
	return model.BackupPolicy{Repository: model.Repository{Path: t.TempDir(), Unencrypted: true}}
}

// withPgBackRest returns PostgreSQL, and skips the test unless its backup tool is installed too.
func withPgBackRest(t *testing.T) sandbox.Engine {
	t.Helper()
	if _, err := exec.LookPath("pgbackrest"); err != nil {
		t.Skipf("%v; scripts/lab/test installs it and runs this", err)
	}
	return realPostgreSQL(t)
}

func TestBackupsSurviveKills(t *testing.T)           { testBackupKills(t, smallDemo{}) }
func TestRedisBackupsSurviveKills(t *testing.T)      { testBackupKills(t, realRedis(t)) }
func TestPostgreSQLBackupsSurviveKills(t *testing.T) { testBackupKills(t, withPgBackRest(t)) }

func testBackupKills(t *testing.T, engine sandbox.Engine) {
	t.Parallel()
	policy := unencrypted(t)
	policy.Retention = model.Period(time.Second)
	c := startBackupCluster(t, engine, policy, t.TempDir())
	for _, step := range []struct {
		op      model.Op
		request model.RequestKind
	}{
		{model.OpBackupPrepare, model.RequestListBackups},
		{model.OpBackupCreate, model.RequestBackup},
		{model.OpBackupVerify, model.RequestVerifyBackup},
		{model.OpBackupExpire, model.RequestVerifyBackup},
	} {
		for _, victim := range victims {
			ok := t.Run(fmt.Sprintf("%s/%s", step.op, victim), func(t *testing.T) {
				if step.op == model.OpBackupExpire {
					c.awaitTrue(t, "retention has caught up", func(r model.Report) bool {
						b := r.State.Backups
						return b.Catalog.Expired(r.Time.Add(time.Hour), b.Verified.Backup) == 0
					})
					c.request(t, model.RequestFullBackup, model.OpBackupCreate)
				}
				c.awaitFailoverReady(t)
				held := c.killDuring(t, step.op, victim, func() { c.submit(t, model.Request{Kind: step.request, By: "a test"}) })
				b := c.awaitSuccess(t, step.op, held.ID-1).State.Backups
				if b.Catalog.Index(b.Verified.Backup) < 0 {
					t.Errorf("the verified backup %s is not among %+v", b.Verified.Backup, b.Catalog.Backups)
				}
			})
			if !ok {
				return
			}
		}
	}

	t.Run("a failover does not wait for a backup", func(t *testing.T) {
		c.awaitFailoverReady(t)
		before, held, release := c.holdAt(t, model.OpBackupCreate, func() {
			c.submit(t, model.Request{Kind: model.RequestBackup, By: "a test"})
		})
		if held.Node == before.State.Primary.Node {
			t.Errorf("the backup runs on the primary although replicas are healthy\n%s", harness.EventLog(before))
		}
		c.killHost(t, harness.PrimaryHost(before))
		c.awaitTrue(t, "a new primary", func(r model.Report) bool { return r.State.Primary.Epoch > before.State.Primary.Epoch })
		c.put(t, "written during a backup")
		release()
		c.awaitSuccess(t, model.OpBackupCreate, held.ID-1)
		c.startHost(t, harness.PrimaryHost(before))
	})

	t.Run("the schedule survives a switchover", func(t *testing.T) {
		before := c.awaitFailoverReady(t)
		c.Doc.Backups.Every = model.Period(2 * time.Second)
		c.publish(t)
		c.awaitSuccess(t, model.OpBackupCreate, before.State.LastStep)
		c.submit(t, model.Request{Kind: model.RequestSwitchover, Node: harness.Replicas(before)[0], By: "a test"})
		after := c.awaitTrue(t, "a new primary", func(r model.Report) bool { return r.State.Primary.Epoch > before.State.Primary.Epoch })
		c.awaitSuccess(t, model.OpBackupCreate, after.State.LastStep)
	})
}

// restoreTo returns a function that requests a restore.
func (c *localCluster) restoreTo(t *testing.T, target model.RestoreTarget) func() {
	return func() { c.submit(t, model.Request{Kind: model.RequestRestore, Restore: target, By: "a test"}) }
}

func (c *localCluster) awaitRestore(t *testing.T, after uint64) *model.Restore {
	t.Helper()
	return c.awaitTrue(t, "the end of the restore", func(r model.Report) bool {
		return r.State.Restore != nil && r.State.Restore.ID > after && !r.State.Restore.Open()
	}).State.Restore
}

// checkPreserved fails the test unless every node has a data directory that was preserved after
// since, or else may have been rewound. It then removes the preserved directories.
func (c *localCluster) checkPreserved(t *testing.T, since time.Time) {
	t.Helper()
	r := c.await(t, "every node reports its preserved data", func(r model.Report) error {
		for _, name := range harness.Names(r) {
			svc := harness.StatusOf(t, r, name).Services[0]
			all, rewinds := svc.Instance.SetAside, svc.Backups.Delta && name != harness.PrimaryHost(r)
			if !rewinds && (len(all) == 0 || all[len(all)-1].Since.Before(since.Truncate(time.Second))) {
				return fmt.Errorf("%s has preserved %v", name, all)
			}
		}
		return nil
	})
	for _, name := range harness.Names(r) {
		for _, aside := range harness.StatusOf(t, r, name).Services[0].Instance.SetAside {
			if err := os.RemoveAll(aside.Path); err != nil {
				t.Error(err)
			}
		}
	}
}

func TestRestoreSurvivesKills(t *testing.T)      { testRestoreKills(t, smallDemo{}, victims...) }
func TestRedisRestoreSurvivesKills(t *testing.T) { testRestoreKills(t, realRedis(t), victims...) }

// Each victim has its own test, because PostgreSQL's restores are too slow for one CI stage.
func TestPostgreSQLRestoreLosesAgent(t *testing.T)  { testRestoreKills(t, withPgBackRest(t), "agent") }
func TestPostgreSQLRestoreLosesLeader(t *testing.T) { testRestoreKills(t, withPgBackRest(t), "leader") }
func TestPostgreSQLRestoreLosesHost(t *testing.T)   { testRestoreKills(t, withPgBackRest(t), "host") }

func testRestoreKills(t *testing.T, engine sandbox.Engine, victims ...string) {
	t.Parallel()
	c := startBackupCluster(t, engine, unencrypted(t), t.TempDir())
	target := c.backUp(t, "good")

	var cancelled []model.Op
	if slices.Contains(victims, "agent") { // these cases have no victim, so one test is enough
		cancelled = []model.Op{model.OpRestoreCopy, model.OpFence}
	}
	for _, op := range cancelled {
		t.Run("cancel during "+string(op), func(t *testing.T) {
			c.put(t, "kept")
			before := c.awaitFailoverReady(t)
			_, _, release := c.holdAt(t, op, c.restoreTo(t, target))
			c.put(t, "kept during "+string(op)) // succeeds, because the primary is not fenced yet
			c.submit(t, model.Request{Kind: model.RequestCancelRestore, By: "a test"})
			release()
			c.awaitTrue(t, "the copy is removed", func(r model.Report) bool { return len(r.State.Backups.Leftovers) == 0 })
			if restore := c.awaitFailoverReady(t).State.Restore; !restore.In(model.RestoreFailed) {
				t.Errorf("the cancelled restore is %+v", restore)
			}
			c.awaitRow(t, "kept during "+string(op))
			for _, name := range harness.Names(before) {
				if left, _ := filepath.Glob(filepath.Join(c.hostDir(name), "db", "*restore")); len(left) > 0 {
					t.Errorf("%s still has the copy %s", name, left)
				}
			}
		})
	}

	for _, op := range []model.Op{
		model.OpRestoreCopy, model.OpFence, model.OpRestoreActivate, model.OpStart, model.OpPromote,
		model.OpClone,
	} {
		for _, victim := range victims {
			ok := t.Run(fmt.Sprintf("%s/%s", op, victim), func(t *testing.T) {
				c.put(t, "bad")
				before := c.awaitFailoverReady(t)
				held := c.killDuring(t, op, victim, c.restoreTo(t, target))
				if r := c.awaitRestore(t, before.State.LastEvent); !r.In(model.RestoreComplete) {
					t.Fatalf("the restore has failed: %s", r.Reason)
				}
				c.awaitTrue(t, "all nodes are re-cloned and a full backup is taken", func(r model.Report) bool {
					return len(r.State.Superseded) == 0 && r.State.Backups.FullFrom == 0 && r.State.Backups.Create.Step > held.ID
				})
				c.awaitFailoverReady(t)
				c.awaitRow(t, "good")
				c.checkPreserved(t, before.Time)
			})
			if !ok {
				return
			}
		}
	}
}

func TestBootstrapFromBackups(t *testing.T) {
	t.Parallel()
	secrets := t.TempDir()
	if err := os.WriteFile(filepath.Join(secrets, dbhooks.EncryptionKeyFile), []byte("a passphrase\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	policy := model.BackupPolicy{Repository: model.Repository{Path: t.TempDir()}}
	// The end of the subtest destroys the first cluster with all its disks.
	if !t.Run("the lost cluster", func(t *testing.T) { startBackupCluster(t, smallDemo{}, policy, secrets).backUp(t, "survives") }) {
		return
	}
	c := publishBackupCluster(t, smallDemo{}, policy, secrets)
	c.awaitTrue(t, "the refusal to create an empty database", func(r model.Report) bool {
		return strings.Contains(harness.EventLog(r), "set backups.bootstrap")
	})
	c.Doc.Backups.Bootstrap = &model.BackupBootstrap{}
	c.publish(t)
	c.awaitVerified(t)
	c.awaitRow(t, "survives")
	c.put(t, "new")
	if backups := c.awaitFailoverReady(t).State.Backups.Catalog.Backups; len(backups) < 3 {
		t.Errorf("got %+v, want the two backups of the lost cluster and a new one", backups)
	}
}

func TestRestoreDrillNeedsConsentToTakeOverRepository(t *testing.T) {
	t.Parallel()
	policy := unencrypted(t)
	policy.Repository.Name = "orders"
	production := startBackupCluster(t, smallDemo{}, policy, t.TempDir())
	production.backUp(t, "real")
	owner := production.awaitFailoverReady(t).State.Cluster

	policy.Bootstrap = &model.BackupBootstrap{}
	drill := newCluster(t, smallDemo{}, keepLostHosts)
	drill.setID(t, "demo-drill")
	drill.publishWithBackups(t, policy, "")
	drill.await(t, "the event that explains the refusal", harness.EventContains("set backups.bootstrap.takeOverFrom to "+owner))
	production.backUp(t, "still real")

	drill.Doc.Backups.Bootstrap = &model.BackupBootstrap{TakeOverFrom: owner}
	drill.publish(t)
	drill.awaitVerified(t)
	drill.awaitRow(t, "still real")
	drill.backUp(t, "fake")
	r := drill.awaitFailoverReady(t)

	production.submit(t, model.Request{Kind: model.RequestReclaimBackups, Owner: r.State.Cluster, By: "a test"})
	catalog := production.awaitTrue(t, "the full backup after the reclaim", func(r model.Report) bool {
		return r.State.Backups.ReclaimFrom == "" && r.State.Backups.FullFrom == 0
	}).State.Backups.Catalog
	if fake := r.State.Backups.Catalog.Newest().ID; catalog.Index(fake) >= 0 {
		t.Errorf("got %+v, want no backup %s of the drill", catalog, fake)
	}
}
