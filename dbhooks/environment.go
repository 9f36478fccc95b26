package dbhooks

import (
	"maps"
	"regexp"
	"slices"
	"strings"
)

// notInherited matches the agent's settings, which can hold secrets, and the variables through
// which systemd talks to one particular process.
var notInherited = regexp.MustCompile(`^(FERRYMAN_.*|NOTIFY_SOCKET|WATCHDOG_(PID|USEC)|` +
	`LISTEN_(PID|FDS|FDNAMES)|INVOCATION_ID|JOURNAL_STREAM|SYSTEMD_EXEC_PID)$`)

// InheritEnvironment returns the environment for a database server: the variables in inherited,
// usually os.Environ(), overridden by those in own. The PATH in own is only a default. Within each
// list, the last value of a variable wins.
func InheritEnvironment(inherited, own []string) []string {
	merged := map[string]string{}
	for _, variable := range inherited {
		if name, _, ok := strings.Cut(variable, "="); ok && !notInherited.MatchString(name) {
			merged[name] = variable
		}
	}
	_, hasPath := merged["PATH"]
	for _, variable := range own {
		if name, _, _ := strings.Cut(variable, "="); name != "PATH" || !hasPath {
			merged[name] = variable
		}
	}
	return slices.Sorted(maps.Values(merged))
}
