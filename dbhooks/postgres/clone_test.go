package postgres_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/model"
)

func succeed(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func failsWith(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("got %v, want an error with %q", err, text)
	}
}

func fileHas(t *testing.T, path, text string) {
	t.Helper()
	if raw, err := os.ReadFile(path); err != nil || !strings.Contains(string(raw), text) {
		t.Errorf("%s: got %q, %v; want %q in it", path, raw, err, text)
	}
}

// inData returns a path in the data directory.
func (n *instance) inData(name string) string {
	if data := n.cfg.Extra["pgdata"]; data != "" {
		return filepath.Join(data, name)
	}
	return filepath.Join(n.cfg.Dir, "data", name)
}

func (n *instance) answers(sql, want string) {
	n.t.Helper()
	if got := n.ask(sql); got != want {
		n.t.Errorf("%s: got %q, want %q", sql, got, want)
	}
}

// bootstrap initializes a new database and makes n its primary.
func (n *instance) bootstrap() *instance {
	n.t.Helper()
	n.start()
	n.must(model.OpInitialise, model.Args{})
	n.must(model.OpPromote, model.Args{Epoch: 1})
	return n
}

// rejoins runs a clone or a rewind, and then makes n a replica of the primary.
func (n *instance) rejoins(op model.Op, primary *instance, epoch uint64) model.Result {
	n.t.Helper()
	from := model.Args{Epoch: epoch, From: primary.cfg.Address}
	r := n.must(op, from)
	if n.ended != nil {
		<-n.ended
	}
	n.start()
	n.must(model.OpFollow, from)
	return r
}

func (n *instance) cameFrom(origin string) {
	n.t.Helper()
	fileHas(n.t, filepath.Join(n.cfg.Dir, "ferryman-clone.log"), "base backup from "+origin)
}

// leftNoCopies checks that no partial copy remains in or beside the data directory, or in dirs.
func (n *instance) leftNoCopies(dirs ...string) {
	n.t.Helper()
	for _, dir := range append(dirs, n.cfg.Dir, n.inData(""), n.inData("pg_wal")) {
		for _, depth := range []string{"/", "/*/", "/*/*/"} {
			if left, _ := filepath.Glob(dir + depth + "*.copy-*"); len(left) > 0 {
				n.t.Errorf("left behind: %v", left)
			}
		}
	}
}

// onDisks returns an instance with a data directory that cannot be renamed and a separate WAL
// directory.
func onDisks(t *testing.T, extra map[string]string) *instance {
	t.Helper()
	program, srv := server(t), t.TempDir()
	data, wal := filepath.Join(srv, "pg"), filepath.Join(srv, "wal")
	succeed(t, os.MkdirAll(data+"/lost+found", 0o700), os.MkdirAll(wal+"/lost+found", 0o700),
		os.Symlink(wal, data+"/pg_wal"), os.Chmod(srv, 0o500))
	t.Cleanup(func() { succeed(t, os.Chmod(srv, 0o700)) })
	extra["pgdata"], extra["config_file"] = data, data+"/postgresql.conf"
	return newInstance(t, program, extra)
}

// addTablespace creates a tablespace with the table "spaced", and returns its directory.
func (n *instance) addTablespace() string {
	n.t.Helper()
	dir := n.t.TempDir()
	n.ask("create tablespace ts location '" + dir + "'")
	n.ask("create table spaced tablespace ts as select generate_series(1, 1000) k")
	return dir
}

// divergeFrom promotes next, runs the statements on the old primary n, and then fences n.
func (n *instance) divergeFrom(next *instance, epoch uint64, statements ...string) {
	n.t.Helper()
	next.must(model.OpPromote, model.Args{Epoch: epoch})
	for _, sql := range statements {
		n.ask(sql)
	}
	n.must(model.OpFence, model.Args{Epoch: epoch - 1})
	<-n.ended
}

// Clones and rewinds keep the locations of WAL and tablespaces. Data preserved in those directories
// is neither copied to other nodes nor rewound.
func TestDataOnSeveralDisks(t *testing.T) {
	t.Parallel()
	a, b := onDisks(t, map[string]string{}).bootstrap(), onDisks(t, map[string]string{})
	space := a.addTablespace()
	succeed(t, os.WriteFile(a.inData("pg_ident.conf"), []byte("# of a\n"), 0o600))
	b.start()
	b.rejoins(model.OpClone, a, 1)
	fileHas(t, b.inData("pg_ident.conf"), "# of a")
	succeed(t, os.WriteFile(b.inData("pg_ident.conf"), []byte("# of b\n"), 0o600))
	_, err := a.try(model.OpClone, model.Args{Epoch: 1, From: b.cfg.Address})
	failsWith(t, err, "writable primary")

	a.divergeFrom(b, 2, "insert into spaced values (-1)")
	aside := a.rejoins(model.OpClone, b, 2).SetAside
	b.divergeFrom(a, 3, "insert into spaced values (-2)")
	b.rejoins(model.OpRewind, a, 3)
	a.divergeFrom(b, 4, "insert into spaced values (-3)")
	a.rejoins(model.OpRewind, b, 4)

	a.answers("select pg_tablespace_location(oid) from pg_tablespace where spcname = 'ts'", space)
	fileHas(t, a.inData("pg_ident.conf"), "# of a")
	fileHas(t, b.inData("pg_ident.conf"), "# of b")
	for n, want := range map[*instance]int{a: 4, b: 1} { // three directories for a clone, and one for a rewind
		n.answers("select count(*) from spaced", "1000")
		n.leftNoCopies(space)
		if got, err := os.Readlink(n.inData("pg_wal")); got != n.inData("../wal") {
			t.Errorf("pg_wal leads to %q (%v), want it as it was", got, err)
		}
		if in, err := n.Status(t.Context()); err != nil || len(in.SetAside) != want {
			t.Errorf("preserved directories: got %v, %v; want %d", in.SetAside, err, want)
		}
	}
	old := newInstance(t, a.cfg.Program, map[string]string{"pgdata": aside})
	succeed(t, os.Mkdir(old.cfg.Dir, 0o700))
	old.start()
	old.answers("select min(k) from spaced", "-1")
}

// A failed clone reports the cause, if possible before it starts, and leaves no files behind.
func TestFailedCloneExplainsAndCleansUp(t *testing.T) {
	t.Parallel()
	primary, n := newInstance(t, server(t), nil).bootstrap(), onDisks(t, map[string]string{})
	space := primary.addTablespace()
	n.start()
	refused := func(why string) {
		t.Helper()
		_, err := n.try(model.OpClone, model.Args{Epoch: 1, From: primary.cfg.Address})
		if failsWith(t, err, why); !strings.Contains(model.Brief(err.Error()), why) {
			t.Errorf("status would omit %q from %q", why, err)
		}
		n.leftNoCopies(space)
		if in, err := n.Status(t.Context()); err != nil || !in.Running || in.Initialised {
			t.Errorf("got %+v, %v; want a unit that still waits for a clone", in, err)
		}
	}
	succeed(t, os.Chmod(space, 0o500))
	refused("database.tablespace_dirs")
	succeed(t, os.Chmod(space, 0o700))

	const collate = "update pg_database set datcollate = '%s' where datname = 'template1'"
	primary.ask(fmt.Sprintf(collate, "xx_XX.UTF-8"))
	refused("locale xx_XX.UTF-8, which the database needs, is not installed")
	primary.ask(fmt.Sprintf(collate, "C.UTF-8"))

	large := primary.inData("base/1/large") // sparse; and unreadable, so that it is never copied
	succeed(t, os.WriteFile(large, nil, 0o200), os.Truncate(large, 15<<40))
	refused("free disk space")
	succeed(t, os.Truncate(large, 1))
	refused("base/1/large")
	refused("make that file readable")

	primary.must(model.OpFence, model.Args{Epoch: 1})
	refused("replication source")
}

func TestCloneOfThePrimaryHasARateLimit(t *testing.T) {
	t.Parallel()
	primary := newInstance(t, server(t), map[string]string{}).bootstrap()
	n := newInstance(t, primary.cfg.Program, map[string]string{"clone_max_rate": "8MiB"})
	cloned := make(chan error, 1)
	go func() {
		_, err := n.try(model.OpClone, model.Args{Epoch: 1, From: primary.cfg.Address})
		cloned <- err
	}()
	defer func() { succeed(t, <-cloned) }()
	primary.awaitAnswer("1", "select count(*) from pg_stat_activity where query like 'BASE_BACKUP%MAX_RATE 8192%'")
}

func TestCloneFromAStandby(t *testing.T) {
	t.Parallel()
	primary, standby := pair(t, server(t), nil)
	primary.ask("create table kv as select 1 k")
	for _, origin := range []string{
		standby.cfg.Address, primary.cfg.Address + " (" + standby.cfg.Address + " failed",
	} {
		primary.until("the standby has told how far it is", func(model.Instance) bool {
			return primary.ask(`select bool_and(replay_lsn >= redo_lsn) and count(*) = 1
				from pg_stat_replication, pg_control_checkpoint() where state = 'streaming'`) == "t"
		})
		n := newInstance(t, primary.cfg.Program, map[string]string{"clone_from": "replica"})
		n.rejoins(model.OpClone, primary, 1)
		n.cameFrom(origin)
		n.answers("select k from kv", "1")
		n.must(model.OpFence, model.Args{Epoch: 1})
		succeed(t, os.WriteFile(standby.inData("unreadable"), nil, 0o200))
	}
}

func TestCloneAvoidsAStandbyThatLostATablespace(t *testing.T) {
	t.Parallel()
	primary, standby := newInstance(t, server(t), nil), newInstance(t, server(t), nil)
	primary.start()
	primary.must(model.OpInitialise, model.Args{})
	primary.must(model.OpPromote, model.Args{Epoch: 1})
	primary.addTablespace()
	standby.rejoins(model.OpClone, primary, 1)
	primary.until("the standby has the tablespace", func(model.Instance) bool {
		return primary.ask("select bool_and(replay_lsn = pg_current_wal_lsn()) from pg_stat_replication") == "t"
	})
	record := `{"` + standby.ask("select oid from pg_tablespace where spcname = 'ts'") + `": {"recreated": true}}`
	succeed(t, os.WriteFile(standby.cfg.Dir+"/ferryman-tablespaces.json", []byte(record), 0o600))
	n := newInstance(t, primary.cfg.Program, map[string]string{"clone_from": "replica"})
	n.rejoins(model.OpClone, primary, 1)
	n.cameFrom(primary.cfg.Address + " (" + standby.cfg.Address + " failed: a tablespace")
	n.answers("select count(*) from spaced", "1000")
}

// recycles holds the statements that make a server without slots remove all its earlier WAL.
var recycles = []string{"select pg_switch_wal()", "checkpoint", "select pg_switch_wal()", "checkpoint"}

// archived waits until all WAL written so far is archived.
func (n *instance) archived() {
	n.t.Helper()
	n.ask("select pg_switch_wal()")
	n.until("it has archived its WAL", func(model.Instance) bool {
		return n.ask("select count(*) from pg_ls_archive_statusdir() where name ~ 'ready'") == "0"
	})
}

func TestCloneFromPgBackRest(t *testing.T) {
	t.Parallel()
	primary, repo := newInstance(t, server(t), nil), t.TempDir()
	if _, err := exec.LookPath("pgbackrest"); err != nil {
		t.Skip("pgbackrest is not installed; scripts/lab/test installs it and runs this")
	}
	_, port, _ := strings.Cut(primary.cfg.Address, ":")
	succeed(t, os.WriteFile(repo+"/conf", fmt.Appendf(nil, "[global]\nrepo1-path=%[1]s\n"+
		"lock-path=%[1]s\nspool-path=%[1]s/spool\nlog-level-file=off\nstart-fast=y\n"+
		"compress-type=lz4\nrepo1-bundle=y\n"+
		"[main]\npg1-socket-path=%[1]s\npg1-path=%s\npg1-port=%s\npg1-user=postgres\n",
		repo, primary.inData(""), port), 0o600))
	tool := "pgbackrest --config=" + repo + "/conf --stanza=main "
	primary.must(model.OpConfigure, model.Args{Parameters: map[string]string{
		"archive_mode": "on", "archive_command": tool + "archive-push %p", "wal_keep_size": "0",
		"unix_socket_directories": repo}})
	space := primary.bootstrap().addTablespace()
	backup := exec.Command("sh", "-c", tool+"stanza-create && "+tool+"backup")
	backup.Env = append(os.Environ(), "PGPASSWORD="+password)
	if said, err := backup.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, said)
	}
	primary.ask("insert into spaced values (0)") // only the archive has this row
	primary.archived()
	for _, sql := range recycles {
		primary.ask(sql)
	}
	primary.archived()

	restore := tool + `--pg1-path="$PGDATA" --type=immediate --target-action=promote restore`
	mapped := restore + ` $(for t in $TABLESPACES; do echo --tablespace-map=$t; done)`
	n := onDisks(t, map[string]string{"clone_command": mapped})
	n.rejoins(model.OpClone, primary, 1)
	n.cameFrom("database.clone_command")
	n.answers("select count(*) from spaced where pg_is_in_recovery()", "1001")

	// Use a restore_command from the desired state. It names the final path of the data directory.
	other := onDisks(t, map[string]string{"clone_command": mapped})
	other.must(model.OpConfigure, model.Args{Parameters: map[string]string{
		"restore_command": tool + "--pg1-path=" + other.inData("") + " archive-get %f %p"}})
	other.must(model.OpClone, model.Args{Epoch: 1, From: primary.cfg.Address})
	other.cameFrom("database.clone_command")

	succeed(t, exec.Command("find", repo+"/archive", "-name", "*.lz4", "-delete").Run())
	for command, why := range map[string]string{
		restore: "clone_command does not use $TABLESPACES", mapped: "restore_command cannot fetch",
	} {
		n := newInstance(t, primary.cfg.Program, map[string]string{"clone_command": command})
		n.rejoins(model.OpClone, primary, 1)
		n.cameFrom(primary.cfg.Address + " (database.clone_command failed: " + why)
		n.leftNoCopies(space)
		n.untilWithUpkeep("it warns of the fallback", func(in model.Instance) bool {
			return strings.Contains(strings.Join(in.Warnings, ""), why)
		})
	}
}

// A backup whose WAL is missing is abandoned, and the next clone copies the primary.
func TestCloneFromAnArchiveWithAGap(t *testing.T) {
	t.Parallel()
	primary, backup := newInstance(t, server(t), nil).bootstrap(), t.TempDir()
	primary.must(model.OpConfigure, model.Args{Parameters: map[string]string{"wal_keep_size": "0"}})
	primary.ask("alter system set update_process_title = off")
	label := primary.ask(`do $$ begin perform pg_backup_start('gap', true), pg_switch_wal(); end $$;
		copy (select where false) to program 'cp -a . ` + backup + ` || true';
		select labelfile from pg_backup_stop(false)`)
	succeed(t, os.WriteFile(backup+"/backup_label", []byte(label), 0o600))
	for _, sql := range recycles {
		primary.ask(sql)
	}
	n := newInstance(t, primary.cfg.Program,
		map[string]string{"clone_command": "cp -a " + backup + `/. "$PGDATA"`})
	from := model.Args{Epoch: 1, From: primary.cfg.Address}
	n.must(model.OpClone, from)
	n.cameFrom("database.clone_command")
	n.launch()
	n.until("it listens", func(in model.Instance) bool { return in.Running })
	_, err := n.try(model.OpFollow, from)
	failsWith(t, err, "neither in the WAL archive")
	<-n.ended
	n.start()
	n.rejoins(model.OpClone, primary, 1)
	n.cameFrom(primary.cfg.Address + " (the previous copy")
}

// Status reports the progress of clone_command. A command that hung is not used for the next
// attempt.
func TestCloneCommandHangs(t *testing.T) {
	t.Parallel()
	primary := newInstance(t, server(t), nil).bootstrap()
	n := newInstance(t, primary.cfg.Program,
		map[string]string{"clone_command": `echo some >"$PGDATA/file"; sleep 600`})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() {
		_, err := n.Do(ctx, model.OpClone, model.Args{Epoch: 1, From: primary.cfg.Address})
		ended <- err
	}()
	n.until("the copy moves", func(in model.Instance) bool {
		return in.Work != nil && in.Work.Done > 0 && in.Work.Total > in.Work.Done
	})
	cancel()
	failsWith(t, <-ended, "canceled")
	n.leftNoCopies()
	n.rejoins(model.OpClone, primary, 1)
	n.cameFrom(primary.cfg.Address + " (the previous copy")
}

// An unrelated database that was created in a member's data directory is neither served nor
// replaced.
func TestForeignDatabaseIsNeitherServedNorReplaced(t *testing.T) {
	t.Parallel()
	primary, n := pair(t, server(t), nil)
	other := newInstance(t, n.cfg.Program, nil)
	_, err := other.Command(t.Context(), "")
	succeed(t, err)
	from := model.Args{Epoch: 1, From: primary.cfg.Address}
	for _, member := range []*instance{n, primary} {
		member.must(model.OpFence, model.Args{Epoch: 1})
		<-member.ended
		succeed(t, os.RemoveAll(member.inData("")), os.Rename(other.inData(""), member.inData("")))
		const why = "neither started nor replaced"
		_, err = member.Command(t.Context(), "")
		failsWith(t, err, why)
		_, err = member.try(model.OpClone, from)
		failsWith(t, err, why)
		if in, _ := member.Status(t.Context()); in.History != "" || !strings.Contains(in.Reason, why) {
			t.Errorf("status: got %+v, want no history, and %q", in, why)
		}
		succeed(t, os.Rename(member.inData(""), other.inData("")))
		if member == n {
			n.start()
			n.rejoins(model.OpClone, primary, 1)
		}
	}
}

func TestLocaleEncodingAndChecksums(t *testing.T) {
	t.Parallel()
	program := server(t)
	for want, extra := range map[string]map[string]string{
		"C.UTF-8 UTF8 on": nil,
		"C LATIN1 off":    {"locale": "C", "encoding": "LATIN1", "data_checksums": "off"},
	} {
		newInstance(t, program, extra).bootstrap().answers(`select concat_ws(' ', datcollate, pg_encoding_to_char(encoding),
			current_setting('data_checksums')) from pg_database`, want)
	}
	n := newInstance(t, program, map[string]string{"locale": "xx_XX.UTF-8"})
	_, err := n.Command(t.Context(), "")
	failsWith(t, err, "locale xx_XX.UTF-8, which the database needs, is not installed")
}
