package datadir

import (
	"errors"
	"os"
	"strings"
	"testing"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/fsutil"
)

const testVersionDir = "data/pg_tblspc/7/PG_15_1"

func TestLostTablespaceKeepsAServerDown(t *testing.T) {
	replica, primary := State{}, State{}
	replica.From, primary.Primary = "n1:5432", true
	pair := dbhooks.ClusterInfo{Members: []string{"n1:5432", "n2:5432"}}
	for name, tt := range map[string]struct {
		file    string
		st      State
		cluster dbhooks.ClusterInfo
		refused bool
	}{
		"a replica":        {"5/16400", replica, pair, true},
		"a primary":        {"5/16400", primary, pair, true},
		"the only node":    {"5/16400", primary, dbhooks.ClusterInfo{}, false},
		"a pause":          {"5/16400", replica, dbhooks.ClusterInfo{Paused: true}, false},
		"unlogged tables":  {"5/16500", replica, pair, false},
		"temporary tables": {"5/t3_16400", replica, pair, false},
		"temporary files":  {"pgsql_tmp/pgsql_tmp71.0", replica, pair, false},
	} {
		root := t.TempDir()
		d, data := &Dir{cfg: dbhooks.Config{Dir: root}}, root+"/data"
		plant(t, root, "data/PG_VERSION", "data/pg_tblspc/7/PG_15_1/"+tt.file, "data/pg_tblspc/7/PG_14_1/5/1",
			"data/pg_tblspc/7/PG_15_1/5/16500_init")
		if err := errors.Join(dbhooks.WriteClusterInfo(root, tt.cluster), d.RecordTablespaces(data), d.AdmitStart(tt.st),
			os.Rename(data+"/pg_tblspc/7/PG_15_1", root+"/disk"), d.RecordTablespaces(data)); err != nil {
			t.Fatal(err)
		}
		if err := d.AdmitStart(tt.st); (err != nil) != tt.refused {
			t.Errorf("%s: got %v", name, err)
		}
		if err := errors.Join(os.Rename(root+"/disk", data+"/pg_tblspc/7/PG_15_1"), d.AdmitStart(tt.st)); err != nil {
			t.Errorf("%s, with the disk back: %v", name, err)
		}
	}
}

func TestTablespaceOfARunningServer(t *testing.T) {
	if birthTime(t.TempDir()) == 0 {
		t.Skip("the file system has no creation times")
	}
	for events, lost := range map[string]bool{
		"unmount check":                              true,
		"unmount check mount check":                  false,
		"unmount create check":                       true,
		"unmount create check mount check":           true, // the replayed changes are on the other disk
		"unmount create crash":                       true,
		"unmount create restart check":               false, // an operator's copy
		"unreadable check unmount check":             true,
		"unmount create check pause restore crash":   false,
		"unmount restore crash":                      false,
		"unmount primary-crash create primary-crash": true,
		"unmount create check drop":                  false,
		"drop-tables check unmount check":            false,
	} {
		root := t.TempDir()
		d, data, dir := &Dir{cfg: dbhooks.Config{Dir: root}}, root+"/data", root+"/"+testVersionDir
		plant(t, root, "data/PG_VERSION")
		for event := range strings.FieldsSeq("create restart check " + events) {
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
				_ = d.AdmitStart(State{From: "n1:5432"})
			case "primary-crash":
				_ = d.AdmitStart(State{})
			case "pause":
				err = dbhooks.WriteClusterInfo(root, dbhooks.ClusterInfo{Paused: true})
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
	for first := birthTime(dir); birthTime(dir) == first; {
		if err := errors.Join(os.Remove(dir), os.Mkdir(dir, 0o700)); err != nil {
			t.Fatal(err)
		}
	}
}
