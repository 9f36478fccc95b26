package redis

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/demo/port"
)

// engineWithFiles returns the engine of a stopped server whose files were written long ago.
func engineWithFiles(t *testing.T, files map[string]string) *Engine {
	t.Helper()
	dir := t.TempDir()
	for name, content := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chtimes(path, time.Time{}, time.Unix(1e9, 0)); err != nil {
			t.Fatal(err)
		}
	}
	return New(dbhooks.Config{Dir: dir, Address: port.Free(), Program: "true"})
}

func TestStartNeverGuessesWhichFileIsNewer(t *testing.T) {
	t.Parallel()
	const manifest = "file a.aof seq 1 type i\n"
	fields := strings.TrimPrefix(beginning, "REDIS0010") + "\xff"
	for _, test := range []struct{ name, snapshot, manifest, want string }{
		{"Redis", "REDIS0010" + fields, manifest, "appendonly no"},
		{"Valkey 9", "VALKEY080" + fields, manifest, "appendonly no"},
		{"unknown signature", "OTHERDB01" + fields, manifest, "unknown RDB format"},
		{"unknown version", "REDISv2.0" + fields, manifest, "unknown RDB format"},
		{"no creation time", "REDIS0099\xff", manifest, "no valid creation time"},
		{"truncated header", beginning[:20], manifest, "EOF"},
		// Only the server can judge these, and it must not start from the snapshot instead.
		{"unknown manifest", "REDIS0010" + fields, `{"files": ["a.aof"]}`, "appendonly yes"},
		{"unknown file type", "REDIS0010" + fields, manifest + "file b.aof seq 2 type x\n", "appendonly yes"},
		{"empty manifest", "REDIS0010" + fields, "", "appendonly yes"},
	} {
		e := engineWithFiles(t, map[string]string{
			snapshotName: test.snapshot, logName + "/" + manifestName: test.manifest, logName + "/a.aof": "",
		})
		_, err := e.Command(t.Context(), "")
		lines, _ := readDirectives(filepath.Join(e.cfg.Dir, configName))
		setting, _ := lastDirective(lines, "appendonly")
		got := "appendonly " + setting.value()
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, test.want) {
			t.Errorf("%s: got %q, want %q", test.name, got, test.want)
		}
	}
}

func TestUnknownInfoFormatIsAnError(t *testing.T) {
	t.Parallel()
	for text, known := range map[string]bool{
		"role:slave\nmaster_replid:a\nmaster_repl_offset:0":   true,
		"role:primary\nmaster_replid:a\nmaster_repl_offset:0": false,
		"role:master\nprimary_replid:a\nmaster_repl_offset:0": false,
		"role:master\nmaster_replid:a\nprimary_repl_offset:0": false,
	} {
		if err := parseInfo(text).checkFormat(); (err == nil) != known {
			t.Errorf("%q: got %v", text, err)
		}
	}
}
