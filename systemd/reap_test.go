package systemd

import (
	"os/exec"
	"testing"
)

// A child under a debugger cannot be reaped at once after its exit, so reap must retry. The test
// simulates that with a child that is still running.
func TestReapWaitsForTheExitStatus(t *testing.T) {
	t.Parallel()
	child := exec.Command("sh", "-c", "sleep 0.05; exit 3")
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	defer child.Process.Release()
	p, err := FindProcess(child.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	if got := reap(t.Context(), process(p)); got.ExitCode != 3 {
		t.Errorf("got %+v, want exit code 3", got)
	}
}
