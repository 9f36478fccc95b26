package postgres_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres"
	"ferryman/model"
)

// stopWith signals the unit's process and waits for its exit.
func (n *instance) stopWith(sig syscall.Signal) {
	n.t.Helper()
	in := n.until("its process is known", func(in model.Instance) bool { return in.PID > 0 })
	succeed(n.t, syscall.Kill(in.PID, sig))
	<-n.ended
}

// holdOpen runs sql in a session that stays connected, and returns the backend's process ID.
func (n *instance) holdOpen(sql string) int {
	n.t.Helper()
	c, err := client(n.t.Context(), n.cfg, "postgres")
	succeed(n.t, err)
	n.t.Cleanup(func() { c.Close(n.t.Context()) })
	_, err = c.Exec(n.t.Context(), sql).ReadAll()
	succeed(n.t, err)
	return int(c.PID())
}

func (n *instance) setCluster(info dbhooks.ClusterInfo) {
	n.t.Helper()
	succeed(n.t, dbhooks.WriteClusterInfo(n.cfg.Dir, info), n.ClusterInfoChanged(n.t.Context()))
}

func (n *instance) promoteAt(epoch uint64) model.Result {
	n.t.Helper()
	return n.must(model.OpPromote, model.Args{Epoch: epoch})
}

func (n *instance) followAt(epoch uint64, source *instance) {
	n.t.Helper()
	n.must(model.OpFollow, model.Args{Epoch: epoch, From: source.cfg.Address})
}

func (n *instance) program(name string, args ...string) *exec.Cmd {
	cmd := n.manualCommand(name)
	cmd.Args = append(cmd.Args[:1], args...)
	return cmd
}

// startsManually reports whether pg_ctl starts data as a primary, and stops the server again.
func (n *instance) startsManually(data string) bool {
	n.t.Helper()
	log := filepath.Join(n.t.TempDir(), "log")
	options := "-c listen_addresses= -c unix_socket_directories=" + filepath.Dir(log)
	if n.program("pg_ctl", "start", "-D", data, "-l", log, "-o", options).Run() != nil {
		fileHas(n.t, log, "Ferryman manages this server")
		return false
	}
	succeed(n.t, n.program("pg_ctl", "stop", "-D", data).Run())
	text, err := os.ReadFile(log)
	succeed(n.t, err)
	return strings.Contains(string(text), "ready to accept connections")
}

func (n *instance) backUp() string {
	n.t.Helper()
	dir := filepath.Join(n.t.TempDir(), "backup")
	cmd := n.program("pg_basebackup", "-D", dir, "-c", "fast", "-d", "postgresql://postgres@"+n.cfg.Address)
	succeed(n.t, cmd.Run())
	return dir
}

var manySubtransactions = "begin;" + strings.Repeat("savepoint s; insert into t values (0);", 100)

func TestPrimaryRestartsAsAPrimary(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil).bootstrap()
	n.ask("create table t (i int); create unlogged table u as select 1")
	history := n.promoteAt(1).History
	resumes := func(epoch uint64) {
		t.Helper()
		n.start()
		if got := n.promoteAt(epoch).History; got != history {
			t.Fatalf("timeline after a restart: got %s, want %s", got, history)
		}
	}
	if !n.startsManually(n.backUp()) {
		t.Error("a base backup of the primary does not start as a primary")
	}
	succeed(t, os.WriteFile(n.inData("standby.signal"), nil, 0o600)) // as earlier releases leave it
	n.awaitAnswer("t", "select pg_stat_file('standby.signal', true) is null")

	n.stopWith(syscall.SIGINT)
	resumes(1)
	n.must(model.OpFence, model.Args{Epoch: 1})
	<-n.ended
	resumes(2)
	n.answers("select count(*) from u", "1")

	backend := n.holdOpen(manySubtransactions)
	n.ask("checkpoint")
	writer, _ := strconv.Atoi(n.ask("select pid from pg_stat_activity where backend_type = 'walwriter'"))
	succeed(t, syscall.Kill(backend, syscall.SIGKILL), dbhooks.Ended(t.Context(), writer))
	n.promoteAt(2)

	n.holdOpen(manySubtransactions)
	n.ask("checkpoint")
	n.stopWith(syscall.SIGKILL)
	if n.startsManually(n.inData("")) {
		t.Fatal("pg_ctl starts a crashed primary writable")
	}
	resumes(2)
	n.ask("insert into t values (1)")
}

func TestFenceStopsAWaitingPrimary(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil).bootstrap()
	succeed(t, syscall.Kill(n.holdOpen("select"), syscall.SIGSTOP)) // it ignores the shutdown
	for range 2 {
		n.must(model.OpFence, model.Args{Epoch: 1})
		<-n.ended
		n.start()
		_, err := n.try(model.OpPromote, model.Args{Epoch: 1})
		failsWith(t, err, "fenced")
	}
}

func TestPrimaryThatLostWALStartsANewTimeline(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	primary.setCluster(dbhooks.ClusterInfo{Members: []string{primary.cfg.Address, replica.cfg.Address}})
	primary.stopWith(syscall.SIGQUIT)
	outdated := primary.Engine
	primary.replaceEngine()
	snapshot := filepath.Join(t.TempDir(), "snapshot")
	succeed(t, os.CopyFS(snapshot, os.DirFS(primary.inData(""))))
	primary.start()
	history := primary.promoteAt(1).History
	primary.ask("create table lost ()")
	replica.followAt(1, primary)
	rollBack := func(when string) {
		t.Helper()
		primary.stopWith(syscall.SIGQUIT)
		succeed(t, os.RemoveAll(primary.inData("")), os.CopyFS(primary.inData(""), os.DirFS(snapshot)))
		if when != "the agent saw more" {
			primary.Engine = postgres.New(primary.cfg)
		}
		if when == "the agent saw less" {
			primary.Engine = outdated
		}
		primary.start()
		if primary.promoteAt(1).History == history {
			t.Fatalf("%s: the primary kept its timeline", when)
		}
	}
	rollBack("the agent saw more")
	rollBack("the replica is ahead")
	replica.stopWith(syscall.SIGINT)
	rollBack("the replica is away")
	rollBack("the agent saw less")
	replica.start()
	_, err := replica.try(model.OpFollow, model.Args{Epoch: 1, From: primary.cfg.Address})
	failsWith(t, err, "diverged")
}

// archiving returns a primary and a replica that share a WAL archive.
func archiving(t *testing.T) (primary, replica *instance, archive string) {
	t.Helper()
	archive = t.TempDir()
	args := model.Args{Parameters: map[string]string{
		"archive_mode":    "on",
		"archive_command": "test ! -f " + archive + "/%f && cp %p " + archive + "/%f",
		"restore_command": "test -f " + archive + "/hang && sleep 600; cp '" + archive + "/%f' \"%p\"",
	}}
	primary, replica = newInstance(t, server(t), nil), newInstance(t, server(t), nil)
	primary.must(model.OpConfigure, args)
	replica.must(model.OpConfigure, args)
	primary.bootstrap().ask("create table t (i int)")
	primary.archived()
	replica.start() // its placeholder database must not read the archive
	replica.rejoins(model.OpClone, primary, 1)
	return primary, replica, archive
}

func TestForeignTimelineInTheArchive(t *testing.T) {
	t.Parallel()
	primary, replica, archive := archiving(t)
	history, err := os.ReadFile(primary.inData("pg_wal/00000002.history"))
	fork := "2\t" + primary.ask("select pg_current_wal_lsn()") + "\tno recovery target specified\n"
	succeed(t, err, os.WriteFile(filepath.Join(archive, "00000003.history"), append(history, fork...), 0o600))
	primary.ask("insert into t values (1)")
	for _, n := range []*instance{primary, replica} {
		n.stopWith(syscall.SIGQUIT)
		n.start()
	}
	primary.promoteAt(1)
	replica.followAt(1, primary)
	primary.switchOver(replica, 1)
	replica.answers("select left(pg_walfile_name(pg_current_wal_lsn()), 8)", "00000004")
	replica.ask("insert into t values (2)")
	primary.stopWith(syscall.SIGQUIT)
	primary.start()
	primary.awaitAnswer("2", "select count(*) from t")
}

func TestSwitchoverWithAHungArchive(t *testing.T) {
	t.Parallel()
	primary, replica, archive := archiving(t)
	succeed(t, os.WriteFile(filepath.Join(archive, "hang"), nil, 0o600))
	// The stream ends before its last records have been replayed.
	startup, err := strconv.Atoi(replica.ask("select pid from pg_stat_activity where backend_type = 'startup'"))
	succeed(t, err)
	succeed(t, syscall.Kill(startup, syscall.SIGSTOP))
	final := primary.must(model.OpFence, model.Args{Epoch: 1})
	succeed(t, syscall.Kill(startup, syscall.SIGCONT))
	replica.must(model.OpVerify, model.Args{History: final.History, Position: final.Position})
	replica.promoteAt(2)
	<-primary.ended
	primary.start()
	primary.followAt(2, replica)
}

func TestPointInTimeRecovery(t *testing.T) {
	t.Parallel()
	n, replica, _ := archiving(t)
	replica.stopWith(syscall.SIGINT)
	backup := n.backUp()
	n.ask("insert into t values (1)")
	n.ask("select pg_create_restore_point('before')")
	n.ask("drop table t")
	n.archived()
	n.stopWith(syscall.SIGINT)
	n.setCluster(dbhooks.ClusterInfo{Paused: true})
	if !n.startsManually(n.inData("")) {
		t.Error("pg_ctl does not start the primary during a pause")
	}
	n.setCluster(dbhooks.ClusterInfo{})
	if n.startsManually(n.inData("")) {
		t.Error("pg_ctl starts the primary after the pause")
	}

	succeed(t, os.RemoveAll(n.inData("")), os.Rename(backup, n.inData("")),
		os.WriteFile(n.inData("recovery.signal"), nil, 0o600),
		os.WriteFile(n.inData("postgresql.auto.conf"), []byte("recovery_target_name = 'before'\n"), 0o600))
	_, err := n.Command(t.Context(), "")
	failsWith(t, err, "ferryman pause")
	n.setCluster(dbhooks.ClusterInfo{Paused: true})
	n.start()
	n.until("recovery has reached its target", func(model.Instance) bool {
		return n.ask("select pg_is_wal_replay_paused()") == "t"
	})
	n.setCluster(dbhooks.ClusterInfo{})
	n.promoteAt(2)
	n.stopWith(syscall.SIGINT)
	n.start()
	n.promoteAt(2)
	n.answers("select count(*) from t", "1")
}

func TestFailedStartIsReportedOnPromotion(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil)
	parameters := map[string]string{"logging_collector": "on", "max_prepared_transactions": "1"}
	n.must(model.OpConfigure, model.Args{Parameters: parameters})
	n.bootstrap().ask("begin; prepare transaction 'a'")
	n.restartWith(map[string]string{"logging_collector": "on"})
	_, err := n.try(model.OpPromote, model.Args{Epoch: 1})
	failsWith(t, err, "PostgreSQL exited")
	<-n.ended
	n.start()
	says := func(text string) {
		t.Helper()
		n.until(text, func(in model.Instance) bool { return strings.Contains(in.Reason, text) })
	}
	says("failed to start and is waiting for the next attempt: FATAL: maximum number of prepared")
	n.restartWith(parameters)
	n.promoteAt(1)
	n.restartWith(parameters)
	says("assign its role")
}

func TestRoleChangesWithoutASession(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	primary.ask("create table t (i int)")
	primary.holdOpen(manySubtransactions)
	primary.ask("checkpoint")
	replica.followAt(1, primary)
	replica.ask("checkpoint")
	replica.stopWith(syscall.SIGINT)
	replica.launch() // it accepts no connections while that transaction is open
	replica.until("it runs", func(in model.Instance) bool { return in.Running })
	primary.ask("insert into t values (1)")
	replica.followAt(1, primary)
	primary.stopWith(syscall.SIGQUIT)
	if r := replica.must(model.OpPreflight, model.Args{Epoch: 2, Alone: true}); len(r.Blockers) > 0 {
		t.Fatalf("preflight: %q", r.Blockers)
	}
	_, err := client(t.Context(), replica.cfg, "postgres")
	failsWith(t, err, "57P03")
	replica.until("it reports its position", func(in model.Instance) bool {
		return in.Role == model.RoleReplica && in.History != "" && !in.Diverged
	})
	replica.promoteAt(2)
	replica.answers("select count(*) from t", "1")
}

func TestDelayedReplica(t *testing.T) {
	t.Parallel()
	primary, delayed := pair(t, server(t), nil)
	const show = "show recovery_min_apply_delay"
	delayed.setCluster(dbhooks.ClusterInfo{Settings: model.NodeSettings{ApplyDelay: 7200e9}})
	delayed.awaitAnswer("2h", show)
	delayed.setCluster(dbhooks.ClusterInfo{})
	delayed.awaitAnswer("0", show)

	delayed.ask("alter system set recovery_min_apply_delay = '1h'")
	delayed.ask("select pg_reload_conf()")
	delayed.awaitAnswer("1h", show)
	primary.ask("create table t (i int)")
	primary.stopWith(syscall.SIGINT)
	primary.start()
	primary.promoteAt(3) // after a gap in the epochs: a new timeline
	delayed.followAt(3, primary)
	delayed.awaitAnswer("1h", show)
	primary.ask("insert into t values (1)")
	primary.switchOver(delayed, 3)
	delayed.answers("select count(*) from t", "1")
}

func TestReceivedLSNInsideARecord(t *testing.T) {
	t.Parallel()
	primary, next := pair(t, server(t), nil)
	other := newInstance(t, server(t), nil)
	other.start()
	other.rejoins(model.OpClone, primary, 1)
	// The WAL writer flushes only the complete pages of this record.
	primary.holdOpen("begin; select pg_logical_emit_message(true, '', repeat('x', 20000000))")
	flushed := primary.ask("select pg_current_wal_flush_lsn()")
	for _, n := range []*instance{next, other} {
		n.awaitAnswer("t", "select pg_last_wal_receive_lsn() >= '"+flushed+"'")
	}
	primary.stopWith(syscall.SIGQUIT)
	var positions []uint64
	for _, n := range []*instance{next, other} {
		positions = append(positions, n.until("it has lost the primary", func(in model.Instance) bool {
			return !in.Streaming && in.History != ""
		}).Position)
	}
	if positions[1] > positions[0] {
		next, other = other, next
	}
	other.followAt(1, next) // a standby can be the source
	next.promoteAt(2)
	if r, err := other.try(model.OpFollow, model.Args{Epoch: 2, From: next.cfg.Address}); err != nil {
		failsWith(t, err, "incomplete WAL record")
		hasNote(t, r, "stopped the standby")
		<-other.ended
		other.start()
	}
	other.followAt(2, next)
}

func TestStandbyWithDamagedFiles(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	primary.ask("select pg_switch_wal(); create table t as select generate_series(1, 10000)")
	segment := primary.ask("select pg_walfile_name(pg_current_wal_lsn())")
	replica.followAt(1, primary)
	replica.stopWith(syscall.SIGQUIT)
	succeed(t, os.Truncate(replica.inData("pg_wal/"+segment), 10000))
	replica.launch()
	replica.until("it runs", func(in model.Instance) bool { return in.Running })
	from := model.Args{Epoch: 1, From: primary.cfg.Address}
	if _, err := replica.try(model.OpFollow, from); err != nil {
		failsWith(t, err, "truncated")
		replica.rejoins(model.OpClone, primary, 1)
	}
	replica.answers("select count(*) from t", "10000")

	replica.stopWith(syscall.SIGQUIT)
	succeed(t, os.RemoveAll(replica.inData("")), os.Mkdir(replica.inData(""), 0o700),
		os.WriteFile(replica.inData("ferryman-timelines.json"), []byte("{}"), 0o600))
	replica.start()
	replica.rejoins(model.OpClone, primary, 1)
}

// pg_ctl restart reuses the previous command line, which names the generated configuration.
func TestManualRestartOfAPrimaryIsRefused(t *testing.T) {
	t.Parallel()
	a, b := pair(t, server(t), nil)
	restarts := func(n *instance) bool {
		t.Helper()
		log := filepath.Join(t.TempDir(), "log")
		if n.program("pg_ctl", "restart", "-D", n.inData(""), "-l", log).Run() != nil {
			fileHas(t, log, "Ferryman manages this server")
			return false
		}
		succeed(t, n.program("pg_ctl", "stop", "-D", n.inData("")).Run())
		return true
	}
	if restarts(a) {
		t.Fatal("pg_ctl restarts a running primary")
	}
	<-a.ended
	a.start()
	a.promoteAt(1)
	a.must(model.OpFence, model.Args{Epoch: 1})
	<-a.ended
	if restarts(a) {
		t.Fatal("pg_ctl restarts a fenced primary")
	}
	b.promoteAt(2)
	if restarts(b) {
		t.Fatal("pg_ctl restarts a promoted standby")
	}
	<-b.ended
	b.setCluster(dbhooks.ClusterInfo{Paused: true})
	if !restarts(b) {
		t.Error("pg_ctl does not restart the primary during a pause")
	}
}

// The command line of a killed primary cannot start it again, even without a fence or an agent: the
// permission to start was valid for that one postmaster.
func TestCommandLineOfAKilledPrimaryIsRefused(t *testing.T) {
	t.Parallel()
	a, b := pair(t, server(t), nil)
	a.stopWith(syscall.SIGINT)
	a.start()
	a.promoteAt(1)
	b.promoteAt(2)
	for name, n := range map[string]*instance{"restarted primary": a, "promoted standby": b} {
		n.answers("select count(*) from pg_file_settings where error is not null", "0")
		in := n.until("its process is known", func(in model.Instance) bool { return in.PID > 0 })
		line, err := os.ReadFile("/proc/" + strconv.Itoa(in.PID) + "/cmdline")
		succeed(t, err)
		n.stopWith(syscall.SIGQUIT)

		args := strings.Split(strings.TrimRight(string(line), "\x00"), "\x00")
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		cmd := exec.CommandContext(ctx, args[0], args[1:]...)
		cmd.Dir, cmd.WaitDelay = n.inData(""), time.Second
		out, err := cmd.CombinedOutput()
		cancel()
		if err == nil || !strings.Contains(string(out), "Ferryman manages this server") {
			t.Errorf("%s: %q was not refused: %v\n%s", name, args, err, out)
		}
	}
}

// A fenced primary that is started by hand is reported as writable, even if it does not listen on
// the agent's address. Debian's own configuration listens on localhost only.
func TestFencedPrimaryOnAnotherAddressIsReported(t *testing.T) {
	t.Parallel()
	a, _ := pair(t, server(t), nil)
	a.must(model.OpFence, model.Args{Epoch: 1})
	<-a.ended
	succeed(t, os.Remove(a.inData("pgsql_tmp/ferryman.conf")))
	log := filepath.Join(t.TempDir(), "log")
	options := "-c listen_addresses= -c unix_socket_directories=" + filepath.Dir(log)
	succeed(t, a.program("pg_ctl", "start", "-D", a.inData(""), "-l", log, "-o", options).Run())
	t.Cleanup(func() { _ = a.program("pg_ctl", "stop", "-m", "immediate", "-D", a.inData("")).Run() })

	a.until("it is reported as writable", func(in model.Instance) bool { return in.Writable && !in.Healthy })
	a.must(model.OpFence, model.Args{Epoch: 1})
	a.until("it is down", func(in model.Instance) bool { return !in.Running && !in.Writable })
}

func TestCrashOfABackendIsReported(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil).bootstrap()
	reconnected := func(why, sql string) model.Instance {
		t.Helper()
		n.until("the agent has a session", func(in model.Instance) bool { return in.Healthy })
		n.ask(sql)
		return n.until(why, func(in model.Instance) bool { return in.Healthy })
	}
	const endSessions = "select pg_terminate_backend(pid, 60000) from pg_stat_activity where application_name = 'ferryman'"
	if in := reconnected("it has a new session", endSessions); !in.Crashed.IsZero() {
		t.Errorf("a terminated session was taken for a crash at %s", in.Crashed)
	}
	pid, err := strconv.Atoi(n.ask("select pid from pg_stat_activity where backend_type = 'walwriter'"))
	succeed(t, err)
	succeed(t, syscall.Kill(pid, syscall.SIGKILL))
	n.until("it has recovered", func(in model.Instance) bool { return in.Healthy && !in.Crashed.IsZero() })
}
