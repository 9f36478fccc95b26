package postgres_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"ferryman/dbhooks/postgres"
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
	for segment := range strings.FieldsSeq(string(listed)) {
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
	third := newInstance(t, server(t), nil)
	third.rejoins(model.OpClone, p.old, 1)
	p.old.ask("alter system set archive_command = 'sleep 600'")
	p.old.ask("select pg_reload_conf()")
	p.old.awaitAnswer("sleep 600", "show archive_command")
	p.old.setMembers(p.next.cfg.Address, third.cfg.Address)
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
	p.next.must(model.OpSync, model.Args{Sync: &model.Sync{Replicas: 1, Of: []string{p.old.cfg.Address, third.cfg.Address}}})
	keepsArchiving("another standby is about to connect")
	inherited := p.next.inData("pg_wal/" + segment)
	succeed(t, os.Rename(inherited, inherited+".away"))
	third.stopImmediately()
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

// Situation: a partitioned primary archives the segment in which its timeline ends. The third node
// has other bytes after the fork, and queues its copy at a checkpoint after its own promotion.
func TestManagedBackupArchivingContinuesAfterPartition(t *testing.T) {
	t.Parallel()
	for name, managed := range map[string]bool{"two repositories": true, "the user's archive_command": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, archive := newBackupCluster(t, map[string]string{"wal_keep_size": "0"}), t.TempDir()
			if !managed {
				c.parameters["archive_command"] = "test ! -f " + archive + "/%f && cp %p " + archive + "/%f"
			}
			c.bootstrap(newInstance(t, server(t), nil))
			old, next, third := c.primary, c.addReplica(), c.addReplica()
			var second *backupCluster
			if managed {
				c.prepare()
				second = c.addSecond(old, next, third)
				second.prepareAsSecond(old)
				c.backUp(old, true)
			}
			c.insert(1)
			for _, n := range []*instance{next, third} {
				n.awaitAnswer("1", allRows)
				n.tendTwice()
			}
			third.stopWith(syscall.SIGINT)
			next.promoteAt(2)
			c.insert(99)
			last := c.switchSegment()
			old.archived()
			old.stopImmediately()

			c.primary, c.epoch = next, 2
			// A standby that learns of the new timeline before it connects does not stream the end
			// of the old one, and so does not mark that segment as archived.
			history := "pg_wal/" + next.ask(currentTimeline) + ".history"
			third.plantFiles(next.ask("select pg_read_file('"+history+"')")+"\n", history)
			third.start()
			third.followAt(2, next)
			if os.Remove(third.inData("pg_wal/archive_status/"+last+".done")) == nil {
				t.Log("the standby had to stream the end of the old timeline")
			}
			c.insert(2)
			c.failOver(third)
			for _, slot := range []*instance{old, next} {
				third.ask("select pg_drop_replication_slot(slot_name) from pg_replication_slots " +
					"where slot_name = '" + postgres.Slot(slot.cfg.Address) + "'")
			}
			const queued = "select count(*) from pg_ls_archive_statusdir() where name ~ 'ready$'"
			third.tendTwice()
			third.awaitAnswer("0", queued)
			third.tendTwice() // which finds the inherited backlog archived
			c.writeSegments(3, 2)
			third.ask("checkpoint")
			if status, _ := filepath.Glob(third.inData("pg_wal/archive_status/" + last + ".*")); len(status) == 0 {
				t.Fatalf("the checkpoint has not queued %s", last)
			}
			c.writeSegments(5, 1)
			third.awaitAnswer("0", queued)
			third.tendTwice()
			if in := third.until("it reports", observable); strings.Contains(strings.Join(in.Warnings, " "), "WAL archive") {
				t.Errorf("got warnings %q", in.Warnings)
			}
			if managed {
				c.prepare()
				second.prepareAsSecond(third)
				c.segmentFile(last)
				second.segmentFile(last)
				c.restores(model.RestoreTarget{}, "1 2 3 4 5")
			}
		})
	}
}

func warnsOfRejectedWAL(in model.Instance) bool {
	return strings.Contains(strings.Join(in.Warnings, "\n"), "has other contents")
}

func TestSegmentThatDiffersFromTheArchiveIsSaved(t *testing.T) {
	t.Parallel()
	p := newArchivingPair(t, true)
	p.next.rejoins(model.OpClone, p.old, 1)
	p.old.archived()
	p.old.plantFiles("", "../blocked")
	differing, unarchived := p.old.completeSegment(), p.old.completeSegment()
	p.failOver()
	succeed(t, os.WriteFile(p.archive+"/"+differing, make([]byte, 16<<20), 0o600))
	p.next.untilWithUpkeep("archiving continues", func(model.Instance) bool { return p.has(unarchived) })
	_, err := os.Stat(p.next.cfg.Dir + "/ferryman-rejected/" + differing)
	succeed(t, err)
	p.next.untilWithUpkeep("it reports the saved segment", warnsOfRejectedWAL)
}
