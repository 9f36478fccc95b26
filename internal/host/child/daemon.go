package child

import (
	"fmt"
	"os"
	"syscall"
)

// StartDaemon starts /bin/sh with args in a session of its own, so that it outlives this process.
// The script must first read the line "go" from descriptor 3, and exit at EOF. That line is sent
// once record has succeeded, so no daemon runs unrecorded. The caller reaps a daemon that started.
func StartDaemon(args []string, dir string, env []string, log *os.File, record func(pid int) error) error {
	null, err := os.Open(os.DevNull)
	if err != nil {
		return err
	}
	defer null.Close()
	gate, release, err := os.Pipe()
	if err != nil {
		return err
	}
	defer gate.Close()
	defer release.Close()
	pid, err := syscall.ForkExec("/bin/sh", append([]string{"sh"}, args...), &syscall.ProcAttr{
		Dir: dir, Env: env, Sys: &syscall.SysProcAttr{Setsid: true},
		Files: []uintptr{null.Fd(), log.Fd(), log.Fd(), gate.Fd()},
	})
	if err != nil {
		return fmt.Errorf("start in %s: %w", dir, err)
	}
	if err = record(pid); err == nil {
		_, err = release.WriteString("go\n")
	}
	if err != nil {
		release.Close() // the script then exits
		_, _ = syscall.Wait4(pid, nil, 0, nil)
	}
	return err
}
