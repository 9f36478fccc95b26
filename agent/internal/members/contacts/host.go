package contacts

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"ferryman/agent/runner"
	"ferryman/internal/host/proc"
)

// hostFile records the address at which the member last ran from this directory, as opposed to a
// copy of it.
const hostFile = "host"

// identify returns a text that no copy of dataDir shares: another machine has another boot ID, and
// another directory of this one has another device or inode.
func identify(dataDir string) (string, error) {
	boot, err := proc.BootID()
	if err != nil {
		return "", err
	}
	var dir syscall.Stat_t
	err = syscall.Stat(dataDir, &dir)
	return fmt.Sprintf("%s %d %d ", boot, dir.Dev, dir.Ino), err
}

// RecordHost records that this host, and not a clone of it, is the member at address.
func RecordHost(dataDir, address string) error {
	id, err := identify(dataDir)
	if err != nil || HeldAddress(dataDir) == address {
		return err
	}
	return runner.OpenFile(filepath.Join(dataDir, hostFile)).Save([]byte(id + address + "\n"))
}

// HeldAddress returns the address from RecordHost. It returns "" if dataDir has been copied or the
// host has rebooted since, which cannot be told apart.
func HeldAddress(dataDir string) string {
	raw, _ := os.ReadFile(filepath.Join(dataDir, hostFile)) // without it, there is no proof either
	id, err := identify(dataDir)
	if address, same := strings.CutPrefix(string(raw), id); err == nil && same {
		return strings.TrimSpace(address)
	}
	return ""
}
