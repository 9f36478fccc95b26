package ndb

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/backup"
	"ferryman/dbhooks/ndb/internal/binaries"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/model"
)

const shopDigest = "SELECT CONCAT_WS(' ', COUNT(*), SUM(CRC32(CONCAT(mail, note))), " +
	"(SELECT SUM(n) FROM `odd, -d.b`.`--it's`)) FROM shop.a JOIN shop.b ON b.a = a.id"

// shop has the kinds of object that a restore must recreate, and names that need quoting.
var shop = []string{
	"CREATE DATABASE shop",
	"CREATE DATABASE `odd, -d.b`",
	"CREATE TABLE `odd, -d.b`.`--it's` (n INT) ENGINE=NDB",
	"CREATE TABLE shop.a (id INT AUTO_INCREMENT PRIMARY KEY, b INT, mail CHAR(250) UNIQUE, note TEXT) ENGINE=NDB",
	"CREATE TABLE shop.b (id INT PRIMARY KEY, a INT, FOREIGN KEY (a) REFERENCES a (id)) ENGINE=NDB",
	"ALTER TABLE shop.a ADD FOREIGN KEY (b) REFERENCES b (id)",
	"INSERT INTO shop.a (mail, note) WITH RECURSIVE s (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 200) " +
		"SELECT n, REPEAT('x', 30 * n) FROM s",
	"INSERT INTO shop.b SELECT id, id FROM shop.a",
	"INSERT INTO `odd, -d.b`.`--it's` VALUES (7), (7)",
}

func (c *realCluster) exec(statements ...string) {
	c.t.Helper()
	for _, statement := range statements {
		if _, err := c.db().Exec(statement); err != nil {
			c.t.Fatalf("%s: %v", statement, err)
		}
	}
}

// backUp takes a backup on data node 1, and returns a job with its files.
func (c *realCluster) backUp() dbhooks.BackupJob {
	c.t.Helper()
	var servers sync.WaitGroup
	defer servers.Wait()
	job := dbhooks.BackupJob{Dir: c.t.TempDir(), Home: c.releases[0], Parameters: c.parameters}
	job.Dial = func(ctx context.Context, address string) (io.ReadWriteCloser, error) {
		near, far := net.Pipe()
		for _, n := range c.nodes {
			if n.cfg.Address == address {
				servers.Go(func() {
					defer far.Close()
					if err := n.Engine.(*dataNode).ServeBackup(ctx, job, far); err != nil {
						c.t.Error(err)
					}
				})
			}
		}
		return near, nil
	}
	_, err := c.nodes[1].Engine.(*dataNode).CreateSnapshot(c.t.Context(), job, func(name string, _ int64, r io.Reader) error {
		path := filepath.Join(job.Dir, name)
		content, err := io.ReadAll(r)
		return errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, content, 0o600))
	})
	must(c.t, err)
	return job
}

// damaged returns a job with a copy of a backup in which the rows of data node 2 are truncated.
func damaged(t *testing.T, job dbhooks.BackupJob) dbhooks.BackupJob {
	dir := t.TempDir()
	must(t, os.CopyFS(dir, os.DirFS(job.Dir)))
	files, _ := filepath.Glob(dir + "/node-2/*/*.Data")
	ofThreads, _ := filepath.Glob(dir + "/node-2/*/*/*.Data")
	for _, file := range append(files, ofThreads...) {
		info, err := os.Stat(file)
		must(t, err)
		must(t, os.Truncate(file, info.Size()/2))
	}
	job.Dir = dir
	return job
}

// interrupt starts a restore, and cancels it when its progress mentions task.
func (c *realCluster) interrupt(job dbhooks.BackupJob, task string) {
	c.t.Helper()
	ctx, cancel := context.WithCancel(c.t.Context())
	defer cancel()
	job.Progress = func(w model.Work) {
		if strings.Contains(w.What, task) {
			cancel()
		}
	}
	if _, err := c.nodes[1].Engine.(*dataNode).InstallSnapshot(ctx, job); !errors.Is(err, context.Canceled) {
		c.t.Fatalf("got %v, want a restore that was cancelled while %s", err, task)
	}
	if in := c.status(sqlID); in.Writable || c.status(1).Detail.Node.State != string(mgm.SingleUser) {
		c.t.Fatalf("clients can use the partly loaded tables: %+v", in)
	}
}

func TestRealRestore(t *testing.T) {
	c := newRealCluster(t, 49, 1, 2, sqlID)
	ctx, d := t.Context(), c.nodes[1].Engine.(*dataNode)
	if _, err := d.Programs.Tool(c.releases[0], "ndb_restore"); err != nil {
		t.Skip(err)
	}
	c.exec(shop...)
	c.exec("CREATE USER local") // so that the cluster and the backup have the table of SQL objects
	c.publish(sqlID)
	c.exec("SET GLOBAL ndb_metadata_check_interval = 3600") // so that only the engine finds restored tables
	var before, after string
	must(t, c.db().QueryRow(shopDigest).Scan(&before))
	job := c.backUp()
	expectRefusal := func(err error, want string) {
		t.Helper()
		if !errors.Is(err, model.ErrInvalid) || !strings.Contains(err.Error(), want) {
			t.Fatalf("got %v, want a refusal with %q", err, want)
		}
		t.Log(err)
		c.awaitHealthy(1)
		c.awaitHealthy(sqlID)
	}
	install := func(job dbhooks.BackupJob) error {
		_, err := d.InstallSnapshot(ctx, job)
		return err
	}
	dropAll := func() {
		c.exec("DROP DATABASE shop", "DROP DATABASE `odd, -d.b`")
	}

	c.step("a verification loads the backup into a scratch cluster, and finds damage")
	bad := damaged(t, job)
	must(t, d.CheckSnapshot(ctx, job))
	if err := d.CheckSnapshot(ctx, bad); !errors.Is(err, dbhooks.ErrDamagedBackup) {
		t.Errorf("verifying a truncated backup: %v", err)
	}

	c.step("a restore does not touch a cluster that has tables")
	job.Restore = 1
	expectRefusal(d.BeforeDownload(ctx, job), "shop.a")
	expectRefusal(install(job), "shop.a")
	dropAll()

	c.step("a load that fails is undone")
	bad = damaged(t, job)
	expectRefusal(install(bad), "was undone")

	c.step("tables are kept if clients may have used them")
	job.Restore++
	c.interrupt(job, "loading part 2")
	must(t, c.management().ExitSingleUser(ctx))
	c.awaitHealthy(1)
	expectRefusal(install(job), "single user mode ended")
	dropAll()

	c.step("an interrupted load keeps clients out, and is repeated")
	job.Restore++
	c.interrupt(job, "loading part 2")
	must(t, install(job))
	must(t, install(job))
	c.awaitHealthy(sqlID)
	must(t, c.db().QueryRow(shopDigest).Scan(&after))
	if after != before {
		t.Errorf("got %s after the restore, want %s", after, before)
	}
	c.exec("INSERT INTO shop.a (mail) VALUES ('new')")
	for _, violation := range []string{"INSERT INTO shop.a (mail) VALUES ('1')", "INSERT INTO shop.b VALUES (900, 900)"} {
		if _, err := c.db().Exec(violation); err == nil {
			t.Errorf("%s succeeded", violation)
		}
	}

	c.step("the tables can be dropped after the foreign keys were created")
	c.dropTables(job)

	c.step("an existing tablespace is reused, and a verification creates none")
	c.exec("DROP DATABASE shop", "CREATE DATABASE shop",
		"CREATE LOGFILE GROUP lg ADD UNDOFILE 'undo' INITIAL_SIZE=4M UNDO_BUFFER_SIZE=1M ENGINE=NDB",
		"CREATE TABLESPACE ts ADD DATAFILE 'data' USE LOGFILE GROUP lg INITIAL_SIZE=8M ENGINE=NDB",
		"CREATE TABLE shop.d (id INT PRIMARY KEY, n INT) TABLESPACE ts STORAGE DISK ENGINE=NDB",
		"INSERT INTO shop.d VALUES (1, 5)")
	disk := c.backUp()
	if err := d.CheckSnapshot(ctx, disk); !strings.Contains(fmt.Sprint(err), "Disk Data") {
		t.Errorf("verifying a backup with a tablespace: %v", err)
	}
	c.exec("DROP TABLE shop.d")
	disk.Restore = job.Restore + 1
	c.interrupt(disk, "loading part 1")
	must(t, install(disk))
	c.awaitHealthy(sqlID)
	if err := c.db().QueryRow("SELECT n FROM shop.d").Scan(&after); err != nil || after != "5" {
		t.Errorf("got %q, %v from the restored disk table", after, err)
	}

	c.step("the manual's commands restore one table beside a log file group, without its trigger")
	const trigger = "CREATE TRIGGER shop.audit AFTER INSERT ON shop.orders FOR EACH ROW INSERT INTO shop.d VALUES (NEW.id, 1)"
	c.exec("CREATE TABLE shop.orders (id INT PRIMARY KEY, n INT UNIQUE, note CHAR(9)) TABLESPACE ts STORAGE DISK ENGINE=NDB",
		trigger, "INSERT INTO shop.orders VALUES (2, 2, 'a'), (3, 3, 'b'), (4, 4, 'c')")
	orders := c.backUp()
	c.exec("DROP TABLE shop.orders")
	c.restoreOneTable(orders)
	c.exec(trigger, "INSERT INTO shop.orders VALUES (5, 5, 'd')")
	must(t, c.db().QueryRow("SELECT GROUP_CONCAT(note ORDER BY id) FROM shop.orders JOIN shop.d USING (id)").Scan(&after))
	if _, err := c.db().Exec("INSERT INTO shop.orders VALUES (6, 2, 'e')"); err == nil || after != "a,b,c,d" {
		t.Errorf("got the audited orders %q, and %v for a duplicate key", after, err)
	}
}

// dropTables drops the tables of a backup without an SQL node.
func (c *realCluster) dropTables(job dbhooks.BackupJob) {
	c.t.Helper()
	l, err := c.nodes[1].Engine.(*dataNode).Restorer.NewLoad(c.t.Context(), job)
	must(c.t, err)
	files, err := backup.ReadBackup(job.Dir)
	must(c.t, err)
	objects, err := l.Dictionary(c.t.Context())
	must(c.t, err)
	must(c.t, l.Drop(c.t.Context(), files, objects))
}

// restoreOneTable runs the manual's commands on a downloaded backup.
func (c *realCluster) restoreOneTable(job dbhooks.BackupJob) {
	c.t.Helper()
	page, err := os.ReadFile("../../docs/ndb/backups.md")
	must(c.t, err)
	_, script, found := strings.Cut(string(page), "cd /var/tmp/copy\n")
	script, _, _ = strings.Cut(script, "```")
	here := strings.NewReplacer("n1:1186", c.nodes[49].cfg.Address, "/var/lib/ndb/data", c.nodes[1].cfg.Dir)
	cmd := exec.CommandContext(c.t.Context(), "sh", "-ec", here.Replace(script))
	cmd.Dir, cmd.Env = job.Dir, []string{"PATH=" + job.Home + "/bin:/usr/bin:/bin"}
	if out, err := cmd.CombinedOutput(); err != nil || !found {
		c.t.Fatalf("running %q: %v: %s", script, err, binaries.LastLines(string(out), 8))
	}
}

// rondbPrograms make NDB's programs behave as RonDB's source says. Each script runs before the real
// program.
var rondbPrograms = map[string]string{
	"ndb_mgmd": `grep -qi '^AutomaticMemoryConfig=false' config.ini || { echo it would take all memory; exit 1; }
		grep -qiE '^SchemaMemory=[0-9]{9,}$' config.ini || { echo error 2341; exit 1; }
		sed -i '/^AutomaticMemoryConfig=/Id; /^SchemaMemory=/Id' config.ini`,
	"ndb_restore": `[[ $* != *--restore-data* || $* = *allow-unique-indexes* ]] || { echo unique indexes; exit 1; }`,
	"ndbmtd":      "", "ndb_show_tables": "", "ndb_drop_table": "",
}

// imitateRonDB gives the running data nodes RonDB's engine, and returns a release for its backups.
func (c *realCluster) imitateRonDB() (home string) {
	if c.product.RonDB {
		return c.releases[0]
	}
	for _, p := range c.topology.OfRole(RoleData) {
		c.nodes[p.ID].Engine.(*dataNode).Product = product.RonDB
	}
	home = c.t.TempDir()
	must(c.t, os.Mkdir(home+"/bin", 0o700))
	for name, script := range rondbPrograms {
		text := fmt.Sprintf("#!/bin/bash\n%s\nexec -a rondb-%s '%s/bin/%[2]s' \"$@\"\n", script, name, c.releases[0])
		must(c.t, os.WriteFile(home+"/bin/"+name, []byte(text), 0o700))
	}
	return home
}

// TestRealRestoreOfRonDB uses the backup format of RonDB's Helm chart: compressed files, in a
// folder for each thread.
func TestRealRestoreOfRonDB(t *testing.T) {
	c := newEmptyCluster(t)
	maps.Copy(c.parameters, params{"data/CompressedBackup": "1", "data/MaxNoOfExecutionThreads": "4", "data/AutomaticThreadConfig": "false"})
	c.place(model.StageActive, 49, 1, 2, sqlID)
	for id := 1; id <= 2; id++ {
		c.nodes[id].Engine.(*dataNode).Cfg.Program = "ndbmtd"
	}
	for _, role := range []string{RoleManagement, RoleData, RoleSQL} {
		c.startAll(role)
	}
	c.change(func() { c.topology.Created = true })
	c.exec(shop...)
	var before, after string
	must(t, c.db().QueryRow(shopDigest).Scan(&before))
	ctx, d, home := t.Context(), c.nodes[1].Engine.(*dataNode), c.imitateRonDB()
	backUp := func(nodes int) dbhooks.BackupJob {
		t.Helper()
		job := c.backUp()
		job.Home, job.Parameters = home, nil // RonDB's defaults
		if found, _ := filepath.Glob(job.Dir + "/node-*/*/*-PART-2-OF-*"); len(found) != nodes {
			t.Fatalf("got the folders %q, want several threads on %d nodes", found, nodes)
		}
		return job
	}

	c.step("a verification loads the backup into a single replica, and finds damage")
	job := backUp(2)
	bad := damaged(t, job)
	must(t, d.CheckSnapshot(ctx, job))
	if err := d.CheckSnapshot(ctx, bad); !errors.Is(err, dbhooks.ErrDamagedBackup) {
		t.Errorf("verifying a truncated backup: %v", err)
	}

	c.step("a backup of one replica, as after a deactivation, is restored into two")
	c.nodes[2].Engine.(*dataNode).Product = c.product
	c.stop(2)
	job = backUp(1)
	c.start(2)
	c.exec("DROP DATABASE shop", "DROP DATABASE `odd, -d.b`")
	job.Restore = 1
	job.Progress = func(model.Work) { _, _ = c.nodes[sqlID].Status(ctx) } // so that it sees single user mode
	_, err := d.InstallSnapshot(ctx, job)
	must(t, err)
	c.awaitHealthy(sqlID)
	must(t, c.db().QueryRow(shopDigest).Scan(&after))
	if _, err := c.db().Exec("INSERT INTO shop.a (mail) VALUES ('1')"); err == nil || after != before {
		t.Errorf("got %s after the restore, want %s; and %v for a duplicate key", after, before, err)
	}
}
