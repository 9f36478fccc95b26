package postgres_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"ferryman/model"
)

// canMount reports whether the test has a mount namespace of its own. If not, it reruns the test in
// a new namespace, and the caller must return.
func canMount(t *testing.T) bool {
	const marker = "FERRYMAN_TEST_CAN_MOUNT"
	if os.Getenv(marker) != "" {
		return true
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), marker+"=1")
	const id = 1000 // not the user "nobody", which appears to own the files of all unmapped users
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS, AmbientCaps: []uintptr{unix.CAP_SYS_ADMIN},
		UidMappings: []syscall.SysProcIDMap{{ContainerID: id, HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: id, HostID: os.Getgid(), Size: 1}},
	}
	if output, err := cmd.CombinedOutput(); cmd.Process == nil {
		t.Skipf("needs user namespaces: %v", err)
	} else if err != nil {
		t.Fatalf("%v:\n%s", err, output)
	} else if strings.Contains(string(output), "--- SKIP") { // which must not pass for a success
		t.Skipf("%s", output)
	}
	return false
}

// A base backup makes a primary switch to a new WAL segment, and so crashes one that is full.
func TestFullPrimaryIsClonedThroughAStandby(t *testing.T) {
	t.Parallel()
	program := server(t)
	if !canMount(t) {
		return
	}
	primary, standby := newInstance(t, program, nil), newInstance(t, program, nil)
	disk := filepath.Dir(primary.cfg.Dir)
	succeed(t, syscall.Mount("tmpfs", disk, "tmpfs", 0, "size=160m"))
	t.Cleanup(func() { _ = syscall.Unmount(disk, syscall.MNT_DETACH) })
	standby.rejoins(model.OpClone, primary.bootstrap(), 1)
	var space syscall.Statfs_t
	succeed(t, syscall.Statfs(disk, &space))
	succeed(t, os.WriteFile(filepath.Join(disk, "ballast"), make([]byte, int64(space.Bavail)*space.Bsize-10<<20), 0o600))
	primary.awaitAnswer("t", `select (pg_stat_file('`+primary.cfg.Dir+`/ferryman-short-of-wal-space', true)).size is not null and
		bool_and(replay_lsn >= redo_lsn) is true from pg_stat_replication, pg_control_checkpoint()`)

	n := newInstance(t, program, nil)
	n.rejoins(model.OpClone, primary, 1)
	n.cameFrom(standby.cfg.Address)
}

// A rewind that runs out of space would leave unusable data.
func TestRewindNeedsSpaceForTheSourcesWAL(t *testing.T) {
	t.Parallel()
	program := server(t)
	if !canMount(t) {
		return
	}
	old, next := newInstance(t, program, nil), newInstance(t, program, nil)
	disk := filepath.Dir(old.cfg.Dir)
	succeed(t, syscall.Mount("tmpfs", disk, "tmpfs", 0, "size=320m"))
	t.Cleanup(func() { _ = syscall.Unmount(disk, syscall.MNT_DETACH) })
	next.rejoins(model.OpClone, old.bootstrap(), 1)
	old.divergeFrom(next, 2, "create table lost (n int)")
	next.ask("select pg_create_physical_replication_slot('retains', true)")
	for range 4 {
		next.ask("select pg_logical_emit_message(true, '', ''); select pg_switch_wal()")
	}

	ballast := filepath.Join(disk, "ballast")
	for _, tt := range []struct {
		free    int64
		want    string
		blocked bool // a clone would fail too
	}{
		{10 << 20, "the disk is full", true},
		{60 << 20, "pg_rewind would copy", false},
	} {
		var space syscall.Statfs_t
		succeed(t, syscall.Statfs(disk, &space))
		succeed(t, os.WriteFile(ballast, make([]byte, int64(space.Bavail)*space.Bsize-tt.free), 0o600))
		r, err := old.try(model.OpRewind, model.Args{Epoch: 2, From: next.cfg.Address})
		if failsWith(t, err, tt.want); r.SetAside != "" || len(r.Blockers) > 0 != tt.blocked {
			t.Errorf("with %d bytes free: got %+v; want nothing preserved, and blocked = %t", tt.free, r, tt.blocked)
		}
		succeed(t, os.Remove(ballast))
	}
	old.rejoins(model.OpRewind, next, 2)
}

func TestFullDataDisk(t *testing.T) {
	t.Parallel()
	program := server(t)
	if !canMount(t) {
		return
	}
	primary, replica := newInstance(t, program, nil), newInstance(t, program, nil)
	disk := filepath.Dir(primary.cfg.Dir)
	succeed(t, syscall.Mount("tmpfs", disk, "tmpfs", 0, "size=160m"))
	t.Cleanup(func() { _ = syscall.Unmount(disk, syscall.MNT_DETACH) })
	replica.rejoins(model.OpClone, primary.bootstrap(), 1)
	primary.ask("create table kv as select 1")
	replica.awaitAnswer("1", "select count(*) from pg_class where relname = 'kv'")
	ask := primary.openSession("postgres")
	ballast, err := os.Create(filepath.Join(disk, "ballast"))
	succeed(t, err)
	defer ballast.Close()
	fill := func() {
		for block, err := make([]byte, 1<<20), error(nil); err == nil; {
			_, err = ballast.Write(block)
		}
	}

	fill()
	hasNote(t, primary.must(model.OpCheckpoint, model.Args{}), "skipped the checkpoint")
	ask("select 1") // a crash would have ended the session

	// PostgreSQL's own next checkpoint crashes it. Depending on the few blocks that recovery
	// frees, it then exits, keeps crashing, or refuses all logins.
	in := primary.until("it reports the crash", func(in model.Instance) bool {
		fill()
		if c, err := client(t.Context(), primary.cfg, "postgres"); err == nil {
			_, _ = c.Exec(t.Context(), "checkpoint").ReadAll()
			c.Close(t.Context())
		}
		return !in.Running || strings.Contains(in.Reason, "cannot finish crash recovery") ||
			in.Unobservable != "" && !in.MayAccept
	})
	if in.Healthy || in.MayAccept || in.Work != nil || !strings.Contains(in.Reason, "the disk is full") {
		t.Errorf("got %+v, want a server that makes no progress because its disk is full", in)
	}
	primary.must(model.OpFence, model.Args{Epoch: 1})
	<-primary.ended
	replica.promoteAt(2)
	replica.answers("select count(*) from kv", "1")
}
