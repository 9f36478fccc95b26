package harness

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/agent/state"
)

// BuildAgent builds the agent like a release with this version, and returns its path.
func BuildAgent(t testing.TB, version string, flags ...string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "ferryman")
	args := append([]string{"build", "-buildvcs=false", "-ldflags=-s -w -X main.version=" + version, "-o", path}, flags...)
	out, err := exec.Command("go", append(args, "ferryman/cmd/agent")...).CombinedOutput()
	if err != nil {
		t.Fatalf("build the agent: %v\n%s", err, out)
	}
	return path
}

// NewerFormat returns a build flag that increments the supported state format, as a future release
// may.
func NewerFormat(t testing.TB) (flag string) {
	t.Helper()
	const file, format = "agent/state/command.go", "const Format uint32 = "
	source, err := os.ReadFile(filepath.Join("..", "..", file))
	if err != nil {
		t.Fatal(err)
	}
	now := fmt.Sprint(format, state.Format)
	if !strings.Contains(string(source), now) {
		t.Fatalf("%s has no %q", file, now)
	}
	return Overlay(t, map[string]string{file: strings.Replace(string(source), now, fmt.Sprint(format, state.Format+1), 1)})
}

// Overlay returns a build flag that substitutes these contents for files of the repository.
func Overlay(t testing.TB, files map[string]string) (flag string) {
	t.Helper()
	dir, replace := t.TempDir(), map[string]string{}
	for file, source := range files {
		path, err := filepath.Abs(filepath.Join("..", "..", file))
		if err != nil {
			t.Fatal(err)
		}
		replace[path] = filepath.Join(dir, strings.ReplaceAll(file, "/", "-"))
		if err := os.WriteFile(replace[path], []byte(source), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	raw, err := json.Marshal(map[string]any{"Replace": replace})
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, "overlay.json"), raw, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	return "-overlay=" + filepath.Join(dir, "overlay.json")
}
