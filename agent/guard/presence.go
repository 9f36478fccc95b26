package guard

import (
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// presenceFile is locked by a running agent. It takes an open file description lock, which the
// guard can test without acquiring it and so without obstructing an agent that is starting.
const presenceFile = "agent.running"

// MarkAgentRunning makes AgentStopped false until the result is closed or the process exits.
func MarkAgentRunning(dataDir string) (io.Closer, error) {
	f, err := os.OpenFile(filepath.Join(dataDir, presenceFile), os.O_RDONLY|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	lock := unix.Flock_t{Type: unix.F_RDLCK}
	if err := unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &lock); err != nil {
		f.Close()
		return nil, fmt.Errorf("lock %s: %w", f.Name(), err)
	}
	return f, nil
}

// AgentStopped reports whether it is certain that no agent runs on dataDir.
func AgentStopped(dataDir string) bool {
	held, err := presenceIsHeld(dataDir)
	return err == nil && !held
}

// AgentRunning reports whether it is certain that an agent runs on dataDir.
func AgentRunning(dataDir string) bool {
	held, err := presenceIsHeld(dataDir)
	return err == nil && held
}

func presenceIsHeld(dataDir string) (bool, error) {
	f, err := os.Open(filepath.Join(dataDir, presenceFile))
	if err != nil {
		return false, err
	}
	defer f.Close()
	lock := unix.Flock_t{Type: unix.F_WRLCK}
	err = unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &lock)
	return lock.Type != unix.F_UNLCK, err
}
