package redis

import (
	"cmp"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"ferryman/dbhooks"
	"ferryman/model"
)

const (
	logTail        = 64 << 10 // bytes that are searched for an error
	maxErrorLength = 500
)

var (
	// serverLine matches the PID, level and message of a line from the server, not from a child.
	serverLine = regexp.MustCompile(`^(\d+):[MS] .*? ([#*.-]) (.*)`)
	// configError skips the rejected line, which may contain a password.
	configError = regexp.MustCompile(`FATAL CONFIG FILE ERROR.*\n(?:(?:Reading|>>>).*\n)*(.*)`)
	// working matches the lines that make earlier errors obsolete.
	working = regexp.MustCompile(`Ready to accept connections|ready to exit|Finished with success|` +
		`Successful partial resync`)
	failure = regexp.MustCompile(`(?i)fatal|fail|error|can't|cannot|could not|unable|abort|invalid|` +
		`crashed|out of memory|unknown command`)
	// noise includes the attempts of a read-only server to replicate from nobody.
	noise = regexp.MustCompile(`WARNING|Error condition on socket|[Cc]heck (server )?logs|` +
		`Fatal error loading the DB: Invalid`)
	// damagedData matches errors that no other version, module or setting would avoid.
	damagedData = regexp.MustCompile(`^(Wrong signature|Wrong RDB checksum|Internal error in RDB|Invalid AOF manifest|` +
		`(Bad file format|Unexpected end of file) reading the append only file|` +
		`Unable to obtain the AOF file .* No such file|The AOF file .* doesn't exist)`)
)

// parseLog returns the last error of the newest process in the text of a server log, or "".
// damaged reports that the process could not start because its data files are corrupt.
func parseLog(text string) (message string, damaged bool) {
	lines := strings.Split(text, "\n")
	var pid, damage string
	for i, line := range slices.Backward(lines) {
		if strings.Contains(line, "FATAL CONFIG FILE ERROR") && pid == "" {
			if m := configError.FindStringSubmatch(strings.Join(lines[i:], "\n")); m != nil {
				return "invalid configuration: " + m[1], false
			}
		}
		m := serverLine.FindStringSubmatch(line)
		if strings.Contains(line, "is starting oO0") || m != nil && pid != "" && m[1] != pid {
			break
		}
		if m == nil {
			continue
		}
		pid = m[1]
		switch said := m[3]; {
		case working.MatchString(said):
			return message, false
		case m[2] != "#" || noise.MatchString(said):
		case unsuitedSnapshot.MatchString(said):
			return said, false
		case damagedData.MatchString(said):
			damage = said
		case message == "" && failure.MatchString(said):
			message = said
		}
	}
	return cmp.Or(damage, message), damage != ""
}

func shorten(message string) string {
	return strings.ToValidUTF8(message[:min(len(message), maxErrorLength)], "?")
}

// LastError returns the last error in the output of a server that is down or cannot replicate, or
// "". Only the caller can read that output, so the engine remembers the finding for Status.
func (e *Engine) LastError(output string) string {
	message, damaged := parseLog(output)
	e.mu.Lock()
	e.output = outputError{shorten(message), damaged}
	e.mu.Unlock()
	if message == "" {
		message, _ = parseLog(e.readLogFile())
	}
	return shorten(message)
}

// outputError is the last result of LastError.
type outputError struct {
	message string
	damaged bool
}

// describeDown adds why a server is down, and whether a clone would help. It never blames the data
// of the current primary, which no other node can replace.
func (e *Engine) describeDown(st state, out *model.Instance) {
	e.mu.Lock()
	found := e.output
	e.mu.Unlock()
	if found.message == "" {
		found.message, found.damaged = parseLog(e.readLogFile())
	}
	if parameters, err := e.parameters(); err == nil {
		if _, err := e.startsFromAOF(parameters); err != nil { // no server is started to log it
			found = outputError{err.Error(), true}
		}
	}
	out.LastError = shorten(found.message)
	if !found.damaged || !out.Initialised || !e.hasFiles() {
		return
	}
	cluster, err := dbhooks.ReadClusterInfo(e.cfg.Dir)
	out.Reason = "Redis cannot load its data files: " + out.LastError
	out.Diverged = err == nil && st.RunID != "" && (!st.Primary || st.Epoch < cluster.Epoch)
}

// readLogFile returns the end of the server's log file, or "" if it has none.
func (e *Engine) readLogFile() string {
	lines, _ := readDirectives(filepath.Join(e.cfg.Dir, configName))
	path := logLinkName
	if d, set := lastDirective(lines, "logfile"); set {
		path = d.value()
	}
	if !filepath.IsAbs(path) {
		path = filepath.Join(e.cfg.Dir, path)
	}
	file, err := os.Stat(path)
	if err != nil || !file.Mode().IsRegular() {
		return ""
	}
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer f.Close()
	text, _ := io.ReadAll(io.NewSectionReader(f, max(0, file.Size()-logTail), logTail))
	return string(text)
}
