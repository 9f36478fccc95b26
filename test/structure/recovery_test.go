package structure

import (
	"os"
	"regexp"
	"testing"
)

// Whoever compared the times of two recoveries could stop a node that recovery.Judge would keep.
func TestOneFunctionJudgesARecovery(t *testing.T) {
	t.Parallel()
	judges := map[string]bool{
		"cmd/agent/internal/commands/recovery/recover_admit.go": false, "apiserver/recovery.go": false,
		"agent/internal/membership/dupcheck.go": false, "agent/internal/membership/removal.go": false,
	}
	call, comparison := regexp.MustCompile(`recovery\.Judge\(`), regexp.MustCompile(`\.Recovered\.(After|Before)\(`)
	for _, s := range sources(t) {
		if s.test {
			continue
		}
		text, err := os.ReadFile(s.file)
		if err != nil {
			t.Fatal(err)
		}
		if call.Match(text) {
			judges[s.file] = true
		}
		if comparison.Match(text) {
			t.Errorf("%s judges another node's recovery itself; call recovery.Judge", s.file)
		}
	}
	for file, asks := range judges {
		if !asks {
			t.Errorf("%s no longer calls recovery.Judge", file)
		}
	}
}
