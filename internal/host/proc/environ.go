package proc

import (
	"bytes"
	"errors"
	"io"
	"os"
	"strings"
	"time"

	"github.com/prometheus/procfs"
)

// execPatience is how long Environ waits for a process to finish an execve.
const execPatience = time.Second

// Environ returns the initial environment of a process as "key=value" strings.
func Environ(pid int) ([]string, error) {
	return read(pid, func(procfs.Proc) ([]string, error) { return environ(pid, execPatience) })
}

// environ repeats a read that overlaps an execve, which is empty without an error.
func environ(pid int, patience time.Duration) ([]string, error) {
	for deadline := time.Now().Add(patience); ; time.Sleep(100 * time.Microsecond) {
		isLast := time.Now().After(deadline)
		text, err := readAtOnce(path(pid, "environ"), 32<<10)
		if err != nil {
			return nil, err
		} else if text != "" {
			return strings.Split(strings.TrimSuffix(text, "\x00"), "\x00"), nil
		}
		if empty, err := hasNoEnviron(pid); empty || err != nil {
			return nil, err
		} else if isLast {
			return nil, errors.New("its environment cannot be read while it is loading a program")
		}
	}
}

// readAtOnce reads a file with one system call. The kernel keeps a process's memory for the
// duration of a call, whereas an execve between two calls looks like the end of the file.
func readAtOnce(name string, sizeHint int) (string, error) {
	f, err := os.Open(name)
	if err != nil {
		return "", err
	}
	defer f.Close()
	buf := make([]byte, sizeHint)
	n, err := f.Read(buf)
	if err != nil && err != io.EOF {
		return "", err
	} else if n == len(buf) {
		return readAtOnce(name, 4*sizeHint)
	}
	return string(buf[:n]), nil
}

// hasNoEnviron reports whether an empty environment is final.
func hasNoEnviron(pid int) (bool, error) {
	const state, vsize, startcode, envStart, envEnd = 3, 23, 26, 50, 51 // see proc_pid_stat(5)
	text, err := os.ReadFile(path(pid, "stat"))
	if err != nil {
		return false, err
	}
	fields := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
	if len(fields) <= envEnd-state {
		return false, errors.New("its stat file has too few fields")
	}
	field := func(n int) string { return fields[n-state] }
	// Kernel threads and zombies have no vsize. The kernel sets startcode after the environment.
	return field(vsize) == "0" || field(startcode) != "0" && field(envStart) == field(envEnd), nil
}
