package postgres_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/model"
)

// archivingPair is two nodes that share a WAL archive. Their archive_command refuses to overwrite
// files.
type archivingPair struct {
	old, next *instance
	archive   string
}

func newArchivingPair(t *testing.T, restores bool) archivingPair {
	t.Helper()
	p := archivingPair{newInstance(t, server(t), nil), newInstance(t, server(t), nil), t.TempDir()}
	file := p.archive + "/%f"
	with := map[string]string{"archive_mode": "on", "wal_keep_size": "0",
		// The parentheses keep the engine from parsing the archive's directory out of the command.
		"archive_command": "(test ! -f ../blocked && test ! -f " + file + " && cp %p " + file + ")"}
	if restores {
		with["restore_command"] = "cp " + file + " %p"
	}
	p.old.must(model.OpConfigure, model.Args{Parameters: with})
	p.next.must(model.OpConfigure, model.Args{Parameters: with})
	p.old.bootstrap().ask("create table kv (k int)")
	return p
}

// completeSegment writes WAL, switches to the next segment, and returns the finished segment's
// name.
func (n *instance) completeSegment() string {
	n.t.Helper()
	n.ask("insert into kv values (1)")
	return n.ask("select pg_walfile_name(pg_switch_wal() - 1)")
}

func (p archivingPair) catchUp() {
	p.old.ask("insert into kv values (0)")
	p.next.awaitAnswer(p.old.ask("select count(*) from kv"), "select count(*) from kv")
	for range 2 { // the first round in a role does nothing
		p.next.Due()
		succeed(p.next.t, p.next.Tend(p.next.t.Context()))
	}
}

func (p archivingPair) failOver() {
	p.catchUp()
	p.old.stopImmediately()
	p.next.must(model.OpPromote, model.Args{Epoch: 2})
}

func (p archivingPair) archiveByHand(segment string) {
	raw, err := os.ReadFile(p.old.inData("pg_wal/" + segment))
	succeed(p.old.t, err, os.WriteFile(p.archive+"/"+segment, raw, 0o600))
}

func (p archivingPair) has(segment string) bool {
	_, err := os.Stat(p.archive + "/" + segment)
	return err == nil
}

func warnsOfGap(in model.Instance) bool {
	return strings.Contains(strings.Join(in.Warnings, "\n"), "WAL archive may lack")
}

func TestFailoverArchivesTheBacklog(t *testing.T) {
	t.Parallel()
	p := newArchivingPair(t, true)
	p.next.rejoins(model.OpClone, p.old, 1)
	p.old.archived()
	p.old.plantFiles("", "../blocked")
	duplicate, unarchived := p.old.completeSegment(), p.old.completeSegment()
	for range 2 { // restartpoints would remove both
		p.catchUp()
		p.old.ask("checkpoint")
		p.catchUp()
		p.next.ask("checkpoint")
	}
	p.failOver()
	p.archiveByHand(duplicate)
	in := p.next.untilWithUpkeep("the backlog is archived", func(in model.Instance) bool {
		return p.has(unarchived) || warnsOfGap(in)
	})
	if warnsOfGap(in) {
		t.Errorf("got warnings %q, want no gap", in.Warnings)
	}
}

func TestFailoverReportsAnArchiveGap(t *testing.T) {
	t.Parallel()
	p := newArchivingPair(t, true)
	p.old.plantFiles("", "../blocked")
	lost := p.old.completeSegment() // before the standby's base backup
	p.next.rejoins(model.OpClone, p.old, 1)
	p.failOver()
	in := p.next.untilWithUpkeep("the gap is reported", warnsOfGap)
	p.next.Detail(t.Context(), in.Detail)
	if a := in.Detail.Archive; a == nil || !strings.Contains(a.Gap, lost) {
		t.Errorf("archive: got %+v, want a gap at %s", a, lost)
	}
	listed, err := os.ReadFile(p.next.cfg.Dir + "/ferryman-archive-gap")
	succeed(t, err)
	for _, segment := range strings.Fields(string(listed)) {
		p.archiveByHand(segment)
	}
	p.next.ExpireArchiveTimers()
	p.next.untilWithUpkeep("the gap is closed", func(in model.Instance) bool { return !warnsOfGap(in) })
}

// Without restore_command, a promoted standby cannot tell that the archive already has a segment
// that it rejects. That segment must still not block the archiver.
func TestRejectedSegmentIsSkipped(t *testing.T) {
	t.Parallel()
	p := newArchivingPair(t, false)
	p.next.rejoins(model.OpClone, p.old, 1)
	p.old.archived()
	p.old.plantFiles("", "../blocked")
	duplicate, unarchived := p.old.completeSegment(), p.old.completeSegment()
	p.failOver()
	p.archiveByHand(duplicate)
	p.next.untilWithUpkeep("archiving continues", func(in model.Instance) bool {
		p.next.ExpireArchiveTimers()
		return p.has(unarchived) && warnsOfGap(in)
	})
	_, err := os.Stat(p.next.cfg.Dir + "/ferryman-unarchived/" + duplicate)
	succeed(t, err)

	p.next.archived()
	p.next.plantFiles("", "../blocked")
	own := p.next.completeSegment()
	p.next.stopImmediately()
	succeed(t, os.WriteFile(p.archive+"/"+own, nil, 0o600), os.Remove(p.next.inData("../blocked")))
	p.next.start()
	p.next.promoteAt(4) // on a new timeline
	p.next.awaitAnswer(own, "select last_failed_wal from pg_stat_archiver")
	for range 4 {
		p.next.Due()
		p.next.ExpireArchiveTimers()
		succeed(t, p.next.Tend(t.Context()))
	}
	if _, err := os.Stat(p.next.inData("pg_wal/archive_status/" + own + ".ready")); err != nil {
		t.Errorf("the primary's own segment was skipped: %v", err)
	}
}

// Another server, which was promoted earlier, has archived a partial segment of the same name.
func TestRejectedPartialSegmentIsSkipped(t *testing.T) {
	t.Parallel()
	primary, replica, archive := archiving(t)
	primary.ask("insert into t values (1)")
	replica.followAt(1, primary)
	segment := primary.ask("select pg_walfile_name(pg_current_wal_lsn())")
	succeed(t, os.WriteFile(archive+"/"+segment+".partial", nil, 0o600))
	primary.stopImmediately()
	replica.promoteAt(2)
	replica.awaitAnswer(segment+".partial", "select last_failed_wal from pg_stat_archiver")
	next := replica.ask("select pg_walfile_name(pg_switch_wal())")
	replica.untilWithUpkeep("archiving continues", func(model.Instance) bool {
		_, err := os.Stat(archive + "/" + next)
		return err == nil
	})
}

func TestHungArchiverDoesNotBlockCommits(t *testing.T) {
	t.Parallel()
	p := newArchivingPair(t, true)
	p.next.rejoins(model.OpClone, p.old, 1)
	p.old.ask("alter system set archive_command = 'sleep 600'")
	p.old.ask("select pg_reload_conf()")
	p.old.awaitAnswer("sleep 600", "show archive_command")
	p.old.setMembers(p.next.cfg.Address)
	segment := p.old.completeSegment()
	p.catchUp()
	final := p.old.must(model.OpFence, model.Args{Epoch: 1})
	p.next.must(model.OpVerify, model.Args{History: final.History, Position: final.Position})
	p.next.promoteAt(2)
	keepsArchiving := func(why string) {
		t.Helper()
		succeed(t, p.old.Tend(t.Context()))
		if _, err := os.Stat(filepath.Join(p.old.cfg.Dir, "ferryman-archive-gap")); err == nil {
			t.Fatalf("the backlog was abandoned although %s", why)
		}
	}
	p.old.until("the grace period is over", func(in model.Instance) bool {
		return strings.Contains(in.Reason, "kill -QUIT")
	})
	keepsArchiving("no commit waits")
	p.next.must(model.OpSync, model.Args{Sync: &model.Sync{Replicas: 1, Of: []string{p.old.cfg.Address}}})
	inherited := p.next.inData("pg_wal/" + segment)
	succeed(t, os.Rename(inherited, inherited+".away"))
	p.old.untilWithUpkeep("it exits", func(in model.Instance) bool { return !strings.Contains(in.Reason, "archiving") })
	<-p.old.ended
	if _, err := os.Stat(p.old.cfg.Dir + "/ferryman-unarchived/" + segment); err != nil {
		t.Errorf("the segment that the new primary lacks was not saved: %v", err)
	}
	succeed(t, os.Rename(inherited+".away", inherited))
	p.old.start()
	p.old.followAt(2, p.next)
	if !p.next.acknowledged(patience) {
		t.Error("commits are still blocked")
	}
	p.old.untilWithUpkeep("it reports a possible gap and the saved segment", func(in model.Instance) bool {
		return warnsOfGap(in) && strings.Contains(strings.Join(in.Warnings, " "), "ferryman-unarchived")
	})
	p.next.untilWithUpkeep("it archives the backlog", func(model.Instance) bool { return p.has(segment) })
	p.old.untilWithUpkeep("the gap is closed", func(in model.Instance) bool {
		p.old.ExpireArchiveTimers()
		return !warnsOfGap(in)
	})
}
