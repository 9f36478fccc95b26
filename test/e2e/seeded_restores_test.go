//go:build e2e

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
	"ferryman/test/internal/sqlmodel"
)

// This file restores targets for the seeded test, and checks the results.

// check runs after every action. It checks each node's content, and restores a random target.
func (s seededStep) check() {
	r := s.awaitSettled(s.t)
	for _, m := range databaseNodes(r) {
		harness.Slow.Until(s.t, "the content of "+m.Name, func() error { // a replica may lag
			facts, err := sqlmodel.Read(querier(s.t, m.Services[0].Address), false)
			if now := time.Now(); err == nil {
				_, err = s.history.Match(facts, now, now)
			}
			return err
		})
		for _, aside := range r.View.Nodes[m.ID].Status.Services[0].Instance.SetAside {
			must(s.t, os.RemoveAll(aside.Path))
		}
	}
	if s.rng.IntN(2) == 0 { // otherwise pick the target from a possibly stale report
		r = s.refresh()
		s.checkRestorableRanges(s.status(r))
	}
	s.mustRestoreInto(s.pickTarget(r))
}

// checkRestorableRanges checks that every commit is listed as restorable. Otherwise a cluster could
// pass the restore checks by listing almost nothing.
func (s seededStep) checkRestorableRanges(status *model.BackupStatus) {
	s.t.Helper()
	for _, v := range s.history {
		if v.Database != "" && v.Sent.After(s.restorableSince[s.second]) && !isRestorable(status, v.Done) {
			s.t.Fatalf("the commit of %s is in none of the ranges %s", v, asJSON(status.Ranges))
		}
	}
}

func (s seededStep) mustRestoreInto(target seededTarget) {
	s.t.Helper()
	if err := s.restoreInto(target); err != nil {
		s.t.Fatalf("a listed target cannot be restored: %v", err)
	}
}

// mayRestoreInto calls restoreInto, and only logs an error.
func (s seededStep) mayRestoreInto(target seededTarget) {
	s.t.Helper()
	if err := s.restoreInto(target); err != nil {
		s.t.Log(err)
	}
}

// restoreInto runs `ferryman restore --into` and returns its error. If the command succeeds, the
// restored copy must start and have the expected content, or the test fails.
func (s seededStep) restoreInto(target seededTarget) error {
	s.t.Helper()
	dir := shortTempDir(s.t)
	s.t.Logf("restoring a copy to %s", target)
	if err := s.attempt(append(target.arguments(), "--into", dir)...); err != nil {
		return err
	}
	control := func(args ...string) {
		s.t.Helper()
		log := filepath.Join(dir, "log")
		cmd := exec.Command(filepath.Join(s.tools.bin, "pg_ctl"), append(args, "-D", dir, "-l", log)...)
		if out, err := cmd.CombinedOutput(); err != nil {
			s.t.Fatalf("pg_ctl %s: %v\n%s%s", args, err, out, harness.ReadFile(s.t, log))
		}
	}
	control("start", "-o", "-c shared_buffers=1MB")
	defer control("stop", "--mode=immediate")
	s.checkRestored(querier(s.t, dir), target)
	return nil
}

// checkRestored reads a restored server, and fails the test unless it matches what the model
// predicts for the target's time. It returns the matching prediction.
func (s seededStep) checkRestored(query sqlmodel.Querier, target seededTarget) (content sqlmodel.Content) {
	s.t.Helper()
	facts, err := sqlmodel.Read(query, true)
	if err == nil {
		content, err = s.history.Match(facts, target.from, target.to)
	}
	if err != nil {
		s.t.Fatalf("the restore to %s has reported success, but %v", target, err)
	}
	return content
}

func (s seededStep) restoreCluster() {
	s.commitSome(5)
	r := s.awaitSettled(s.t)
	target := s.pickTarget(r)
	for s.interruptsIndexBuild(target) {
		target = s.pickTarget(r)
	}
	// The manual allows the last changes of the abandoned timeline to be lost.
	if !target.isTime() {
		s.refresh()
	}
	other, lacksBase := s.on(!s.second), false
	if s.Doc.Backups.Second != nil {
		lacksBase = !isRestorable(other.status(other.refresh()), target.from) && target.text != "latest"
	}
	args := append(target.arguments(), "--yes")
	if s.choice%3 == 0 {
		args = append(args, "--node", harness.PrimaryHost(r))
	}
	s.t.Logf("restoring the cluster to %s", target)
	sent := time.Now()
	s.run(args...)
	content := s.checkRestored(primaryQuerier(s.t, s.awaitServing(s.t)), target)
	s.history.Add(sqlmodel.Change{SQL: "restore to " + target.String(), Content: content}, sent)
	s.commitSome(5)
	if lacksBase { // the other repository can restore the new timeline only from its next backup
		other.run("backups", "create", "--full")
		other.expectRestorableAfter(time.Now())
	}
}

// interruptsIndexBuild reports whether a restore could leave an invalid index. A later VACUUM FULL
// would make it valid, which the model cannot predict.
func (s seededStep) interruptsIndexBuild(target seededTarget) bool {
	return slices.ContainsFunc(s.history, func(v sqlmodel.Version) bool {
		return strings.Contains(v.SQL, "concurrently") && !v.Sent.After(target.to) && v.Done.After(target.from)
	})
}
