package lab_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
)

// oneHost is a temporary host that scripts/lab/host boots to run a single program.
type oneHost struct {
	lab
	cmd *exec.Cmd
	out bytes.Buffer
}

// startHost starts a host that runs a shell script. The directory packages is visible as
// /lab/packages.
func startHost(t *testing.T, lines, packages string) *oneHost {
	t.Helper()
	program := filepath.Join(t.TempDir(), "program")
	if err := os.WriteFile(program, []byte("#!/bin/bash\nset -eu\n"+lines), 0o755); err != nil {
		t.Fatal(err)
	}
	h := &oneHost{cmd: exec.Command("./host", program)}
	h.temp = t.TempDir()
	h.cmd.Env = append(os.Environ(), "TMPDIR="+h.temp, "LAB_PACKAGES="+packages, "FERRYMAN_LAB_MEMORY=192M")
	h.cmd.Stdout, h.cmd.Stderr = &h.out, &h.out
	if err := h.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	h.name = fmt.Sprint("host-", h.cmd.Process.Pid)
	return h
}

// begins waits until the program has made /lab/begun.
func (h *oneHost) begins(t *testing.T) {
	t.Helper()
	eventually(t, "the host's program has begun", func() error {
		if !exists(h.temp + "/*/begun") {
			return errors.New("it has not")
		}
		return nil
	})
}

func (h *oneHost) ends(t *testing.T) {
	t.Helper()
	if err := h.cmd.Wait(); err != nil {
		t.Errorf("the host's program: %v\n%s", err, &h.out)
	}
}

const unitBegins = "systemd-run --quiet --unit=same sleep infinity\ntouch /lab/begun\n"

// Two hosts from scripts/lab/host can run units of the same name independently, and both hosts are
// cleaned up afterwards.
func TestConcurrentTemporaryHostsAreIsolated(t *testing.T) {
	newLab(t) // skips the test if labs are unavailable
	packages := t.TempDir()
	a := startHost(t, unitBegins+`id=$(systemctl show --value --property=MainPID same)
		until [ -e /lab/packages/look ]; do sleep 0.05; done
		systemctl is-active same
		kill -0 $id
		grep -q $id /sys/fs/cgroup/{systemd/,}system.slice/same.service/cgroup.procs 2>/dev/null
		! head -c 300M /dev/zero | tail -c 300M >/dev/null || { echo "it may use more memory than it should"; exit 1; }`, packages)
	a.begins(t)
	b := startHost(t, unitBegins+"systemctl kill --signal=KILL same\nsystemctl stop same\n", packages)
	b.ends(t)
	if err := os.WriteFile(filepath.Join(packages, "look"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	a.ends(t)
	a.nothingLeft(t, nil)
	b.nothingLeft(t, nil)
}

// A host stops when scripts/lab/host is terminated or killed. Starting the next host removes any
// leftovers.
func TestInterruptedTemporaryHostIsCleanedUp(t *testing.T) {
	newLab(t)
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		h := startHost(t, unitBegins+"exec sleep 120", t.TempDir())
		h.begins(t)
		if err := h.cmd.Process.Signal(signal); err != nil {
			t.Fatal(err)
		}
		_ = h.cmd.Wait()
		eventually(t, "nothing runs on it", func() error {
			if out, err := exec.Command("flock", "--nonblock", "/var/cache/ferryman-lab/labs/"+h.name, "true").CombinedOutput(); err != nil {
				return fmt.Errorf("%w %s", err, out)
			}
			return nil
		})
		startHost(t, "true", t.TempDir()).ends(t)
		if signal == syscall.SIGKILL {
			left, _ := filepath.Glob(h.temp + "/*")
			for _, dir := range left { // later hosts cannot tell that these files are unused
				os.RemoveAll(dir)
			}
		}
		h.nothingLeft(t, nil)
	}
}
