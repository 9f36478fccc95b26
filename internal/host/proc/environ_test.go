package proc

import (
	"os/exec"
	"strings"
	"testing"
	"time"
)

// starved is how long a child may lack the CPU in the middle of an execve.
const starved = time.Minute

func TestEnvironIsCompleteDuringExec(t *testing.T) {
	const again = `exec /bin/sh -c "$AGAIN"`
	for _, padding := range []int{8000, 40000} { // the latter outgrows the first buffer
		cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", again)
		cmd.Env = []string{"AGAIN=" + again, "PADDING=" + strings.Repeat("x", padding)}
		must(t, cmd.Start())
		t.Cleanup(func() { _ = cmd.Wait() })
		for range 500 {
			env, err := environ(cmd.Process.Pid, starved)
			all := strings.Join(env, "") // bash briefly splits each entry at its equals sign
			if err != nil || !strings.Contains(all, again) || strings.Count(all, "x") < padding {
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
	if env, err := environ(cmd.Process.Pid, starved); len(env) > 0 || err != nil {
		t.Errorf("got %q and %v, want an empty environment", env, err)
	}
}
