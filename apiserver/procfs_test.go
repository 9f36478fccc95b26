package apiserver

import (
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"ferryman/internal/host/proc"
)

// A process is dead only when its last thread has exited, not its main thread.
func TestProcessIsAliveAfterMainThreadExits(t *testing.T) {
	t.Parallel()
	cmd := exec.Command(os.Args[0], "headless")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}()
	status := func(want string) {
		t.Helper()
		for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(5 * time.Millisecond) {
			raw, err := os.ReadFile("/proc/" + strconv.Itoa(cmd.Process.Pid) + "/status")
			if err != nil || time.Now().After(deadline) {
				t.Fatalf("its status is %s, %v; want %q", raw, err, want)
			}
			if strings.Contains(string(raw), want) {
				return
			}
		}
	}
	status("State:\tZ")
	if st, err := proc.ReadStat(cmd.Process.Pid); err != nil || st.Exited() {
		t.Errorf("with other threads: got %+v, %v; want it alive", st, err)
	}
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	status("Threads:\t1\n")
	if st, err := proc.ReadStat(cmd.Process.Pid); err != nil || !st.Exited() {
		t.Errorf("with its last thread killed: got %+v, %v; want it dead", st, err)
	}
}
