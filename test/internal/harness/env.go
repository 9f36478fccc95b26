package harness

import (
	"os"
	"testing"
)

func Exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// Patroni with etcd, on the same machine, with the same servers, the same writers and the same
// count of what is lost.

// PatroniEnv names what scripts/patroni-newer made.
const PatroniEnv = "FERRYMAN_PATRONI"

// Long tells that the lab runs the tests, which then repeat what they do more
// often: scripts/lab/test --all sets it.
func Long() bool { return os.Getenv("FERRYMAN_LONG") != "" }

// Rounds is how often something is repeated, by default and in the lab's whole set.
func Rounds(few, many int) int {
	if Long() {
		return many
	}
	return few
}

func ReadFile(t *testing.T, path string) string {
	t.Helper()
	raw, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(raw)
}
