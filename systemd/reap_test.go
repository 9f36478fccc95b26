package systemd

import (
	"os/exec"
	"testing"
)

// A traced child cannot be reaped as soon as its exit is signaled. One that is still running
// behaves in the same way.
func TestReapWaitsUntilTheChildIsReleased(t *testing.T) {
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
