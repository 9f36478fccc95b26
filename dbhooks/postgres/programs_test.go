package postgres

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"ferryman/dbhooks"
)

func writeTree(t *testing.T, root string, files map[string]string) {
	t.Helper()
	for name, text := range files {
		path := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// Of the major versions that a host has, that of the data runs, wherever those are.
func TestProgramsFitTheData(t *testing.T) {
	host := t.TempDir()
	writeTree(t, host, map[string]string{
		"usr/bin/psql": "", "usr/pgsql-15/bin/postgres": "", "usr/pgsql-15/bin/pg_rewind": "",
		"usr/lib/postgresql/16/bin/postgres": "", "usr/lib/postgresql/17/bin/postgres": "",
		"release/release.json": `{"version": "16.4"}`,
		"etc/postgresql.conf":  "data_directory = '/overruled'\ninclude_dir 'conf.d' # last\n",
		"etc/conf.d/data.conf": "Data_Directory='" + host + `/it''s\040here'`,
	})
	home := filepath.Join(host, "release")
	if err := os.Symlink("../usr/bin", filepath.Join(home, "bin")); err != nil {
		t.Fatal(err)
	}
	extra := map[string]string{ConfigFile: host + "/etc/postgresql.conf"}
	e := New(dbhooks.Config{Dir: t.TempDir(), Extra: extra})
	for major, want := range map[string]string{
		"":   host + "/usr/lib/postgresql/16/bin/postgres",
		"15": host + "/usr/pgsql-15/bin/postgres",
		"14": "",
	} {
		writeTree(t, host, map[string]string{"it's here/PG_VERSION": major + "\n"})
		if got, err := e.program(home); got != want || (err != nil) != (want == "") {
			t.Errorf("data of version %q: got %q, %v; want %q", major, got, err, want)
		}
	}
	bin := host + "/usr/pgsql-15/bin/"
	writeTree(t, host, map[string]string{"it's here/postmaster.opts": bin + `postgres "-D" "x"`})
	if got, err := e.tool("pg_rewind"); got != bin+"pg_rewind" {
		t.Errorf("pg_rewind: got %q, %v; want that beside the server that ran last", got, err)
	}
}

func TestVersionIsCachedUntilTheProgramChanges(t *testing.T) {
	dir := t.TempDir()
	program, runs := filepath.Join(dir, "postgres"), filepath.Join(dir, "runs")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	write := func(path, version string, built int64) {
		script := "#!/bin/sh\nprintf x >>" + runs + "\necho 'postgres (PostgreSQL) " + version + " (Debian)'\n"
		must(os.WriteFile(path, []byte(script), 0o700))
		must(os.Chtimes(path, time.Time{}, time.Unix(built, 0)))
	}
	e := New(dbhooks.Config{Dir: t.TempDir()})
	check := func(when, want string, wantRuns int) {
		t.Helper()
		e.setProgram(program) // as at each start
		got := e.versionOf(t.Context())
		if ran, _ := os.ReadFile(runs); got != want || len(ran) != wantRuns {
			t.Errorf("%s: got %q after %d runs, want %q after %d", when, got, len(ran), want, wantRuns)
		}
	}
	write(program, "15.1", 1000)
	check("at first", "15.1", 1)
	check("unchanged", "15.1", 1)
	write(program+".dpkg-new", "15.2", 1000)
	must(os.Rename(program+".dpkg-new", program))
	check("replaced by a file of the same age", "15.2", 2)
	write(program, "15.3", 500)
	check("overwritten in place", "15.3", 3)
	for running, want := range map[string]int{"15.2 (Debian)": 1, "15.3 (Debian)": 0} {
		if got := e.versionWarnings(t.Context(), info{Version: running}); len(got) != want {
			t.Errorf("running %s: got warnings %q, want %d", running, got, want)
		}
	}
	must(os.Remove(program))
	check("missing during an upgrade", "15.3", 3)
}
