package setup

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"ferryman/agent/identity"
)

// A token that root saves must be readable by the group that can read the agent's configuration.
func TestSavedTokenIsReadableByTheAgent(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	config, file := filepath.Join(dir, "agent.yaml"), filepath.Join(dir, "join-token")
	if err := os.WriteFile(config, nil, 0o640); err != nil {
		t.Fatal(err)
	}
	mode, group := os.FileMode(0o600), os.Getegid()
	if os.Geteuid() == 0 {
		mode, group = 0o640, 65534
		if err := os.Chown(config, 0, group); err != nil {
			t.Fatal(err)
		}
	}
	if err := keepToken(file, identity.Token{}, config); err != nil {
		t.Fatal(err)
	}
	info, err := os.Stat(file)
	if err != nil {
		t.Fatal(err)
	}
	if got := int(info.Sys().(*syscall.Stat_t).Gid); info.Mode().Perm() != mode || got != group {
		t.Errorf("the token has mode %v and group %d, want %v and %d", info.Mode(), got, mode, group)
	}
}
