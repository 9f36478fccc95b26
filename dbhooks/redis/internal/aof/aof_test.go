package aof

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/dbhooks/redis/internal/conf"
)

// The guard and the agent both observe the database, so both write marks.
func TestNewestMarkWinsAcrossWriters(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "log"), []byte("0123456789"), 0o600); err != nil {
		t.Fatal(err)
	}
	agent, guard := New(dir), New(dir)
	position := uint64(0)
	for _, l := range []*Log{agent, guard, agent, agent, agent, guard, guard, agent} {
		position++
		if err := l.write(mark{History: "h", Position: position, File: "log", Seen: 10, Size: 10}); err != nil {
			t.Fatal(err)
		}
		if got := l.marks(); got[0].Position != position || len(got) != int(position) {
			t.Errorf("after mark %d: got %+v, want it first, and all that were made", position, got)
		}
	}
}

func TestManifestListsFilesToLoad(t *testing.T) {
	t.Parallel()
	got, err := parseManifest("file appendonly.aof.2.base.rdb seq 2 type b\nfile appendonly.aof.1.incr.aof seq 1 type h\n" +
		"file appendonly.aof.2.incr.aof seq 2 type i\nfile \"appendonly.aof.3.incr.aof\" seq 3 type i startoffset 17\n")
	want := []string{"appendonly.aof.2.base.rdb", "appendonly.aof.2.incr.aof", "appendonly.aof.3.incr.aof"}
	if err != nil || len(got) != len(want) {
		t.Fatalf("got %q, %v; want %q", got, err, want)
	}
	for i := range want {
		if got[i] != filepath.Join(conf.AOFDir, want[i]) {
			t.Errorf("got %q, want %q", got[i], want[i])
		}
	}
	if n := sequenceNumber(got[2]); n != 3 {
		t.Errorf("number of %s: got %d, want 3", got[2], n)
	}
}

func TestAnnotationsAreToldFromArguments(t *testing.T) {
	t.Parallel()
	const stamp, command = "#TS:1700000000\r\n", "*2\r\n$4\r\nECHO\r\n$9\r\n\r\n#TS:1\r\n\r\n"
	for text, want := range map[string]int64{
		command: 0, stamp + command + stamp + command: 32, stamp + command[:20]: 16, command[8:]: -1,
	} {
		if got, ok := countAnnotations(strings.NewReader(text)); ok != (want >= 0) || ok && got != want {
			t.Errorf("%q: got %d, %t; want %d", text, got, ok, want)
		}
	}
}
