package ndb

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"ferryman/dbhooks/internal/logerror"
	"ferryman/internal/host/proc"
)

// failure is an entry of a data node's error log, or the zero value.
type failure struct {
	code                    int
	status, message, detail string
}

// causes explains the errors whose own text does not lead to the cause.
var causes = map[int]string{
	2305: "the data node could not reach a majority of the data nodes or the arbitrator",
	2307: "another partition of the cluster was running; writes that this partition accepted are lost",
	2308: "another data node stopped while this one was starting; if this repeats, see that node's errors",
	2315: "the other nodes declared this data node dead after missed heartbeats; a normal restart is enough",
}

func (f failure) String() string {
	if f.code == 0 {
		return ""
	}
	message, _, _ := strings.Cut(f.message, " (")
	text := fmt.Sprintf("NDB error %d: %s: %.300s", f.code, message, f.detail)
	if cause := causes[f.code]; cause != "" {
		text += " (" + cause + ")"
	}
	return text
}

// blamesFiles reports whether NDB says that only an initial restart can help.
func (f failure) blamesFiles() bool {
	const fullDisk, noPermission = 2810, 2805
	return f.code != fullDisk && f.code != noPermission && strings.Contains(f.status, "restart node initial")
}

// lastFailure returns the error with which the node's most recent process exited.
func (d *dataNode) lastFailure(v snapshot, id int) failure {
	path := d.path(fmt.Sprintf("ndb_%d_error.log", id))
	if info, err := os.Stat(path); err != nil || info.ModTime().Before(v.launch.At) {
		return failure{}
	}
	text, _ := os.ReadFile(path)
	return parseErrorLog(string(text))
}

var errorLogOffset = regexp.MustCompile(`^Current byte-offset of file-pointer is: (\d+)`)

// parseErrorLog returns the newest entry. The log is a ring, and its first line says where that
// entry ends.
func parseErrorLog(text string) (f failure) {
	if m := errorLogOffset.FindStringSubmatch(text); m != nil {
		if end, err := strconv.Atoi(m[1]); err == nil && end < len(text) && strings.Contains(text[:end], "Time: ") {
			text = text[:end]
		}
	}
	for line := range strings.Lines(text) {
		switch name, value, _ := strings.Cut(strings.TrimSpace(line), ": "); name {
		case "Time":
			f = failure{}
		case "Status":
			f.status = value
		case "Message":
			f.message = value
		case "Error":
			f.code, _ = strconv.Atoi(value)
		case "Error data":
			f.detail = value
		}
	}
	return f
}

// Diagnose returns the error with which the last start failed.
func (d *dataNode) Diagnose(context.Context) string {
	v, err := d.snapshot()
	if err != nil {
		return ""
	}
	return d.whyExited(v, d.id(v))
}

// whyExited returns the known cause of the last process's exit, or "". A node that is killed for
// lack of memory logs nothing, so the only trace is the kernel's count of such kills.
func (d *dataNode) whyExited(v snapshot, id int) string {
	if failure := d.lastFailure(v, id); failure.code != 0 {
		return failure.String() + d.explainPaths(v, id, failure)
	}
	before := v.launch.OOMKills
	if seen := d.seen.Load(); seen.asked.After(v.launch.At) {
		before = seen.kills
	}
	if now := proc.OOMKills(); before == nil || now == nil || *now <= *before {
		return ""
	}
	return "the host ran out of memory, and the kernel's OOM killer probably killed the data node; see " +
		"`journalctl -k`, and lower DataMemory or free some memory"
}

// The agent passes the end of a failing server's output to LastError. A data node has an error log
// of its own.

var (
	managementLine = regexp.MustCompile(`\[MgmtSrvr\] (\w+) +-- (.*)`)
	mysqldLine     = regexp.MustCompile(`\[(\w+)\] \[MY-(\d+)\] \[\w+\] (.*)`)
)

// LastError returns the error with which ndb_mgmd's output ends, or "".
func (*managementNode) LastError(output string) string {
	return logerror.Last(output, func(line string) (string, bool) {
		m := managementLine.FindStringSubmatch(line)
		if m == nil || m[1] != "ERROR" || strings.Contains(m[2], "missed heartbeat") {
			return "", m != nil
		}
		return m[2], true
	})
}

// LastError returns the error for which mysqld has aborted its latest start, or "".
func (*sqlNode) LastError(output string) string {
	const starting, aborting = "010116", "010119"
	// Skip errors that hide the cause: a missing errmsg.sys, and generic data dictionary failures.
	vague := []string{"010338", "010020", "010334"}
	aborted := false
	return logerror.Last(output, func(line string) (string, bool) {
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
