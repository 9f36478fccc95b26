package ndb

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/binaries"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/model"
)

// These tests run RonDB's own management and data nodes, from the unpacked release that
// RONDB_HOME names. They do not need its mysqld.

// newRonDB returns a cluster with automatic memory, RonDB's default schema limits and TLS.
func newRonDB(t *testing.T) *realCluster {
	home := os.Getenv("RONDB_HOME")
	if home == "" || os.Getenv("FERRYMAN_NDB_RELEASES") == "" {
		t.Skip("needs a release of RonDB in RONDB_HOME; run it with scripts/lab/test")
	}
	c := newClusterOf(t, home)
	c.parameters = dataParameters(params{
		"TotalMemoryConfig": "2G", "DataMemory": "48M", "DiskPageBufferMemory": "8M", "SharedGlobalMemory": "32M",
		"TransactionMemory": "32M", "TotalSendBufferMemory": "32M", "LongMessageBuffer": "16M", "RedoBuffer": "8M",
		"UndoBuffer": "4M", "BackupLogBufferSize": "2M", "NoOfFragmentLogFiles": "4", "FragmentLogFileSize": "16M",
		"NumCPUs": "2", "SpinMethod": "StaticSpinning", "TimeBetweenWatchDogCheck": "60000",
		"TimeBetweenWatchDogCheckInitial": "120000", "HeartbeatIntervalDbApi": "10000",
	})
	ca := c.newCA()
	c.topology.TLS, c.tls = true, &dbhooks.ManagedTLS{Signer: ca, Trusted: []string{ca}}
	return c
}

// placeWithKey is like place, and gives the new hosts the key of the CA.
func (c *realCluster) placeWithKey(ids ...int) {
	c.place(model.StageActive, ids...)
	c.shareKey(c.tls.Signer)
}

func (c *realCluster) bootstrapRonDB() {
	c.placeWithKey(49, 50, 1, 2)
	c.startAll(RoleManagement)
	c.startAll(RoleData)
	c.change(func() { c.topology.Created = true })
}

// clientWithTLS returns the client of data node 1's agent.
func (c *realCluster) clientWithTLS() *mgm.Client {
	client, err := c.nodes[1].Engine.(*dataNode).Cluster.PatientClient(c.nodes[49].cfg.Address)
	must(c.t, err)
	return client
}

// tool runs one of the release's programs on the host of data node 1.
func (c *realCluster) tool(name string, args ...string) string {
	c.t.Helper()
	connect := []string{c.nodes[1].Engine.(*dataNode).DefaultsFlag(), "--ndb-connectstring=" + c.nodes[49].cfg.Address}
	out, err := binaries.Run(c.t.Context(), filepath.Join(c.releases[0], "bin", name), append(connect, args...)...)
	must(c.t, err)
	return out
}

// rowsIn returns the sorted rows of shop.b in a backup.
func (c *realCluster) rowsIn(job dbhooks.BackupJob) (rows []string) {
	parts, _ := filepath.Glob(job.Dir + "/node-*/BACKUP-*")
	for _, part := range parts {
		var node, id int
		_, err := fmt.Sscanf(strings.TrimPrefix(part, job.Dir), "/node-%d/BACKUP-%d", &node, &id)
		must(c.t, err)
		out := c.tool("ndb_restore", "--print-data", "--include-tables=shop.b", "--fields-terminated-by=|",
			fmt.Sprint("--nodeid=", node), fmt.Sprint("--backupid=", id), "--backup-path="+part)
		rows = append(rows, slices.DeleteFunc(strings.Split(out, "\n"), func(line string) bool { return !strings.Contains(line, "|") })...)
	}
	return slices.Sorted(slices.Values(rows))
}

func TestGivenRonDB(t *testing.T) {
	c := newRonDB(t)
	ctx, fromNDB := t.Context(), dbhooks.BackupJob{Dir: t.TempDir(), Home: c.releases[0], Restore: 1}
	if !t.Run("tables from NDB", func(t *testing.T) {
		ndb := newRealCluster(t, 49, 1, 2, sqlID)
		ndb.exec(shop...)
		must(t, os.CopyFS(fromNDB.Dir, os.DirFS(ndb.backUp().Dir)))
	}) {
		return
	}
	c.bootstrapRonDB()
	d := c.nodes[1].Engine.(*dataNode)
	_, err := d.InstallSnapshot(ctx, fromNDB)
	must(t, err)
	want := c.rowsIn(fromNDB)
	if len(want) != 200 {
		t.Fatalf("got %d rows from NDB", len(want))
	}

	c.step("only a client with a certificate is admitted")
	if _, err := (&mgm.Client{Addrs: []string{c.nodes[49].cfg.Address}}).Status(ctx); !errors.Is(err, mgm.ErrTLSRequired) {
		t.Errorf("got %v", err)
	}
	checkEncrypted := func() {
		for _, r := range c.table(1, "transporters") {
			if r.Number("connection_status") == 0 && r.Number("encrypted") != 1 {
				t.Errorf("not encrypted: %v", r)
			}
		}
	}
	checkEncrypted()

	c.step("a verification loads the backup, and finds damage")
	c.awaitHealthy(1)
	c.tool("ndb_mgm", "-e", "DATABASE QUOTA SET shop --in-memory-size = 20 --rate-per-sec = 1000 --max-transaction-size = 7")
	c.tool("ndb_mgm", "-e", "DATABASE QUOTA SET kept --max-parallel-transactions = 3")
	c.tool("ndb_mgm", "-e", "USER SET app --rate-per-sec = 500")
	job := c.backUp()
	bad := damaged(t, job)
	must(t, d.CheckSnapshot(ctx, job))
	if err := d.CheckSnapshot(ctx, bad); !errors.Is(err, dbhooks.ErrDamagedBackup) {
		t.Errorf("verifying a truncated backup: %v", err)
	}

	c.step("a restore brings back the rows and the missing quotas")
	c.tool("ndb_mgm", "-e", "DATABASE QUOTA ALTER kept --max-parallel-transactions = 4")
	listQuotas := func() map[string]map[string]string {
		all, err := c.clientWithTLS().Quotas(ctx)
		must(t, err)
		limits := map[string]map[string]string{}
		for _, q := range all {
			limits[q.String()] = q.Limits
		}
		return limits
	}
	quotas := listQuotas()
	c.tool("ndb_mgm", "-e", "DATABASE QUOTA DROP shop")
	c.tool("ndb_mgm", "-e", "USER DROP app")
	c.dropTables(job)
	job.Restore = 2
	_, err = d.InstallSnapshot(ctx, job)
	must(t, err)
	if got := listQuotas(); len(got) != 3 || !reflect.DeepEqual(got, quotas) || got["the quota of database shop"]["max_transaction_size"] != "7" {
		t.Errorf("got the quotas %v, want %v", got, quotas)
	}

	configure := func() {
		c.succeed(49, model.OpConfigure, model.Args{})
		c.succeed(50, model.OpConfigure, model.Args{})
	}
	c.step("a third replica is activated, and takes over from the second")
	c.awaitHealthy(1)
	c.placeWithKey(3)
	configure()
	c.start(3)
	c.stop(2)
	c.remove(2)
	configure()
	c.expectNeeds("", 49, 50, 1, 3)

	c.step("the first data node is lost, and is replaced at a new address")
	c.kill(1)
	c.placeWithKey(1)
	configure()
	c.start(1)
	c.expectNeeds("", 49, 50, 1, 3)
	checkEncrypted()
	if got := c.rowsIn(c.backUp()); !slices.Equal(got, want) {
		t.Errorf("got %d rows, which differ from the %d of the first backup", len(got), len(want))
	}
}

func TestGivenRonDBSizesMemory(t *testing.T) {
	c := newRonDB(t)
	c.placeWithKey(49, 1, 2)
	c.start(49)
	d := c.nodes[1].Engine.(*dataNode)
	tooLarge := dataParameters(params{"DataMemory": "1G", "SharedGlobalMemory": "300M", "TransactionMemory": "200M"})

	c.step("parameters that pass the lower bounds are refused by RonDB itself")
	v, err := d.Snapshot()
	must(t, err)
	must(t, d.host.Check(t.Context(), v, c.releases[0], c.parameters))
	fitting := maps.Clone(c.parameters)
	maps.Copy(c.parameters, tooLarge)
	must(t, d.memory.CheckMemory(v, model.ParametersOf(c.parameters, RoleData)))
	result, err := c.do(1, model.OpPreflight, model.Args{Home: c.releases[0], Version: c.status(49).Version})
	must(t, err)
	t.Log(result.Blockers)
	expectError(t, errors.New(fmt.Sprint(result.Blockers)), "but TotalMemoryConfig is 2 GiB")
	_, err = c.do(1, model.OpConfigure, model.Args{Home: c.releases[0]})
	expectError(t, err, "RonDB needs at least")

	c.step("a node that gets them anyway fails, and its status names the memory")
	c.succeed(49, model.OpConfigure, model.Args{})
	c.parameters = fitting
	c.launch(1)
	<-c.nodes[1].exited
	if in := c.status(1); !strings.Contains(in.LastError, "too little memory") {
		t.Errorf("got the error %q", in.LastError)
	}
}
