package proc

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
)

func TestEnvironIsCompleteDuringExec(t *testing.T) {
	const again = `exec /bin/sh -c "$AGAIN"`
	for _, padding := range []int{8000, 40000} { // the latter outgrows the first buffer
		cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", again)
		cmd.Env = []string{"AGAIN=" + again, "PADDING=" + strings.Repeat("x", padding)}
		must(t, cmd.Start())
		t.Cleanup(func() { _ = cmd.Wait() })
		for range 500 {
			env, err := Environ(cmd.Process.Pid)
			if err != nil || !slices.Contains(env, cmd.Env[0]) || !slices.Contains(env, cmd.Env[1]) {
				t.Fatalf("got %.20q and %v, want the whole environment", env, err)
			}
		}
		must(t, cmd.Process.Kill())
	}
}

func TestEnvironMayBeEmpty(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "sleep", "600")
	cmd.Env = []string{}
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	if env, err := Environ(cmd.Process.Pid); len(env) > 0 || err != nil {
		t.Errorf("got %q and %v, want an empty environment", env, err)
	}
}
