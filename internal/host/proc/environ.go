package proc

import (
	"bytes"
	"errors"
	"os"
	"strings"
	"time"

	"github.com/prometheus/procfs"
)

// execPatience is how long Environ waits for a process to finish an execve.
const execPatience = time.Second

// Environ returns the initial environment of a process as "key=value" strings.
func Environ(pid int) ([]string, error) { return read(pid, environ) }

// environ repeats a read that overlaps an execve, which is empty or truncated without an error.
func environ(p procfs.Proc) ([]string, error) {
	for deadline := time.Now().Add(execPatience); ; time.Sleep(100 * time.Microsecond) {
		before, beforeErr := readImage(p.PID)
		env, err := p.Environ()
		after, afterErr := readImage(p.PID)
		if err = errors.Join(err, beforeErr, afterErr); err != nil {
			return nil, err
		}
		if before == after && (!before.loading || len(env) > 0) {
			return env, nil
		}
		if time.Now().After(deadline) {
			return nil, errors.New("its environment cannot be read while it is loading a program")
		}
	}
}

// An image identifies a loaded program by its addresses, which are random for each execve.
type image struct {
	code, stack string
	loading     bool
}

func readImage(pid int) (image, error) {
	const state, vsize, startcode, startstack = 3, 23, 26, 28 // see proc_pid_stat(5)
	text, err := os.ReadFile(path(pid, "stat"))
	if err != nil {
		return image{}, err
	}
	fields := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
	if len(fields) <= startstack-state {
		return image{}, errors.New("its stat file has too few fields")
	}
	// The kernel sets startcode after the environment. Kernel threads and zombies have no vsize.
	code := fields[startcode-state]
	return image{code: code, stack: fields[startstack-state], loading: code == "0" && fields[vsize-state] != "0"}, nil
}
