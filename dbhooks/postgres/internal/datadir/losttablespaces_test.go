package datadir

import (
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/fsutil"
)

const testVersionDir = "data/pg_tblspc/7/PG_15_1"

func TestLostTablespaceKeepsAServerDown(t *testing.T) {
	type info = dbhooks.ClusterInfo
	pair := []string{"n1:5432", "n2:5432"}
	for name, tt := range map[string]struct {
		file           string
		cluster        info
		atFirst, later bool // whether the start is refused
	}{
		"a replica":        {"5/16400", info{}, true, true},
		"a primary":        {"5/16400", info{Primary: true, AutomaticFailover: true, Members: pair}, true, false},
		"a former primary": {"5/16400", info{Epoch: 2}, true, true},
		"manual failover":  {"5/16400", info{Primary: true, Members: pair}, false, false},
		"the only node":    {"5/16400", info{Primary: true, AutomaticFailover: true}, false, false},
		"a pause":          {"5/16400", info{Paused: true}, false, false},
		"unlogged tables":  {"5/16500", info{}, false, false},
		"temporary tables": {"5/t3_16400", info{}, false, false},
		"temporary files":  {"pgsql_tmp/pgsql_tmp71.0", info{}, false, false},
	} {
		root, now := t.TempDir(), time.Now()
		d, data, dir := &Dir{cfg: dbhooks.Config{Dir: root}}, root+"/data", root+"/"+testVersionDir
		var st State
		if !tt.cluster.Primary && tt.cluster.Epoch == 0 {
			st.From = pair[0]
		}
		start := func(when string, after time.Duration, refused bool) {
			if err := d.AdmitStart(st, now.Add(after)); (err != nil) != refused {
				t.Errorf("%s, %s: got %v", name, when, err)
			}
		}
		plant(t, root, "data/PG_VERSION", testVersionDir+"/"+tt.file, "data/pg_tblspc/7/PG_14_1/5/1", testVersionDir+"/5/16500_init")
		if err := errors.Join(dbhooks.WriteClusterInfo(root, tt.cluster), d.RecordTablespaces(data), os.Rename(dir, root+"/disk")); err != nil {
			t.Fatal(err)
		}
		start("at first", 0, tt.atFirst)
		start("later", failoverPatience, tt.later)
		if err := os.Rename(root+"/disk", dir); err != nil {
			t.Fatal(err)
		}
		start("with the disk back", time.Hour, false)
	}
}

func TestTablespaceOfARunningServer(t *testing.T) {
	if fsutil.BirthTime(t.TempDir()) == 0 {
		t.Skip("the file system has no creation times")
	}
	for events, lost := range map[string]bool{
		"unmount check":                              true,
		"unmount check mount check":                  false,
		"unmount create check":                       true,
		"unmount create check mount check":           true, // the replayed changes are on the other disk
		"unmount create crash":                       true,
		"unmount create restart check":               false, // an operator's copy
		"unmount restart check":                      false, // only the agent may lack the mount
		"unreadable check unmount check":             true,
		"unmount restore crash":                      false,
		"unmount primary-crash create primary-crash": true,
		"unmount create check drop":                  false,
		"drop-tables check unmount check":            false,
	} {
		root := t.TempDir()
		d, data, dir := &Dir{cfg: dbhooks.Config{Dir: root}}, root+"/data", root+"/"+testVersionDir
		plant(t, root, "data/PG_VERSION")
		for _, event := range strings.Fields("create restart check " + events) {
			awaitLaterBirthTime(t)
			var err error
			switch event {
			case "check":
				err = d.RecordTablespaces(data)
			case "create":
				plant(t, root, testVersionDir+"/5/16400")
			case "restart":
				err = fsutil.RemoveFiles(data, "postmaster.pid")
				plant(t, data, "postmaster.pid")
			case "crash":
				_ = d.AdmitStart(State{Marker: dbhooks.Marker{From: "n1:5432"}}, time.Now())
			case "primary-crash":
				_ = d.AdmitStart(State{}, time.Now())
			case "restore":
				plant(t, root, "data/backup_label", testVersionDir+"/5/16400")
			case "unmount":
				err = os.Rename(dir, root+"/disk")
			case "mount":
				err = errors.Join(os.RemoveAll(dir), os.Rename(root+"/disk", dir))
			case "unreadable":
				err = errors.Join(os.RemoveAll(dir+"/5"), os.Symlink("5", dir+"/5"))
			case "drop-tables":
				err = os.Remove(dir + "/5/16400")
			case "drop":
				err = os.RemoveAll(data + "/pg_tblspc/7")
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		if err := d.CheckTablespaces(data); (err != nil) != lost {
			t.Errorf("after %q: got %v", events, err)
		}
	}
}

// awaitLaterBirthTime returns after the next tick of the kernel's clock for files.
func awaitLaterBirthTime(t *testing.T) {
	dir := t.TempDir()
	for first := fsutil.BirthTime(dir); fsutil.BirthTime(dir) == first; {
		if err := errors.Join(os.Remove(dir), os.Mkdir(dir, 0o700)); err != nil {
			t.Fatal(err)
		}
	}
}
