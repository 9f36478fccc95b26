package state_test

import (
	"testing"

	"ferryman"
)

// withRepositories publishes a backups block. An empty path leaves that repository out.
func withRepositories(s ferryman.State, first, second string, change ...func(*ferryman.BackupPolicy)) command {
	d := s.Accepted.Document
	d.Generation++
	d.Backups = &ferryman.BackupPolicy{Repository: ferryman.Repository{Path: first}}
	if second != "" {
		d.Backups.Second = &ferryman.SecondBackupPolicy{Repository: ferryman.Repository{Path: second}}
	}
	for _, f := range change {
		f(d.Backups)
	}
	return accept(d)
}

func addSecond(s ferryman.State) command { return withRepositories(s, "/a", "/b") }

func twoRepositories(t *testing.T) ferryman.State {
	s := running(t)
	s.Format = ferryman.FormatOperations
	return apply(t, s, addSecond(s))
}

func secondStep(s ferryman.State, op ferryman.Op, name, keep string) command {
	args := &ferryman.BackupArgs{Service: "db", Repository: s.SecondBackups.Repository, Second: true, Keep: keep}
	return steps(with(step(op, name), ferryman.Args{Backup: args}))
}

func onSecond(r *request) { r.Second = true }

func TestRulesOfTheSecondRepository(t *testing.T) {
	t.Parallel()
	two := twoRepositories(t)
	one := apply(t, two, withRepositories(two, "/a", ""))
	older := one
	older.Format = ferryman.FormatControls
	restoring := apply(t, two, ask(ferryman.RequestRestore, onSecond))
	firstVerified := succeeded(t, two, ferryman.OpBackupVerify)
	standby := demoted(t)
	standby.Format = ferryman.FormatOperations
	standby = apply(t, standby, addSecond(standby))
	alone := apply(t, standby, withRepositories(standby, "", "/b"))
	explicitName := func(p *ferryman.BackupPolicy) { p.Repository.Name = ferryman.ClusterName(two.Cluster) }
	copyOfSecond := func(p *ferryman.BackupPolicy) {
		p.Bootstrap = &ferryman.BackupBootstrap{Repository: &ferryman.Repository{Path: "/b"}}
	}
	try(t, []row{
		{"the key with older agents", older, addSecond(older), "backups.second is not supported"},
		{"a request with older agents", older, ask(ferryman.RequestBackup, onSecond), "older agent"},
		{"a request without a second repository", one, ask(ferryman.RequestBackup, onSecond), "no second repository"},
		{"a restore without a second repository", one, ask(ferryman.RequestRestore, onSecond), "no second repository"},
		{"a step for a removed repository", one, secondStep(two, ferryman.OpBackupCreate, "n2", ""), "no longer uses"},
		{"the same repository twice", two, withRepositories(two, "/a", "/a", explicitName), "are both /a"},
		{"a test copy that would write to its source", two, withRepositories(two, "/a", "/b", copyOfSecond), "only read"},
		{"an expiry by the other's verification", firstVerified, secondStep(two, ferryman.OpBackupExpire, "n2", "b1"), "last verified"},
		{"moving the repository that is being restored", restoring, withRepositories(two, "/a", "/c"), "backups.second.repository cannot change"},
		{"moving the other repository during a restore", restoring, withRepositories(two, "/c", "/b"), ""},
		{"a standby writes to the first", standby, ask(ferryman.RequestBackup, nil), "add --second"},
		{"a standby writes to the second", standby, secondStep(standby, ferryman.OpBackupCreate, "n2", ""), ""},
		{"a standby restores the second", standby, ask(ferryman.RequestRestore, onSecond), "standby cluster"},
		{"a standby with only the second", alone, ask(ferryman.RequestBackup, onSecond), ""},
	})
}

func TestRepositoriesKeepTheirOwnRecords(t *testing.T) {
	t.Parallel()
	s := succeeded(t, twoRepositories(t), ferryman.OpBackupVerify)
	s = ended(t, apply(t, s, secondStep(s, ferryman.OpBackupPrepare, "n1", "")), ferryman.Result{})
	s = apply(t, s, secondStep(s, ferryman.OpBackupPrepare, "n1", ""))
	s = apply(t, s, command{Outcomes: []ferryman.Outcome{{Step: s.LastStep, Status: ferryman.StatusFailed,
		Reason: "not the owner", Result: ferryman.Result{Backup: &ferryman.BackupResult{ReplacedBy: "west"}}}}})
	if s.WantsDemotion() || s.Backups.Prepare.Error != "" || s.SecondBackups.Prepare.Error == "" {
		t.Errorf("losing the second gives the demotion %t, %+v and %+v", s.WantsDemotion(), s.Backups, s.SecondBackups)
	}

	s = apply(t, s, backupStep(s, ferryman.OpBackupCreate, "n2", ""), secondStep(s, ferryman.OpBackupVerify, "n3", ""))
	s.Backups.Leftovers = []ferryman.NodeID{"id-n1"}
	removed := apply(t, s, withRepositories(s, "/a", ""))
	create, _ := removed.Step(s.LastStep - 1)
	verify, _ := removed.Step(s.LastStep)
	if !create.Open() || verify.Open() || removed.SecondBackups != nil || len(removed.Backups.Leftovers) != 1 {
		t.Errorf("removing the second leaves %+v, %+v and %+v", create, verify, removed.Backups)
	}

	swapped := apply(t, s, withRepositories(s, "/b", "/a"))
	if a, b := swapped.SecondBackups, swapped.Backups; a.Verified == nil || b.Verified != nil ||
		a.Prepare.Requested <= s.LastStep || b.Prepare.Requested <= s.LastStep || len(b.Leftovers) != 1 {
		t.Errorf("after a swap, /a has %+v and /b has %+v", a, b)
	}
}

func TestOnlyARecoveryTakesTheSecondRepositoryOver(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		bootstrap bool
		source    *ferryman.Repository
		want      bool
	}{
		"a restore":           {false, nil, false},
		"a disaster recovery": {true, nil, true},
		"a test copy":         {true, &ferryman.Repository{Path: "/production"}, false},
	} {
		s := twoRepositories(t)
		s = apply(t, s, withRepositories(s, "/a", "/b", func(p *ferryman.BackupPolicy) {
			p.Bootstrap = &ferryman.BackupBootstrap{Repository: tt.source}
		}))
		s.Restore = &ferryman.Restore{ID: 1, Bootstrap: tt.bootstrap, Phase: ferryman.RestoreActivating, Node: "id-n2"}
		s = succeeded(t, s, ferryman.OpRestoreActivate)
		if b := s.SecondBackups; b.TakeOver != tt.want || b.FullFrom == 0 || s.Backups.FullFrom == 0 {
			t.Errorf("%s: got %+v and %+v, want two full backups and takeOver = %t", name, s.Backups, b, tt.want)
		}
	}
}
