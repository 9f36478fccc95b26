package redis

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"

	"ferryman/internal/host/proc"
)

// logLinkName is a link in the data directory to the log file that logArguments chose. Only the
// server's own unit can choose: the agent's unit mounts the log directory read-only.
const logLinkName = "ferryman-server.log"

var debianUnit = regexp.MustCompile(`/(redis|valkey)-server(?:@([\w.-]+))?\.service$`)

// debianLogFile returns the file that Debian's package rotates for the unit with one of the given
// control groups, or "" for any other unit.
func debianLogFile(cgroups []string) string {
	for _, group := range cgroups {
		if m := debianUnit.FindStringSubmatch(group); m != nil && m[2] == "" {
			return fmt.Sprintf("/var/log/%s/%[1]s-server.log", m[1])
		} else if m != nil {
			return fmt.Sprintf("/var/log/%s/%[1]s-server-%s.log", m[1], m[2])
		}
	}
	return ""
}

// unitLogFile returns the log file of the unit in which this process runs, or "".
func unitLogFile() string {
	cgroups, _ := proc.Cgroups(os.Getpid())
	return debianLogFile(cgroups)
}

// logArguments makes the server log to path, unless the user has set logfile. The agent may not
// read the journal, and without the log it cannot tell that data files are corrupt.
//
// Redirecting the output would not survive a rotation, which renames the file. The arguments stay
// out of the configuration file, which must be the same whichever unit generates it, or a start
// would fail on a full disk.
func (e *Engine) logArguments(path string) []string {
	link := filepath.Join(e.cfg.Dir, logLinkName)
	_ = os.Remove(link) // an earlier process's log must not explain the next failure
	if path == "" {
		return nil
	}
	lines, err := readDirectives(filepath.Join(e.cfg.Dir, configName))
	if _, set := lastDirective(lines, "logfile"); set || err != nil {
		return nil
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o640)
	if err != nil {
		return nil // Redis refuses to start with a log file that it cannot open
	}
	f.Close()
	_ = os.Symlink(path, link) // without it, only the diagnosis is lost
	args := []string{"--logfile", path}
	if _, set := lastDirective(lines, "syslog-enabled"); !set {
		args = append(args, "--syslog-enabled", "yes") // support bundles read the journal
	}
	return args
}
