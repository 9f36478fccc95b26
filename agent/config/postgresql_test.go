package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestPostgreSQLKeys(t *testing.T) {
	t.Parallel()
	for keys, want := range map[string]string{
		"pgdata: /srv/pg, tablespace_dirs: /srv/ts, data_checksums: off, clone_from: replica": "",
		"pgdata: /srv/pg/, data_dir: /srv/pg":                                                 "is in pgdata",
		"tablespace_dirs: ts":                                                                 "database.tablespace_dirs",
		"clone_from: n2":                                                                      "database.clone_from",
		"clone_command: pgbackrest restore":                                                   "$PGDATA",
	} {
		path := filepath.Join(t.TempDir(), "agent.yaml")
		text := "node: {name: n1, address: 'n1:7440'}\nsource: {file: /desired.yaml}\n" +
			"database: {engine: postgresql, address: 'n1:5432', " + keys + "}\n"
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := Load(path, nil)
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", keys, err, want)
		}
	}
}
