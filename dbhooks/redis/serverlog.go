package redis

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/redis/internal/conf"
	"ferryman/dbhooks/redis/internal/datadir"
	"ferryman/dbhooks/redis/internal/rdb"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

// serverLog is the log of the local server.
type serverLog struct {
	cfg dbhooks.Config
	dir *datadir.Dir

	output locked.Value[outputError]
}

func newServerLog(cfg dbhooks.Config, dir *datadir.Dir) *serverLog {
	return &serverLog{cfg: cfg, dir: dir}
}

var (
	// serverLine matches the PID, level and message of a line from the server, not from a child.
	serverLine = regexp.MustCompile(`^(\d+):[MS] .*? ([#*.-]) (.*)`)
	// configError captures why a line was rejected, but not the line, which may hold a password.
	configError = regexp.MustCompile(`FATAL CONFIG FILE ERROR.*\n(?:(?:Reading|>>>).*\n)*(.*)`)
	// working matches the lines that make earlier errors obsolete.
	working = regexp.MustCompile(`Ready to accept connections|ready to exit|Finished with success|` +
		`Successful partial resync`)
	failure = regexp.MustCompile(`(?i)fatal|fail|error|can't|cannot|could not|unable|abort|invalid|` +
		`crashed|out of memory|unknown command`)
	// noise includes a read-only server's attempts to replicate from the placeholder address.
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
				if strings.Contains(m[0], ">>> 'tls-") && strings.HasPrefix(m[1], "Bad directive") {
					return "the server does not know a TLS setting; install a build with TLS, or set database.tls.managed to false", false
				}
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
		case rdb.Unsuited.MatchString(said):
			return said, false
		case damagedData.MatchString(said):
			damage = said
		case message == "" && failure.MatchString(said):
			message = said
		}
	}
	return cmp.Or(damage, message), damage != ""
}

// LastError implements redis.Engine.LastError.
func (l *serverLog) LastError(output string) string {
	message, damaged := parseLog(output)
	l.output.Store(outputError{files.ShortenLogError(message), damaged})
	if message == "" {
		message, _ = parseLog(l.readLogFile())
	}
	return files.ShortenLogError(message)
}

// Forget discards the finding of LastError, which is not called for a server that works.
func (l *serverLog) Forget() { l.output.Store(outputError{}) }

// outputError is the last result of LastError.
type outputError struct {
	message string
	damaged bool
}

// DescribeDown adds why a server is down, and whether a clone would help. It never blames the data
// of the current primary, which no other node can replace.
func (l *serverLog) DescribeDown(st datadir.State, out *model.Instance) {
	found := l.output.Load()
	if found.message == "" {
		found.message, found.damaged = parseLog(l.readLogFile())
	}
	if parameters, err := l.dir.Parameters(); err == nil {
		if _, err := l.dir.StartsFromAOF(parameters); err != nil { // no server is started to log it
			found = outputError{err.Error(), true}
		}
	}
	out.LastError = files.ShortenLogError(found.message)
	if !found.damaged || !out.Initialised || !l.dir.HasFiles() {
		return
	}
	cluster, err := dbhooks.ReadClusterInfo(l.cfg.Dir)
	out.Reason = "Redis cannot load its data files: " + out.LastError
	out.Diverged = err == nil && st.RunID != "" && (!st.Primary || st.Epoch < cluster.Epoch)
}

// readLogFile returns the end of the server's log file, or "" if it has none.
func (l *serverLog) readLogFile() string { return files.LogTail(l.File()) }

// File returns the path of the server's log file. If it has none, no regular file has that path.
func (l *serverLog) File() string {
	lines, _ := conf.Read(filepath.Join(l.cfg.Dir, conf.FileName))
	path := logLinkName
	if d, set := conf.Last(lines, "logfile"); set {
		path = d.Value()
	}
	if !filepath.IsAbs(path) {
		path = filepath.Join(l.cfg.Dir, path)
	}
	return path
}

// logLinkName is a link in the data directory to the log file that Arguments chose. Only the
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

// Arguments makes the server log to path, unless the user has set logfile. The agent may not
// read the journal, and without the log it cannot tell that data files are corrupt.
//
// Redirecting the output would not survive a rotation, which renames the file. The arguments stay
// out of the configuration file, which must be the same whichever unit generates it, or a start
// would fail on a full disk.
func (l *serverLog) Arguments(path string) []string {
	link := filepath.Join(l.cfg.Dir, logLinkName)
	_ = os.Remove(link) // an earlier process's log must not explain the next failure
	if path == "" {
		return nil
	}
	lines, err := conf.Read(filepath.Join(l.cfg.Dir, conf.FileName))
	if _, set := conf.Last(lines, "logfile"); set || err != nil {
		return nil
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o640)
	if err != nil {
		return nil // Redis refuses to start with a log file that it cannot open
	}
	f.Close()
	_ = os.Symlink(path, link) // without it, only the diagnosis is lost
	args := []string{"--logfile", path}
	if _, set := conf.Last(lines, "syslog-enabled"); !set {
		args = append(args, "--syslog-enabled", "yes") // support bundles read the journal
	}
	return args
}
