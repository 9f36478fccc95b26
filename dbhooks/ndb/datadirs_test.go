package ndb

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"ferryman/dbhooks"
	"ferryman/internal/host/mounts"
	"ferryman/model"
)

func TestDirectoriesAreJudgedByTheUnitsSandbox(t *testing.T) {
	t.Parallel()
	const packaged = "ProtectHome=yes\nProtectSystem=full\nPrivateTmp=yes\n"
	for _, tc := range []struct{ settings, dir, want string }{
		{packaged, "/home/mysql/backups", "hidden from unit db by ProtectHome"},
		{packaged, "/var/tmp/backups", "cannot be checked"},
		{packaged, "/homeless", "does not exist"},
		{"ProtectHome=no", "/home/missing/backups", "cannot be checked"},
		{"InaccessiblePaths=-/other /srv", "/srv/dd", "by InaccessiblePaths"},
		{"BindPaths=/data:/missing:rbind", "/missing", "cannot be checked"},
	} {
		expectError(t, parseSandbox("db", tc.settings, "").check(tc.dir, 0), tc.want)
	}
	for _, tc := range []struct{ settings, dir, want string }{
		{packaged, "/usr/local/dd", "ProtectSystem"},
		{packaged, "/mnt/dd", ""},
		{packaged + `ReadWritePaths=-/var/lib/ndb "-/usr/local/a b"`, "/usr/local/a b/dd", ""},
		{"ProtectSystem=strict\nStateDirectory=ndb", "/var/lib/ndb/dd", ""},
		{"ProtectSystem=strict\nReadWritePaths=/mnt/d", "/mnt/dd", "ProtectSystem"},
		{"ReadWritePaths=/mnt\nReadOnlyPaths=/mnt/dd/", "/mnt/dd", "ReadOnlyPaths"},
	} {
		if got := parseSandbox("db", tc.settings, "").readOnlyBy(tc.dir); got != tc.want {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
	const mountinfo = "1 0 8:1 / / ro,relatime - ext4 /dev/a rw\n2 1 8:2 / /mnt/a rw - ext4 /dev/b rw\n" +
		"3 1 8:3 / /mnt/b rw - ext4 /dev/c ro,errors=remount-ro\n"
	for dir, want := range map[string]bool{"/mnt": true, "/mnt/a/dd": false, "/mnt/b": true} {
		if mounts.Covering(mounts.Parse(mountinfo), dir).ReadOnly != want {
			t.Errorf("%s: want read-only to be %t", dir, want)
		}
	}
}

func TestDirectoryOfAnotherUser(t *testing.T) {
	t.Parallel()
	want := "not writable for the database's user"
	if os.Geteuid() == 0 {
		want = ""
	}
	dir := t.TempDir()
	must(t, os.Chmod(dir, 0o500))
	expectError(t, sandbox{}.check(dir, 0), want)
}

func TestSpareIsChecked(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		parameters     params
		file           string
		unlisted, new  bool
		address        string
		refusal, doubt string
	}{
		"no Disk Data":                     {},
		"relative file":                    {file: "plain/data"},
		"directory that NDB creates":       {file: "DIR/a/b/data"},
		"directory that NDB cannot create": {file: "DIR/plain/a/data", refusal: "plain/a, cannot be created"},
		"file of another node":             {file: "DIR/data", address: "127.0.0.2:11861", refusal: "shared with data node 2"},
		"unknown files":                    {unlisted: true, doubt: "no answer"},
		"unknown files, missing directory": {unlisted: true, parameters: params{"FileSystemPath": "a"}, refusal: "does not exist"},
		"too little memory":                {parameters: params{"DataMemory": "4G"}, refusal: "this host has 3 GiB"},
		"unused FileSystemPathDD": {
			parameters: params{"FileSystemPathDD": "plain", "FileSystemPathDataFiles": "a", "FileSystemPathUndoFiles": "b"},
		},
		"initial tablespace": {
			new: true, unlisted: true, parameters: params{"InitialTablespace": "name=ts; a:1M; /dev/null/b:2M"}, refusal: "/dev/null",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newFakeCluster(t, productNDB, 1)
			d := c.engine.(*dataNode)
			c.id, c.running, c.topology.Created = 0, false, !tc.new
			if c.publish(); tc.address != "" {
				c.cfg.Address = tc.address
			}
			d.hostMemory = func(int) (_, _ model.Bytes) { return 3 << 30, 3 << 30 }
			d.listFiles = func(context.Context, snapshot, string) ([]string, error) {
				if tc.unlisted {
					return nil, errors.New("no answer")
				}
				return []string{strings.Replace(tc.file, "DIR", c.cfg.Dir, 1)}, nil
			}
			c.create("plain", "")
			result, err := d.Do(t.Context(), model.OpPreflight,
				model.Args{Home: c.release("9.7.2", "ndbmtd"), Parameters: dataParameters(tc.parameters)})
			expectError(t, err, tc.doubt)
			expectError(t, blocked(result.Blockers...), tc.refusal)
		})
	}
}

func TestStopWithUnusableDirectory(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		dir     string
		leaving bool
		want    string
	}{
		"it has become unusable since the start": {dir: "/missing", want: "could not start again"},
		"the node is being removed":              {dir: "/missing", leaving: true},
		"only the agent cannot see it":           {dir: "/home/missing"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newFakeCluster(t, productNDB, 1)
			c.engine.(*dataNode).sandbox = func(context.Context, string) (sandbox, error) { return sandbox{unit: "db"}, nil }
			used := settings{Parameters: params{"data/BackupDataDir": tc.dir}}
			must(t, c.writeRecord(settingsFile, used))
			must(t, c.writeRecord(launchFile, launch{ID: 1, settings: used}))
			must(t, dbhooks.WriteClusterInfo(c.cfg.Dir, dbhooks.ClusterInfo{Topology: &c.topology, ID: 1, Leaving: tc.leaving}))
			expectError(t, c.engine.(dbhooks.Stopper).Stop(t.Context()), tc.want)
		})
	}
}

func TestOutputWithoutObjectsListsNoFiles(t *testing.T) {
	t.Parallel()
	const objects = "2\t'SystemTable'\t'Online'\t'Yes'\t'sys'\t'def'\t'SYSTAB_0'\n" +
		"14\t'Undofile'\t'Online'\t'-'\t''\t''\t'undo'\n23\t'Datafile'\t'Online'\t'-'\t''\t''\t'/it's here'\n"
	for out, want := range map[string]string{objects: "[/it's here undo] true", "Cluster nodes not ready\n": "[] false"} {
		if got := fmt.Sprintln(parseFiles(out)); got != want+"\n" {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestLockHolderIsNamed(t *testing.T) {
	t.Parallel()
	// The copy waits behind another client's operation, which waits for the owner of the lock.
	const operations = "node_id\tblock_instance\ttransid0\ttransid1\tacc_op_id\top_flags\tprev_serial_op_id\tduration_millis\n" +
		"1\t0\t0\t258998528\t0\t1544\t7\t19532\n" +
		"1\t0\t5\t8403456\t7\t1\t2349\t21000\n" +
		"1\t1\t9\t8403456\t2349\t196849\t4294967040\t1\n" +
		"1\t0\t64\t8403200\t2349\t196849\t4294967040\t25229\n"
	const named = "transaction 36091469181747264 of API node 57 on 127.0.0.1 releases a row lock that it has held for 25s"
	for _, tc := range []struct {
		id             int
		old, new, want string
	}{
		{2, "", "", named},
		{3, "", "", ""},                      // of another node group
		{2, "19532", "900", ""},              // a short wait
		{2, "258998528", "8403456", ""},      // a client's scan
		{2, "\t1\t2349\t2", "\t1\t0\t2", ""}, // a cycle
	} {
		c := newFakeCluster(t, productNDB, tc.id)
		v, err := c.snapshot()
		must(t, err)
		status, err := c.clusterStatus(t.Context(), v.managementAddrs(), tc.id)
		must(t, err)
		got := describeLockHolder(v, status, parseTables(strings.Replace(operations, tc.old, tc.new, 1))[0])
		if !strings.Contains(got, tc.want) || (got == "") != (tc.want == "") {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
}

func TestDiskDataWarnings(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		free, total string
		warns       bool
	}{{"0", "1", true}, {"1", "1", false}, {"1", "8", true}, {"10", "100", true}, {"11", "100", false}, {"", "", false}} {
		if got := tablespaceWarnings([]row{{"name": "ts", "free": tc.free, "total": tc.total}}); (got != nil) != tc.warns {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
	logs := []row{{"node_id": "1", "total": "100", "used": "49"}, {"node_id": "2", "total": "100", "used": "70"}, {"total": "0"}}
	expectError(t, blocked(undoWarnings(logs[:1])...), "")
	expectError(t, blocked(undoWarnings(logs)...), "data node 2 is 70% used")
}
