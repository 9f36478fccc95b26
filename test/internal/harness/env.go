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

// PatroniEnv names the variable with the directory that scripts/patroni-newer has built.
const PatroniEnv = "FERRYMAN_PATRONI"

// isLong reports whether to add slow cases and more repetitions (scripts/lab/test --long).
func isLong() bool { return os.Getenv("FERRYMAN_LONG") != "" }

// Long reports whether to run the named slow case. If not, it records the case as a skipped
// subtest, which fails in CI unless another stage runs the test with FERRYMAN_LONG.
func Long(t *testing.T, name string) bool {
	t.Helper()
	if !isLong() {
		t.Run(name, func(t *testing.T) { t.Skip("takes long; set FERRYMAN_LONG=1") })
	}
	return isLong()
}

// Rounds returns many in a long run, and few otherwise.
func Rounds(few, many int) int {
	if isLong() {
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
