package postgres

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"ferryman/dbhooks"
)

// Wherever a move is cut short, neither half can be started, and the next start sets all of the
// database aside in one piece.
func TestMoveCutShort(t *testing.T) {
	for volume, at := range []string{"pg_xact", "00000002.history", "PG_15_1"} {
		host := t.TempDir()
		data := filepath.Join(host, "data")
		writeTree(t, host, map[string]string{
			"data/PG_VERSION": "15\n", "data/global/pg_control": "", "data/base/1": "",
			"data/pg_xact/0": "", "data/server.key": "", "wal/dump.sql": "", "wal/00000002.history": "",
			"ts/PG_15_1/table": "", "ts/PG_14_1/table": "",
		})
		err := errors.Join(os.Symlink(host+"/wal", data+"/pg_wal"), os.Mkdir(data+"/pg_tblspc", 0o700),
			os.Symlink(host+"/ts", data+"/pg_tblspc/7"))
		here, unknown := volumesOf(data)
		if err != nil || unknown != nil {
			t.Fatal(err, unknown)
		}
		e, st, suffix := New(dbhooks.Config{Dir: host}), state{}, stamped(asidePrefix)
		aside := here.spare(suffix)
		obstacle := filepath.Join(aside[volume].dir, at)
		writeTree(t, obstacle, map[string]string{"in the way": ""})
		if _, err := e.vacate(t.Context(), &st, data, suffix); err == nil || !st.Torn {
			t.Fatalf("at %s: got %v and %+v, want it cut short", at, err, st)
		}
		if exists(data+"/PG_VERSION") || exists(aside.data()+"/global") {
			t.Errorf("at %s: a half can be started", at)
		}
		if err := errors.Join(os.RemoveAll(obstacle), e.clear(t.Context(), &st, data)); err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"PG_VERSION", "global/pg_control", "base/1", "pg_xact/0",
			"pg_wal/00000002.history", "pg_tblspc/7/PG_15_1/table"} {
			if !exists(filepath.Join(aside.data(), name)) || exists(filepath.Join(data, name)) {
				t.Errorf("at %s: %s is not set aside", at, name)
			}
		}
		if !exists(data+"/server.key") || !exists(host+"/wal/dump.sql") || !exists(host+"/ts/PG_14_1/table") {
			t.Errorf("at %s: files that are not the database's were moved", at)
		}
	}
}
