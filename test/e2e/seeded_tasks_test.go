//go:build e2e

package e2e

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"ferryman/internal/wait"
	"ferryman/model"
	"ferryman/test/internal/harness"
	"ferryman/test/internal/sqlmodel"
)

// This file has the everyday actions of the seeded test.

// production is the cluster under test: two synchronous nodes and a witness.
type production struct {
	seededCluster
	history   sqlmodel.History
	generator sqlmodel.Generator
	// restorableSince is the time since which every commit must be restorable. The key is true for
	// the second repository.
	restorableSince map[bool]time.Time
	// drillBackups are the IDs of other clusters' backups in the repository.
	drillBackups []string
}

func newProduction(t *testing.T, tools seededTools) *production {
	repository := model.Repository{Path: filepath.Join(shortTempDir(t), "production"), Name: "orders"}
	must(t, os.Mkdir(repository.Path, 0o700))
	p := &production{seededCluster: newSeededCluster(t, tools, "demo-production", model.BackupPolicy{Repository: repository})}
	p.history.Add(sqlmodel.Change{}, time.Now())
	p.Doc.Nodes, p.Doc.Database.Durability = 2, model.DurabilityRequired
	p.publish(t)
	p.addWitness(t)
	p.awaitSettled(t)
	p.restorableSince = map[bool]time.Time{}
	seededStep{production: p}.expectRestorableAfter(time.Now())
	return p
}

// attempt runs the ferryman command on a random host.
func (s seededStep) attempt(args ...string) error {
	s.t.Helper()
	if s.second && args[0] != "switchover" {
		args = append(args, "--second")
	}
	return s.try(s.t, databaseNodes(s.awaitServing(s.t))[s.rng.IntN(s.Doc.Nodes)].Name, args...)
}

func (s seededStep) run(args ...string) {
	s.t.Helper()
	must(s.t, s.attempt(args...))
}

// refresh archives all WAL and rereads the repository.
func (s seededStep) refresh() model.Report {
	s.t.Helper()
	s.run("backups", "list", "--refresh")
	return s.awaitSettled(s.t)
}

// sql runs a query that changes no content on the primary, and returns the first value.
func (s seededStep) sql(text string) string {
	s.t.Helper()
	rows, err := primaryQuerier(s.t, s.awaitServing(s.t))("postgres", text)
	must(s.t, err)
	return rows[0][0]
}

// commit makes a change, which must succeed whatever has happened to the repository.
func (s seededStep) commit(change sqlmodel.Change) (rows [][]string) {
	s.t.Helper()
	query := primaryQuerier(s.t, s.awaitServing(s.t))
	sent := time.Now()
	rows, err := query(change.Database, change.SQL)
	if err != nil {
		s.t.Fatalf("%s: %s: %v", change.Database, change.SQL, err)
	}
	s.history.Add(change, sent)
	return rows
}

func (s seededStep) commitSome(count int) {
	s.t.Helper()
	for range count {
		s.commit(s.generator.Any(s.history.Current(), s.rng))
	}
}

// pause lets up to the given time pass without a commit.
func (s seededStep) pause(most time.Duration) {
	wait.Sleep(s.t.Context(), time.Duration(s.rng.Int64N(int64(most))))
}

func (s seededStep) makeManyChanges() {
	s.commitSome(15)
	if s.choice%2 == 0 {
		s.sql(switchWAL)
	}
	s.commitSome(5)
}

// dropDatabase drops a database and restores to the moment before. DROP DATABASE is special because
// it takes effect before its commit.
func (s seededStep) dropDatabase() {
	if create, ok := s.generator.CreateDatabase(s.history.Current(), s.rng); ok {
		s.commit(create)
	}
	s.commitSome(5)
	if s.choice%3 == 0 {
		s.run("backups", "create")
	}
	s.pause(2 * time.Second)
	before := atTime(time.Now())
	if drop, ok := s.generator.DropDatabase(s.history.Current(), s.rng); ok {
		s.commit(drop)
	}
	if isRestorable(s.status(s.refresh()), before.from) {
		s.mustRestoreInto(before)
	}
}

// idle lets time pass without commits, and then restores to the latest restorable time.
func (s seededStep) idle() {
	if s.choice%2 == 0 {
		s.run("backups", "create")
	} else {
		s.sql(switchWAL)
	}
	s.pause(4 * time.Second)
	ranges := listedRanges(s.status(s.awaitSettled(s.t)))
	s.mustRestoreInto(atTime(ranges[len(ranges)-1].To))
}

func (s seededStep) backUpDuringChanges() {
	if s.choice%3 == 0 {
		s.run("backups", "create", "--no-wait", "--full")
	} else {
		s.run("backups", "create", "--no-wait")
	}
	for range 10 {
		s.commitSome(1)
		s.pause(400 * time.Millisecond)
	}
}

func (s seededStep) verify() {
	s.commitSome(5)
	s.run("backups", "verify")
}

// expire shortens the retention until old backups have expired. It then resets the retention, so
// that no other step races with an expiry.
func (s seededStep) expire() {
	if s.choice%2 == 0 {
		s.run("backups", "create", "--full")
	}
	s.commitSome(5)
	s.run("backups", "verify")
	retention := time.Duration(1+s.choice*s.choice) * time.Second
	before := s.awaitSettled(s.t).State
	b := before.BackupSet(s.second)
	due := b.Catalog.Expired(time.Now().Add(-retention), b.Verified.Backup) > 0
	s.setRetention(model.Period(retention))
	s.awaitWith(s.t, longWait, "the expiry", func(r model.Report) error {
		if due && r.State.BackupSet(s.second).Expire.Step <= before.LastStep {
			return errors.New("it has not run")
		}
		return nil
	})
	s.setRetention(model.DefaultRetention)
	s.awaitSettled(s.t)
	s.expectRestorableAfter(time.Now().Add(-retention))
	s.mustRestoreInto(atTime(listedRanges(s.status(s.refresh()))[0].From))
}

func (s seededStep) switchOver() {
	s.commitSome(5)
	s.run("switchover", "--accept", "unreplicated-data,different-primary")
	s.commitSome(5)
}

// killPrimary kills the primary's host while it has unarchived WAL, usually fails over, and
// restarts the host.
func (s seededStep) killPrimary() {
	s.commitSome(5)
	nodes := databaseNodes(s.awaitServing(s.t))
	s.killHost(s.t, nodes[0].Name)
	if s.choice%4 > 0 {
		s.awaitWith(s.t, longWait, "the loss of the primary is noticed", func(r model.Report) error {
			if r.View.Nodes[nodes[0].ID].Reachable {
				return errors.New("it is still reachable")
			}
			return nil
		})
		// Submit the request directly. `ferryman failover` would wait until commits succeed, and
		// they need the killed host as a synchronous replica.
		s.submit(s.t, model.Request{Kind: model.RequestFailover, Dead: true, Consent: model.ConsentTo(model.CostLostWrites), By: "a test"})
		s.awaitWith(s.t, longWait, "the failover", func(r model.Report) error {
			if r.State.Primary.Node != nodes[1].ID || r.State.Failover != nil {
				return errors.New("it has not finished")
			}
			return nil
		})
	}
	s.startHost(s.t, nodes[0].Name)
	harness.Slow.Until(s.t, "the killed server runs again", func() error {
		_, err := querier(s.t, nodes[0].Services[0].Address)("postgres", "select")
		return err
	})
	s.commitSome(5)
}
