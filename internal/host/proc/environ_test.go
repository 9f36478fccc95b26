package proc

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
)

func TestEnvironIsCompleteDuringExec(t *testing.T) {
	const again = `exec /bin/sh -c "$AGAIN"`
	cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", again)
	cmd.Env = []string{"AGAIN=" + again, "PADDING=" + strings.Repeat("x", 8000)}
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	for range 1000 {
		env, err := Environ(cmd.Process.Pid)
		if err != nil || !slices.Contains(env, cmd.Env[0]) || !slices.Contains(env, cmd.Env[1]) {
			t.Fatalf("got %.20q and %v, want the whole environment", env, err)
		}
	}
}
