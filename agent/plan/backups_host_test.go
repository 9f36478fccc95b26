package plan_test

import (
	"testing"
	"time"

	"ferryman/agent/state"
	"ferryman/model"
)

// withoutRoom returns a provisioned cluster in which a verification is due, and fits on no node.
func withoutRoom() *sit {
	x := backedUp(func(b *backupState) { b.Verify.Requested, b.Catalog.Backups[0].Size = 93, 1<<30 }).
		format(state.Format).backupTraits(model.BackupTraits{Delta: true}).created(model.HostJoined, "")
	for i := range 3 {
		x.instance(string(id(i+1)), func(in *instance) { in.Room = &model.CopyRoom{} })
	}
	return x
}

// withTemporaryHost adds the temporary host n4, which has installed the database.
func (x *sit) withTemporaryHost() *sit {
	return x.add("n4").backupTraits(model.BackupTraits{Delta: true}).created(model.HostJoined, "", "n4").
		service("n4", func(s *model.ServiceStatus) {
			s.Unit, s.Launched, s.Instance = model.UnitState{}, model.Target{}, instance{}
		}).
		member("n4", func(m *model.Member) { *m = m.AsTemporary(); m.Joined = t0.Add(-time.Minute) })
}

func TestVerificationOnATemporaryHost(t *testing.T) {
	t.Parallel()
	joining := func(x *sit) *sit {
		delete(x.add("n4").neverReported("n4").v.Raft, "n4")
		return x
	}
	provisionerFailed := func(when time.Time) *sit {
		x := withoutRoom()
		x.v.Hosts.Provisioner.Failures, x.v.Hosts.Failed = 1, when
		return x
	}
	uninstalled := func() *sit {
		return withoutRoom().withTemporaryHost().service("n4", func(s *model.ServiceStatus) { s.Selected = model.Target{} })
	}
	done := withoutRoom().withTemporaryHost()
	done.s.Backups.Verify.Requested = 0
	frozen := withoutRoom()
	frozen.s.Frozen = &model.Hold{}
	failedToInstall := uninstalled()
	for range 3 {
		failedToInstall.failed(model.OpSwitch, "n4", nil)
	}
	returning := joining(withoutRoom().created(model.HostJoined, "", "n4"))
	returning.s.RetiredHosts = []model.RetiredHost{{Node: "former", Name: "n4", Kept: "it was the primary"}}
	const request, check = "request-hosts 4 remove [] lost []", "backup-verify n2"
	try(t, []row{
		{"a host is requested", withoutRoom(), request, "backup hosts"},
		{"a node with room is preferred", withoutRoom().instance("n3", func(in *instance) { in.Room.Scratch = 1 << 30 }), "backup-verify n3", ""},
		{"the new host is claimed before it is admitted", joining(withoutRoom().created(model.HostJoined, "", "n4")), "temporary n4", ""},
		{"an operator's host is not claimed", joining(withoutRoom()), "admit n4; " + check, ""},
		{"nor is a former member's, which may have data", returning, "admit n4; " + check, ""},
		{"nor is a host that the cluster needs", joining(withoutRoom().document(nodes(4)).created(model.HostJoined, "", "n4")),
			"admit n4; request-hosts 5 remove [] lost []", ""},
		{"the programs are installed first", uninstalled(), "switch n4 1", "backup"},
		{"the host verifies", withoutRoom().withTemporaryHost(), "backup-verify n4", ""},
		{"the host leaves afterwards", done, "want n4 leaving", ""},
		{"a node checks the files if the installation fails", failedToInstall, check, ""},
		{"or the host has died", withoutRoom().withTemporaryHost().silent("n4", time.Hour), check, ""},
		{"or the provisioner has failed", provisionerFailed(t0), check, ""},
		{"but not if that was before the last verification", provisionerFailed(t0.Add(-24 * time.Hour)), request, ""},
		{"or no more hosts are allowed", withoutRoom().document(func(d *model.Document) { d.Provisioning.MaxHosts = 3 }), check, ""},
		{"or the cluster is frozen", frozen, check, ""},
	})
}
