package plan_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/model"
)

// withSecond adds a second repository that is as up to date as that of backedUp.
func (x *sit) withSecond(change func(*backupState)) *sit {
	x.s.Format, x.s.SecondBackups = model.FormatOperations, backedUp(change).s.Backups
	return x.policy(func(p *model.BackupPolicy) {
		p.Repository.Path, p.Second = "/first", &model.SecondBackupPolicy{}
	})
}

func secondArgs(st *model.Step) { backupArgs(st); st.Args.Backup.Second = true }

// backupActs is like acts for the backup lane, and marks the steps for the second repository.
func backupActs(d model.Decision) string {
	var out []string
	for _, o := range d.Cancel {
		out = append(out, "cancel: "+o.Reason)
	}
	for _, st := range d.Steps {
		if st.Op.InBackupLane() {
			out = append(out, fmt.Sprint(st.Op, " ", st.Node, map[bool]string{true: " second"}[st.OnSecond()]))
		} else if st.Op == model.OpFence {
			out = append(out, "fence")
		}
	}
	return strings.Join(out, "; ")
}

func TestScheduleOfTwoRepositories(t *testing.T) {
	t.Parallel()
	const create, prepare = model.OpBackupCreate, model.OpBackupPrepare
	due := func(b *backupState) { b.Create.Began = t0.Add(-13 * time.Hour) }
	down := func(b *backupState) {
		due(b)
		b.Prepare.Error, b.Prepare.Failures, b.Prepare.Failed = "no route to host", 5, t0
	}
	unprepared := func(b *backupState) { due(b); b.PreparedEpoch = 2 }
	old := func(b *backupState) {
		b.Catalog.Backups = []model.Backup{{ID: "b0", Ended: t0.AddDate(0, 0, -30)}, {ID: "b1", Ended: t0.AddDate(0, 0, -20)}}
	}
	longer := func(d *model.Document) { d.Backups.Second.Retention = model.Period(90 * 24 * time.Hour) }
	gate := func(d *model.Document) { d.Backups.MaxAgeBeforeUpgrade = model.Period(time.Hour) }
	dropped := func(in *instance) { in.SecondArchive = &model.ArchiveStatus{Dropped: t0.Add(-time.Minute)} }
	launched := func(value string) func(*model.ServiceStatus) {
		return func(s *model.ServiceStatus) {
			s.Launched.Parameters = map[string]string{model.ParameterArchive: value}
		}
	}
	demoting := func(first func(*backupState)) *sit {
		return backedUp(first).standbyBlock(model.StandbyPolicy{Demote: true}).withSecond(nil).service("n1", launched("on"))
	}
	standby := func(second func(*backupState)) *sit {
		x := standbyCluster(nil).backupTraits(model.BackupTraits{}).withSecond(second)
		x.s.Backups = backedUp(due).s.Backups
		return x
	}
	archiving := func(b *backupState) { due(b); b.Archiving = true }
	cutOff := func(in *instance) { in.Healthy, in.Reason = false, "no source" }
	restoring := func(phase model.RestorePhase, node model.NodeID) *sit {
		x := backedUp(nil).withSecond(nil).backupTraits(model.BackupTraits{PointInTime: true})
		x.s.Restore = &model.Restore{ID: 7, Second: true, Phase: phase, Since: t0, FirstStep: x.s.LastStep + 1, Node: node, Slot: "db"}
		return x
	}

	for name, tt := range map[string]struct {
		in   *sit
		want string
	}{
		"nothing is due":                       {backedUp(nil).withSecond(nil), ""},
		"only the second is due":               {backedUp(nil).withSecond(due), "backup-create n2 second"},
		"the first begins":                     {backedUp(due).withSecond(due), "backup-create n2"},
		"they take turns":                      {backedUp(due).withSecond(due).did(create, "n2", backupArgs), "backup-create n2 second"},
		"both run on different replicas":       {backedUp(due).withSecond(due).open(create, "n2", backupArgs), "backup-create n3 second"},
		"the primary is spared":                {backedUp(due).withSecond(due).open(create, "n2", backupArgs).silent("n3", time.Second), ""},
		"the first is down":                    {backedUp(down).withSecond(due), "backup-create n2 second"},
		"the second is down":                   {backedUp(due).withSecond(down), "backup-create n2"},
		"the check of the second hangs":        {backedUp(due).withSecond(down).open(prepare, "n1", secondArgs), "backup-create n2"},
		"a new epoch prepares the first":       {backedUp(unprepared).withSecond(unprepared), "backup-prepare n1"},
		"or the second, while the first rests": {backedUp(down).withSecond(unprepared), "backup-prepare n1 second"},
		"WAL that the second has missed":       {backedUp(nil).withSecond(nil).instance("n1", dropped), "backup-create n2 second"},
		"expiry beside the other's backup":     {backedUp(nil).withSecond(old).open(create, "n2", backupArgs), "backup-expire n3 second"},
		"the second has its own retention":     {backedUp(nil).withSecond(old).document(longer), ""},
		"an upgrade needs only the first": {
			backedUp(down).withSecond(nil).document(gate).upgrade().preflighted(model.Result{}), ""},

		"a demotion ignores the second's check": {demoting(nil).did(prepare, "n1", secondArgs), "backup-prepare n1"},
		"a demotion takes the primary's lane": {
			demoting(nil).open(prepare, "n1", secondArgs), "cancel: the cluster is being demoted to a standby"},
		"but not while it is backing off": {demoting(down).open(prepare, "n1", secondArgs), ""},

		"a standby leaves the first alone":     {standby(nil), ""},
		"a standby prepares in its own epoch":  {standby(unprepared).instance("n1", cutOff).instance("n2", cutOff), "backup-prepare n3 second"},
		"a standby without its source goes on": {standby(due).instance("n1", cutOff).instance("n2", cutOff).instance("n3", cutOff).silent("n2", time.Second).silent("n3", time.Second), "backup-create n1 second"},
		"a standby waits for its restart":      {standby(archiving).withArchiveTarget().service("n3", launched("on")), ""},
		"a standby uses a restarted node":      {standby(archiving).withArchiveTarget().service("n3", launched(model.ArchiveAlways)), "backup-create n3 second"},

		"a restore archives to its repository": {restoring(model.RestorePreparing, ""), "backup-prepare n1 second"},
		"a restore copies from its repository": {restoring(model.RestoreCopying, "n2"), "restore-copy n2 second"},
	} {
		d := plan.Next(tt.in.s, tt.in.v, t0)
		if got := backupActs(d); got != tt.want {
			t.Errorf("%s: got %q, want %q; waits %s", name, got, tt.want, waits(d))
		}
	}
}
