//go:build e2e

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"ferryman/model"
)

// This file has the actions in which another cluster starts from production's repository.

// withCopy bootstraps a cluster from a backup, checks its content, changes it, and waits for its
// first backup. The cluster is destroyed when during returns.
func (s seededStep) withCopy(policy model.BackupPolicy, target seededTarget, during func(seededStep, model.Report)) {
	id := fmt.Sprint("demo-copy", len(s.history))
	passed := s.t.Run(id, func(t *testing.T) {
		s.t = t
		t.Logf("bootstrapping from %s", target)
		c := newSeededCluster(t, s.tools, id, policy)
		c.publish(t)
		r := c.awaitServing(t)
		s.checkRestored(primaryQuerier(t, r), target)
		_, err := primaryQuerier(t, r)("postgres", "create table of_the_copy as select 1 k, 1 v")
		c.awaitSettled(t)
		must(t, err, c.try(t, databaseNodes(r)[0].Name, "backups", "list", "--refresh"))
		during(s, c.awaitSettled(t))
	})
	if !passed {
		s.t.FailNow()
	}
}

func (s seededStep) clone() {
	s.commitSome(5)
	source, target := *s.repository(), latestTarget()
	bootstrap := model.BackupBootstrap{Repository: &source}
	if s.choice%3 > 0 {
		target = s.pickTime(s.status(s.awaitSettled(s.t)))
		bootstrap.Time = target.from.UTC()
	}
	s.refresh() // only production can make the commit that ends an idle period in its archive
	own := model.Repository{Path: filepath.Join(filepath.Dir(source.Path), "clone"), Name: source.Name}
	must(s.t, os.Mkdir(own.Path, 0o700))
	s.withCopy(model.BackupPolicy{Repository: own, Bootstrap: &bootstrap}, target,
		func(s seededStep, _ model.Report) { s.commitSome(5) })
	must(s.t, os.RemoveAll(own.Path))
	s.mustRestoreInto(latestTarget())
}

// drill simulates a restore drill: another cluster takes over the backup repository, and production
// then reclaims it.
func (s seededStep) drill() {
	s.second = false
	s.commitSome(5)
	before, repository := s.refresh(), *s.repository()
	policy := model.BackupPolicy{Repository: repository, Bootstrap: &model.BackupBootstrap{TakeOverFrom: before.State.Cluster}}
	var owner string
	began := time.Now()
	s.withCopy(policy, latestTarget(), func(s seededStep, drill model.Report) {
		owner = drill.State.Cluster
		for _, b := range drill.State.Backups.Catalog.Backups {
			if before.State.Backups.Catalog.Index(b.ID) < 0 {
				s.drillBackups = append(s.drillBackups, b.ID)
			}
		}
		s.commitSome(5)
		s.sql(switchWAL)
		s.commitSome(5)
		if s.choice%3 == 0 {
			s.run("backups", "reclaim", owner)
		}
	})
	switch s.choice % 3 {
	case 1:
		s.run("backups", "reclaim", owner)
	case 2: // deleting the owner file also deletes the record of production's timelines
		must(s.t, os.Remove(filepath.Join(repository.Path, "ferryman", repository.Name, "owner.json")))
		s.awaitRepository()
		s.expectRestorableAfter(time.Now())
	}
	status := s.status(s.refresh())
	s.checkRestorableRanges(status)
	s.mustRestoreInto(latestTarget())
	if during := atTime(began.Add(time.Duration(s.rng.Int64N(int64(time.Since(began)))))); isRestorable(status, during.from) {
		s.mustRestoreInto(during)
	}
}
