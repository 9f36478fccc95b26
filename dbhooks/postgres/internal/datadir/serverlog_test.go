package datadir

import (
	"strings"
	"testing"
)

func TestLastError(t *testing.T) {
	t.Parallel()
	const fatal = "12:00:00 UTC [7] FATAL:  could not access file \"x\"\n"
	const want = `FATAL: could not access file "x"`
	for _, tt := range []struct{ name, log, want string }{
		{"empty", "", ""},
		{"stderr", fatal + "LOG:  database system is shut down\n", want},
		{"client errors", fatal + "FATAL:  the database system is starting up\n", want},
		{"recovered", fatal + "LOG:  started streaming WAL from primary\n", ""},
		{"csv", `12:00,,,7,,0,FATAL,58P01,"could not access file ""x""",,,`, want},
		{"json", `{"error_severity":"FATAL","state_code":"58P01","message":"could not access file \"x\""}`, want},
		{"translated", "[7] PANIK:  kein Platz", "PANIK: kein Platz"},
		{"nested error from the primary", `FATAL:  could not connect: FATAL:  role "r"`, `FATAL: could not connect: FATAL:  role "r"`},
	} {
		if got := LastError(tt.log); got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestArchiverError(t *testing.T) {
	t.Parallel()
	const want = "archive command failed with exit code 1"
	const failure = "12:00:00 UTC [7] LOG:  " + want + "\n" +
		"12:00:00 UTC [7] DETAIL:  The failed archive command was: KEY=secret push\n"
	for log, want := range map[string]string{
		"LOG:  checkpoint starting\n":                 "",
		failure + failure:                             want,
		"cp: Permission denied\n" + failure:           want + ": cp: Permission denied",
		"ERROR: [103]: no repository\n" + failure:     want + ": ERROR: [103]: no repository",
		"STATEMENT:  select\n\t'private'\n" + failure: want,
	} {
		if got := ArchiverError(log); got != want {
			t.Errorf("%q: got %q, want %q", log, got, want)
		}
	}
}

func BenchmarkLastError(b *testing.B) {
	const line = "2027-01-15 09:30:00.123 UTC [4242] shop@orders LOG:  duration: 512.345 ms  statement: select 1\n"
	log := strings.Repeat(line, (64<<10)/len(line))
	for b.Loop() {
		LastError(log)
	}
}
