package serverconf

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/fsutil"
)

// DescribeHostProblem returns what the host certainly lacks for a start with the parameters, or "".
// The server program cannot tell without claiming the sockets and the memory.
func (t *Trial) DescribeHostProblem(ctx context.Context, parameters map[string]string) string {
	value := func(name string, triggers ...string) string {
		if !conf.Sets(parameters, append(triggers, name)...) {
			return ""
		}
		v, _ := t.Show(ctx, name) // other checks report invalid values
		return v
	}
	for dir := range strings.SplitSeq(value("unix_socket_directories"), ",") {
		if why := describeUnusable(strings.Trim(dir, ` "`), false); why != "" {
			return "unix_socket_directories: " + why
		}
	}
	if value("logging_collector", "log_directory") == "on" {
		if why := describeUnusable(value("log_directory", "logging_collector"), true); why != "" {
			return "log_directory: " + why
		}
	}
	if value("huge_pages") == "on" && lacksHugePages(hugePagePools) {
		return "huge_pages is on, but this host has no huge pages; set vm.nr_hugepages, or use huge_pages = try"
	}
	return ""
}

// hiddenFromAgent are the directories of which the agent's unit has a private or empty copy.
var hiddenFromAgent = []string{"/tmp/", "/var/tmp/", "/home/", "/root/", "/run/user/", "/dev/"}

// describeUnusable returns why the server could not create a file in dir, or "" if it may. The
// server creates a missing log directory, but not its parents. The agent's own view of the file
// system is read-only, so only missing permissions count.
func describeUnusable(dir string, created bool) string {
	if !filepath.IsAbs(dir) || slices.ContainsFunc(hiddenFromAgent, func(hidden string) bool {
		return strings.HasPrefix(filepath.Clean(dir)+"/", hidden)
	}) {
		return ""
	}
	return describeAccess(dir, created)
}

func describeAccess(dir string, created bool) string {
	err := unix.Access(dir, unix.W_OK|unix.X_OK)
	missing := errors.Is(err, fs.ErrNotExist)
	switch {
	case missing && fsutil.IsLink(dir): // its target may be hidden
	case missing && (!created || describeAccess(filepath.Dir(filepath.Clean(dir)), false) != ""):
		return fmt.Sprintf("directory %s does not exist; create it for the database's user", dir)
	case errors.Is(err, unix.EACCES) && !fsutil.IsLink(dir):
		return fmt.Sprintf("the database's user may not write to %s; change its owner or mode", dir)
	}
	return ""
}

const hugePagePools = "/sys/kernel/mm/hugepages"

// lacksHugePages reports whether no pool in dir has or may get a page.
func lacksHugePages(dir string) bool {
	pools, _ := filepath.Glob(filepath.Join(dir, "hugepages-*"))
	for _, pool := range pools {
		for _, name := range []string{"nr_hugepages", "nr_overcommit_hugepages"} {
			if count, _ := os.ReadFile(filepath.Join(pool, name)); strings.TrimSpace(string(count)) != "0" {
				return false
			}
		}
	}
	return len(pools) > 0
}
