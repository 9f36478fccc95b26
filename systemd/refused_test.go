package systemd

import (
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// refusing is the variable that makes the test binary run under a seccomp filter.
const refusing = "FERRYMAN_TEST_REFUSED"

// TestWithoutPidfd reruns the tests that kill and wait for processes, with pidfd unavailable. Old
// seccomp filters, as in RHEL 8 containers, return EPERM, and old kernels return ENOSYS.
func TestWithoutPidfd(t *testing.T) {
	t.Parallel()
	const again = "^(TestProcessWait|TestReusedPIDIsADifferentProcess|TestTargetKill|TestProcessKillMatchesStartTime|TestKillInterruptsStop|TestUnitIsAdoptedAfterAgentIsKilled)$"
	if why := os.Getenv(refusing); why != "" {
		refuse(t, why, "-test.run="+again, "-test.v")
	}
	for _, how := range []string{"EPERM+", "EPERM++", "ENOSYS+", "ENOSYS++"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			cmd := exec.Command(os.Args[0], "-test.run=^TestWithoutPidfd$")
			cmd.Env = append(os.Environ(), refusing+"="+how)
			out, err := cmd.CombinedOutput()
			if err != nil || !strings.Contains(string(out), "--- PASS: TestTargetKill") {
				t.Errorf("got %v, and this:\n%s", err, out)
			}
		})
	}
}

// refuse re-executes the test binary with args under a seccomp filter. how is the errno's name,
// followed by "+" to block pidfd_send_signal, or "++" to block pidfd_open too.
func refuse(t *testing.T, how string, args ...string) {
	runtime.LockOSThread() // the filter is per thread, and survives exec
	errno, calls := uint32(syscall.EPERM), []uint32{unix.SYS_PIDFD_SEND_SIGNAL, unix.SYS_PIDFD_OPEN}
	if strings.HasPrefix(how, "ENOSYS") {
		errno = uint32(syscall.ENOSYS)
	}
	filter := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}} // the call's number
	for _, call := range calls[:strings.Count(how, "+")] {
		filter = append(filter, unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, Jf: 1, K: call},
			unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | errno})
	}
	filter = append(filter, unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW})
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		t.Fatal(err)
	}
	if _, _, err := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program))); err != 0 {
		t.Fatal(err)
	}
	env := os.Environ()
	for i, v := range env {
		if strings.HasPrefix(v, refusing+"=") {
			env[i] = refusing + "="
		}
	}
	t.Fatal(syscall.Exec("/proc/self/exe", append(os.Args[:1:1], args...), env))
}
