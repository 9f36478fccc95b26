package local

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"ferryman/dbhooks/internal/files"
)

// LoggedFailure is an entry of a data node's error log, or the zero value.
type LoggedFailure struct {
	Code                    int
	Status, message, detail string
	object                  string
}

// causes explains the errors whose own text does not lead to the cause.
var causes = map[int]string{
	2305: "the data node could not reach a majority of the data nodes or the arbitrator",
	2307: "another partition of the cluster was running; writes that this partition accepted are lost",
	2308: "another data node stopped while this one was starting; if this repeats, see that node's errors",
	2315: "the other nodes declared this data node dead after missed heartbeats; a normal restart is enough",
}

func (f LoggedFailure) String() string {
	if f.Code == 0 {
		return ""
	}
	message, _, _ := strings.Cut(f.message, " (")
	text := fmt.Sprintf("NDB error %d: %s: %.300s", f.Code, message, f.detail)
	cause := causes[f.Code]
	if strings.Contains(f.detail+f.object, "automatic memory config") {
		cause = "RonDB has too little memory for its buffers and DataMemory; raise TotalMemoryConfig, or lower " +
			"DataMemory or NumCPUs; the data node's output lists what it needs"
	}
	if cause != "" {
		text += " (" + cause + ")"
	}
	return text
}

// BlamesFiles reports whether NDB says that only an initial restart can help.
func (f LoggedFailure) BlamesFiles() bool {
	const fullDisk, noPermission = 2810, 2805
	return f.Code != fullDisk && f.Code != noPermission && strings.Contains(f.Status, "restart node initial")
}

var errorLogOffset = regexp.MustCompile(`^Current byte-offset of file-pointer is: (\d+)`)

// ParseErrorLog returns the newest entry. The log is a ring, and its first line says where that
// entry ends.
func ParseErrorLog(text string) (f LoggedFailure) {
	if m := errorLogOffset.FindStringSubmatch(text); m != nil {
		if end, err := strconv.Atoi(m[1]); err == nil && end < len(text) && strings.Contains(text[:end], "Time: ") {
			text = text[:end]
		}
	}
	for line := range strings.Lines(text) {
		switch name, value, _ := strings.Cut(strings.TrimSpace(line), ": "); name {
		case "Time":
			f = LoggedFailure{}
		case "Status":
			f.Status = value
		case "Message":
			f.message = value
		case "Error":
			f.Code, _ = strconv.Atoi(value)
		case "Error data":
			f.detail = value
		case "Error object":
			f.object = value
		}
	}
	return f
}

// The agent passes the end of a failing server's output to the engine. A data node has an error log
// of its own.

var (
	managementLine = regexp.MustCompile(`\[MgmtSrvr\] (\w+) +-- (.*)`)
	mysqldLine     = regexp.MustCompile(`\[(\w+)\] \[MY-(\d+)\] \[\w+\] (.*)`)
)

// ManagementError returns the error with which ndb_mgmd's output ends, or "".
func ManagementError(output string) string {
	return files.LastLogError(output, func(line string) (string, bool) {
		m := managementLine.FindStringSubmatch(line)
		if m == nil || m[1] != "ERROR" || strings.Contains(m[2], "missed heartbeat") {
			return "", m != nil
		}
		return m[2], true
	})
}

// MysqldError returns the error for which mysqld has aborted its latest start, or "".
func MysqldError(output string) string {
	const starting, aborting = "010116", "010119"
	// Skip errors that hide the cause: a missing errmsg.sys, and generic data dictionary failures.
	vague := []string{"010338", "010020", "010334"}
	aborted := false
	return files.LastLogError(output, func(line string) (string, bool) {
		m := mysqldLine.FindStringSubmatch(line)
		if m == nil {
			return "", false
		}
		level, code := m[1], m[2]
		switch code {
		case starting:
			return "", true
		case aborting:
			aborted = true
			return "", false
		}
		return m[3], aborted && level == "ERROR" && !slices.Contains(vague, code)
	})
}
