package harness

import (
	"os"
	"testing"
)

// Exists reports whether the file exists.
func Exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// PatroniEnv names what scripts/patroni-newer made.
const PatroniEnv = "FERRYMAN_PATRONI"

// Long reports whether to add slow scenarios and more repetitions (scripts/lab/test --long).
func Long() bool { return os.Getenv("FERRYMAN_LONG") != "" }

// Rounds returns many in a long run, and few otherwise.
func Rounds(few, many int) int {
	if Long() {
		return many
	}
	return few
}

// ReadFile returns the contents of a file, or fails the test.
func ReadFile(t *testing.T, path string) string {
	t.Helper()
	raw, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(raw)
}
