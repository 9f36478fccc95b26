package ndb

import (
	"regexp"
	"slices"
	"strings"
)

// The agent passes the end of a failing server's output to LastError. A data node has an error log
// of its own.

var (
	managementLine = regexp.MustCompile(`\[MgmtSrvr\] (\w+) +-- (.*)`)
	mysqldLine     = regexp.MustCompile(`\[(\w+)\] \[MY-(\d+)\] \[\w+\] (.*)`)
)

// LastError returns the error with which ndb_mgmd's output ends, or "".
func (*managementNode) LastError(output string) string {
	all := managementLine.FindAllStringSubmatch(output, -1)
	if n := len(all) - 1; n >= 0 && all[n][1] == "ERROR" && !strings.Contains(all[n][2], "missed heartbeat") {
		return all[n][2]
	}
	return ""
}

// LastError returns the error for which mysqld has aborted its latest start, or "".
func (*sqlNode) LastError(output string) (fatal string) {
	const starting, aborting = "010116", "010119"
	// Skip errors that hide the cause: a missing errmsg.sys, and generic data dictionary failures.
	vague := []string{"010338", "010020", "010334"}
	var last string
	for _, line := range mysqldLine.FindAllStringSubmatch(output, -1) {
		switch level, code := line[1], line[2]; {
		case code == starting:
			last, fatal = "", ""
		case code == aborting:
			fatal = last
		case level == "ERROR" && !slices.Contains(vague, code):
			last = line[3]
		}
	}
	return fatal
}
