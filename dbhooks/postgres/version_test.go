package postgres

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/session"
)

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
		e.programs.SetServer(program) // as at each start
		got := e.programs.ServerVersion(t.Context())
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
		if got := e.versionWarnings(t.Context(), session.Info{Version: running}); len(got) != want {
			t.Errorf("running %s: got warnings %q, want %d", running, got, want)
		}
	}
	must(os.Remove(program))
	check("missing during an upgrade", "15.3", 3)
}
