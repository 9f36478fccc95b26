package ndb

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/model"
)

func (c *realCluster) management() *mgm.Client {
	return &mgm.Client{Addrs: []string{c.nodes[49].cfg.Address}}
}

// step names a part of a test. The parts are not subtests, because each builds on the one before.
func (c *realCluster) step(name string) { c.t.Helper(); c.t.Log("---", name) }

func TestRealRestarts(t *testing.T) {
	c := newRealCluster(t, 49, 1, 2, sqlID)
	c.write(10)
	c.expectNeeds("", 49, 1, 2, sqlID)

	c.step("every account has a password and is local")
	var open int
	must(t, c.db().QueryRow("SELECT COUNT(*) FROM mysql.user "+
		"WHERE host <> 'localhost' OR authentication_string = ''").Scan(&open))
	if open != 0 {
		t.Errorf("%d accounts are remote or have no password", open)
	}

	c.step("a refused login proves that mysqld is alive, and a new password is used at once")
	cfg, password := c.nodes[sqlID].cfg, "wrong"
	cfg.ReadPassword = func() (string, error) { return password, nil }
	locked, _ := newEngine(c.product, cfg)
	defer locked.(*sqlNode).Close()
	if in, err := locked.Status(t.Context()); err != nil || !in.Running || in.Unobservable == "" || in.Healthy || !in.Writable {
		t.Errorf("with a wrong password: %+v, %v", in, err)
	}
	password = testPassword
	if in, err := locked.Status(t.Context()); err != nil || !in.Healthy {
		t.Errorf("with the right password: %+v, %v", in, err)
	}

	c.step("preflight asks the target release")
	for _, tc := range []struct {
		id                int
		name, value, want string
	}{
		{49, "data/DataMemory", "48M", ""},
		{1, "data/DataMemory", "48M", ""},
		{sqlID, "sql/max_connections", "77", ""},
		{49, "data/DataMemry", "48M", "did you mean DataMemory"},
		{49, "data/Diskless", "1", "restore"},
		{49, "data/FileSystemPath", "/srv", "FileSystemPath cannot be changed"},
		{1, "data/DataMemory", "16000G", "this host has"},
		{sqlID, "sql/max_conections", "77", "max_conections"},
	} {
		parameters := maps.Clone(c.parameters)
		parameters[tc.name] = tc.value
		version, err := ReleaseVersion(t.Context(), c.releases[1])
		must(t, err)
		args := model.Args{Home: c.releases[1], Version: version, Parameters: parameters}
		got := strings.Join(c.succeed(tc.id, model.OpPreflight, args).Blockers, "; ")
		if !strings.Contains(got, tc.want) || tc.want == "" && got != "" {
			t.Errorf("%s=%s on node %d: blockers %q, want %q", tc.name, tc.value, tc.id, got, tc.want)
		}
	}

	c.step("preflight names the accounts that an upgrade would break")
	c.checkAccountMigration()

	c.step("a management node that restarts from its cache does not count as applying a change")
	c.parameters["data/DataMemory"] = "48M"
	c.restart(49)
	c.expectNeeds(model.NeedsConfigure, 49)
	c.succeed(49, model.OpVerify, model.Args{})
	c.expectNeeds("", 49)
	c.awaitHealthy(1)
	if !c.succeed(1, model.OpConfigure, model.Args{}).RestartNeeded {
		t.Error("data node 1 needs no restart for a new DataMemory")
	}
	if _, err := c.do(1, model.OpVerify, model.Args{}); err == nil {
		t.Error("data node 1 was verified with the old DataMemory")
	}

	c.step("no data node stops without an arbitrator")
	c.kill(49)
	if in := c.status(1); !in.Running || in.Healthy || in.Unobservable == "" {
		t.Errorf("without a management node: %+v", in)
	}
	c.expectStopBlocked(1, "unknown")
	c.write(1)
	c.start(49)

	c.step("the second data node waits for the first, whose start reports its phases")
	c.awaitHealthy(1)
	c.stop(1)
	c.expectStopBlocked(2, "")
	c.launch(1)
	phases := map[string]bool{}
	c.awaitStatus(1, func(in model.Instance) bool {
		if in.Work != nil && !phases[in.Work.What] {
			phases[in.Work.What] = true
			if len(phases) == 1 && (len(c.status(2).Blockers) == 0 || len(c.status(49).Blockers) == 0) {
				t.Error("data node 2 or the management node may stop while data node 1 is starting")
			}
		}
		return in.Healthy
	})
	if len(phases) < 2 {
		t.Errorf("the start reported only %v", phases)
	}
	c.succeed(1, model.OpVerify, model.Args{})
	c.write(10)

	c.step("a long schema change succeeds while a second SQL node starts")
	const otherSQL = sqlID + 1
	c.place(model.StageActive, otherSQL)
	c.succeed(49, model.OpConfigure, model.Args{})
	c.launch(otherSQL)
	c.awaitStatus(49, func(in model.Instance) bool { return slices.Contains(in.Membership.Connected, otherSQL) })
	_, err := c.db().Exec("CREATE LOGFILE GROUP lg ADD UNDOFILE 'undo' INITIAL_SIZE 64M UNDO_BUFFER_SIZE 1M ENGINE=NDB")
	must(t, err)
	c.awaitHealthy(otherSQL)

	c.step("a schema change blocks the stop of a data node and of every SQL node")
	var ddl sync.WaitGroup
	ctx, cancel := context.WithCancel(t.Context())
	ddl.Go(func() {
		for ctx.Err() == nil {
			_, _ = c.db().Exec("CREATE TABLE ferryman_demo.t (a INT PRIMARY KEY, b INT UNIQUE) ENGINE=NDB")
			_, _ = c.db().Exec("DROP TABLE ferryman_demo.t")
		}
	})
	defer ddl.Wait()
	defer cancel()
	data := c.nodes[2].Engine.(*dataNode)
	v, err := data.Snapshot()
	must(t, err)
	c.await(func() error {
		err := data.Stopper.CheckCluster(ctx, v, c.management(), 2)
		if err == nil || !strings.Contains(err.Error(), "a schema change is running") {
			return fmt.Errorf("no schema change was detected: %v", err)
		}
		return nil
	})
	for _, id := range []int{sqlID, otherSQL} {
		c.await(func() error {
			_, drainErr := c.do(id, model.OpDrain, model.Args{})
			if !isBlocked(drainErr) || !isBlocked(c.nodes[id].Engine.(dbhooks.Stopper).Stop(ctx)) {
				return fmt.Errorf("SQL node %d may be drained or stopped during a schema change", id)
			}
			return nil
		})
	}
}

func TestRealRepairs(t *testing.T) {
	c := newRealCluster(t, 49, 1, 2, sqlID)
	c.write(10)

	c.step("a node that missed its heartbeats restarts with its files")
	worker, management := c.status(2).PID, c.nodes[49].Engine.(dbhooks.Tender)
	must(t, management.Tend(t.Context()))
	must(t, syscall.Kill(worker, syscall.SIGSTOP))
	c.awaitStatus(49, func(in model.Instance) bool {
		must(t, management.Tend(t.Context()))
		return strings.Contains(fmt.Sprint(in.Warnings), "node 2 missed heartbeats")
	})
	c.awaitStatus(1, func(in model.Instance) bool { return !slices.Contains(in.Membership.Connected, 2) })
	if in := c.status(2); !in.Running || in.Healthy {
		t.Errorf("a suspended node: %+v", in)
	}
	c.write(10)
	must(t, syscall.Kill(worker, syscall.SIGCONT))
	<-c.nodes[2].exited
	if in := c.status(2); in.Diverged || in.LastError == "" {
		t.Errorf("after missed heartbeats: %+v", in)
	}

	c.step("damaged files are preserved, but only while the group has a started node")
	files, _ := filepath.Glob(filepath.Join(c.nodes[2].cfg.Dir, "ndb_2_fs/D*/DBLQH/S*.FragLog"))
	if len(files) == 0 {
		t.Fatal("data node 2 has no redo log")
	}
	for _, file := range files {
		must(t, os.Remove(file))
	}
	c.launch(2)
	t.Log(c.awaitStatus(2, func(in model.Instance) bool { return in.Diverged }).Reason)
	<-c.nodes[2].exited
	aside := c.succeed(2, model.OpClone, model.Args{}).SetAside
	c.start(2)
	if in := c.status(2); len(in.SetAside) != 1 || in.SetAside[0].Path != aside || in.SetAside[0].Bytes == 0 {
		t.Errorf("preserved: %+v", in.SetAside)
	}
	c.kill(2)
	c.write(1)
	c.await(func() error { // a backup completes only when the rows are on disk
		return c.management().StartBackup(t.Context(), 0)
	})
	c.kill(1)
	c.awaitStatus(49, func(in model.Instance) bool { return in.Membership.Connected == nil })
	if _, err := c.do(2, model.OpClone, model.Args{}); !isBlocked(err) {
		t.Fatalf("moving the files of a group that is down: %v", err)
	}

	c.step("an SQL node without data nodes is running but not ready")
	if in := c.awaitStatus(sqlID, func(in model.Instance) bool { return !in.Healthy && !in.CommitsStalled }); !in.Running || in.Writable {
		t.Errorf("without data nodes: %+v", in)
	}

	c.step("a group recovers from one copy, and the other node's host is replaced at a new address")
	c.place(model.StageActive, 2)
	c.succeed(49, model.OpConfigure, model.Args{})
	c.succeed(2, model.OpConfigure, model.Args{Home: c.releases[0]})
	if _, err := c.nodes[2].Command(t.Context(), c.releases[0]); !isBlocked(err) {
		t.Fatalf("starting an empty node of a group that is down: %v", err)
	}
	c.kill(sqlID)
	c.launch(1)
	c.await(func() error {
		return c.nodes[1].Engine.(*dataNode).PartialStart(t.Context(), func(string, time.Time) bool { return true })
	})
	<-c.nodes[1].exited
	c.start(1)
	c.start(2)
	c.start(sqlID)
	c.write(10)
}

func TestRealReplacements(t *testing.T) {
	c := newRealCluster(t, 49, 50, 1, 2, sqlID)
	c.write(10)

	c.step("a data node moves to a new address while its peer keeps serving")
	c.kill(1)
	c.place(model.StageActive, 1)
	c.expectNeeds(model.NeedsConfigure, 49, 50)
	c.succeed(49, model.OpConfigure, model.Args{})
	c.succeed(50, model.OpConfigure, model.Args{})
	if !c.product.RonDB { // RonDB tells the running nodes
		c.expectNeeds(model.NeedsRestart, 2, sqlID)
		c.restart(sqlID) // first, because the new node waits for every SQL node to connect to it
	}
	c.write(10)
	c.start(1)
	c.expectNeeds("", 49, 50, 1, sqlID)
	c.stop(2)
	c.write(10)
	c.start(2)
	c.expectNeeds("", 2, sqlID)

	if c.product.RonDB {
		c.checkRonDBRoles()
	}

	c.step("a management node moves to a new address")
	c.kill(49)
	c.place(model.StageActive, 49)
	c.expectNeeds(model.NeedsRestart, 50)
	c.stop(50)
	c.launch(50)
	c.expectNeeds("", 50)
	c.start(49)
	c.awaitHealthy(50)
	c.expectNeeds("", 49, 50)
	c.expectNeeds(model.NeedsRestart, 1, 2, sqlID)
	c.restart(2)
	c.expectNeeds("", 2)
	c.write(10)

	c.step("a management node is removed")
	c.kill(49)
	c.remove(49)
	c.expectNeeds(model.NeedsRestart, 50)
	c.restart(50)
	c.expectNeeds("", 50, 2)
}

// checkRonDBRoles adds and removes the services that only RonDB has.
func (c *realCluster) checkRonDBRoles() {
	configure := func() {
		c.succeed(49, model.OpConfigure, model.Args{})
		c.succeed(50, model.OpConfigure, model.Args{})
		c.expectNeeds("", 49, 50, 1, 2, sqlID)
	}
	for _, id := range []int{3, 185} {
		c.step(fmt.Sprintf("%s node %d is added and removed, and no other node restarts", placement(id, "").Role, id))
		c.place(model.StageActive, id)
		configure()
		c.start(id)
		c.write(10)
		c.stop(id)
		c.remove(id)
		configure()
		c.write(10)
	}
}

func TestRealNewGroup(t *testing.T) {
	c := newRealCluster(t, 49, 1, 2, sqlID)
	c.write(200)
	_, err := c.db().Exec("CREATE TABLE ferryman_demo.`odd``name.ü` (a INT PRIMARY KEY, b BLOB) ENGINE=NDB")
	must(t, err)

	c.exec("CREATE TABLE ferryman_demo.sized (a INT PRIMARY KEY, b BLOB) MAX_ROWS=1000 ENGINE=NDB",
		"CREATE TABLE ferryman_demo.split (a INT PRIMARY KEY) ENGINE=NDB PARTITION BY KEY() PARTITIONS 2")
	c.createDiskTables()

	c.step("the running nodes learn of the new ones")
	c.place(model.StageAnnounced, 3, 4)
	c.succeed(49, model.OpConfigure, model.Args{})
	for _, id := range []int{1, 2, sqlID} {
		c.expectNeeds(model.NeedsRestart, id)
		c.restart(id)
		c.expectNeeds("", id)
	}

	c.step("the new nodes become a group, and get their share of every table")
	c.setStage(model.StageJoining, 3, 4)
	c.start(3, 4)
	for range 2 {
		c.succeed(49, model.OpAddGroup, model.Args{Group: "1"})
	}
	c.setStage(model.StageRedistributing, 3, 4)
	c.succeed(49, model.OpConfigure, model.Args{})
	c.expectNeeds("", 49, 1, 2, 3, 4, sqlID)
	_, err = c.db().Exec("ALTER TABLE " + writerTable + " ALGORITHM=INPLACE, REORGANIZE PARTITION")
	must(t, err) // as if an earlier attempt had been interrupted after this table
	var notes []string
	c.await(func() error {
		result, err := c.do(sqlID, model.OpRedistribute, model.Args{})
		if notes = append(notes, result.Notes...); isBlocked(err) && strings.Contains(err.Error(), "ADD UNDOFILE") {
			return nil
		} else if !isBlocked(err) {
			t.Fatalf("with too small an undo log: %v", err)
		}
		return err
	})
	if len(notes) != 1 || !strings.Contains(notes[0], "1 table(s)") || !strings.Contains(notes[0], "odd") {
		t.Errorf("notes: %q", notes)
	}
	c.failToReorganize()

	c.step("tables with a fixed number of partitions are named, with remedies that work")
	notes = c.succeed(sqlID, model.OpRedistribute, model.Args{}).Notes
	if len(notes) != 2 || !strings.Contains(notes[0], "`sized`; rebuild") || !strings.Contains(notes[1], "`split`; spread") {
		t.Fatalf("notes: %q", notes)
	}
	warnsOfMaxRows := func() bool {
		c.nodes[sqlID].Engine.(*sqlNode).Monitor.MaxRows.Checked = time.Time{}
		c.tendSQLNodes()
		return slices.Contains(c.status(sqlID).Warnings, notes[0])
	}
	if !warnsOfMaxRows() {
		t.Errorf("no warning: %q", c.status(sqlID).Warnings)
	}
	c.exec("ALTER TABLE ferryman_demo.sized MAX_ROWS=0, ALGORITHM=COPY",
		"ALTER TABLE ferryman_demo.split ADD PARTITION PARTITIONS 2")
	if warnsOfMaxRows() {
		t.Error("the warning outlasts the remedy")
	}
	if notes := c.succeed(sqlID, model.OpRedistribute, model.Args{}).Notes; len(notes) != 0 {
		t.Errorf("a repeated redistribution: %q", notes)
	}
	c.write(10)

	c.step("a starting node exits when a node of another group fails, and keeps its files")
	c.kill(1)
	c.launch(1)
	c.awaitStatus(1, func(in model.Instance) bool {
		phase := in.Detail.Node.StartPhase
		return phase != nil && *phase >= 2
	})
	c.kill(3)
	<-c.nodes[1].exited
	if in := c.status(1); in.Diverged || !strings.Contains(in.LastError, "another data node stopped") {
		t.Errorf("after the collision: %+v", in)
	}
	c.write(10)
}

// newHandmadeCluster starts a management node and two data nodes without the engine. defaults are
// further lines of [ndbd default].
func newHandmadeCluster(t *testing.T, defaults string) *realCluster {
	c := newEmptyCluster(t)
	maps.DeleteFunc(c.parameters, func(name, _ string) bool { return strings.HasPrefix(name, "sql/") })
	c.place(model.StageActive, 49, 1, 2)
	file, address := filepath.Join(c.dir, "config.ini"), c.nodes[49].cfg.Address
	text := "[ndbd default]\nNoOfReplicas=2\n" + defaults
	for name, value := range model.ParametersOf(c.parameters, RoleData) {
		text += name + "=" + value + "\n"
	}
	text += fmt.Sprintf("[tcp default]\nSendBufferMemory=1M\n[api]\nNodeId=60\n[api]\nNodeId=61\n"+
		"[ndb_mgmd]\nNodeId=49\nHostName=%s\nPortNumber=%d\nDataDir=%s\n",
		cluster.HostOf(address), cluster.PortOf(address), c.nodes[49].cfg.Dir)
	for _, id := range []int{1, 2} { // with dynamic ports
		cfg := c.nodes[id].cfg
		text += fmt.Sprintf("[ndbd]\nNodeId=%d\nHostName=%s\nDataDir=%s\n", id, cluster.HostOf(cfg.Address), cfg.Dir)
		if id == 2 { // which leaves no file with the node's ID in DataDir
			text += "FileSystemPath=" + t.TempDir() + "\n"
		}
		cfg.Extra[option.KeyConnect] = address
	}
	must(t, os.WriteFile(file, []byte(text), 0o600))
	c.nodes[49].cfg.Extra[option.KeyConfigFile] = file
	t.Setenv("PATH", c.releases[0]+"/bin:"+os.Getenv("PATH"))
	for id, n := range c.nodes {
		must(t, os.Remove(filepath.Join(n.cfg.Dir, dbhooks.ClusterInfoFile)))
		args := []string{"ndbd", "--no-defaults", "-c", address}
		if id == 49 {
			args = []string{"ndb_mgmd", "--no-defaults", "-f", file, "--configdir=" + c.dir}
		}
		c.run(id, dbhooks.Command{Dir: n.cfg.Dir, Exec: append(args, "--nodaemon",
			fmt.Sprint("--ndb-nodeid=", id), "--bind-address="+cluster.HostOf(n.cfg.Address))})
	}
	return c
}

func TestRealAdoption(t *testing.T) {
	c := newHandmadeCluster(t, "")

	c.step("the running nodes report their IDs and groups")
	pids := map[int]int{}
	for id := range c.nodes {
		in := c.awaitStatus(id, func(in model.Instance) bool { return in.Healthy })
		if pids[id] = in.PID; in.Membership.ID != id || len(in.Adoption.Wrong) > 0 || (in.Group == "0") != (id != 49) {
			t.Fatalf("node %d: %+v, %+v", id, in, in.Adoption)
		}
	}

	c.step("a data node's address must have its HostName")
	cfg := c.nodes[1].cfg
	cfg.Address = "localhost:11860"
	misnamed, _ := newEngine(product.NDB, cfg)
	if in, err := misnamed.Status(t.Context()); err != nil || !strings.Contains(fmt.Sprint(in.Adoption), "HostName=") {
		t.Errorf("got %+v, %v", in.Adoption, err)
	}
	if got := fmt.Sprint(c.status(49).Membership.Reserved); got != "[60 61]" {
		t.Errorf("the API slots are %s", got)
	}

	c.step("adoption neither restarts a node nor changes the configuration")
	c.change(func() { c.topology.Created, c.topology.Adopted = true, true })
	_, err := c.do(49, model.OpConfigure, model.Args{Parameters: map[string]string{"sql/max_connections": "9"}})
	expectError(t, err, "the SQL nodes were not started with")
	incomplete := maps.Clone(c.parameters)
	delete(incomplete, "data/DataMemory")
	_, err = c.do(49, model.OpConfigure, model.Args{Parameters: incomplete})
	expectError(t, err, "DataMemory=40M, which the desired state does not have")
	for _, id := range []int{49, 1, 2} {
		if c.succeed(id, model.OpConfigure, model.Args{}).RestartNeeded || c.status(id).PID != pids[id] {
			t.Errorf("node %d needs a restart", id)
		}
		c.expectNeeds("", id)
	}
	if served, err := c.management().Config(t.Context()); served.Generation != 1 {
		t.Errorf("the configuration has generation %d, %v", served.Generation, err)
	}

	c.step("the first change restarts the nodes under Ferryman, with their data")
	c.parameters["data/DataMemory"] = "48M"
	c.succeed(49, model.OpConfigure, model.Args{})
	c.restart(49)
	c.expectNeeds("", 49)
	c.awaitHealthy(1)
	if !c.succeed(1, model.OpConfigure, model.Args{}).RestartNeeded {
		t.Error("data node 1 needs no restart for a new DataMemory")
	}
	c.restart(1)
	c.succeed(1, model.OpVerify, model.Args{})
	if log, _ := os.ReadFile(filepath.Join(c.nodes[1].cfg.Dir, "output")); strings.Contains(string(log), "initial node restart") {
		t.Error("data node 1 did not find its files")
	}
}
