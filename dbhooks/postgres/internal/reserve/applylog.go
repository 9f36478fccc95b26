package reserve

import (
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"ferryman/dbhooks/postgres/internal/report"
)

// No view has the errors of apply workers, so the reserve logs to a file that the agent reads.
const (
	logName    = "reserve.log"
	logPrefix  = "%m [%p] %n %e %b: "
	maxLogSize = 16 << 20
	// errorLifetime is how long an error counts. A worker that fails is restarted within that time.
	errorLifetime = 3 * time.Second
)

var workerError = regexp.MustCompile(`(?m)\] ([0-9.]+) (\w{5}) logical replication (?:apply )?worker: ERROR:  (.*)$`)

// applyErrors are the latest errors of the apply workers.
type applyErrors struct {
	connection string // may pass by itself
	change     string // a change cannot be applied, so none after it will be
}

func parseApplyErrors(log string, since time.Time) (found applyErrors) {
	const longest = 300
	for _, m := range workerError.FindAllStringSubmatch(log, -1) {
		seconds, _ := strconv.ParseFloat(m[1], 64) // zero is too old
		text := m[3]
		if len(text) > longest {
			text = strings.ToValidUTF8(text[:longest], "") + "..."
		}
		// An error of the WAL sender arrives with this text, and those of a shutdown are among
		// them.
		remote := strings.HasPrefix(m[2], "08") || strings.HasPrefix(text, "could not connect") ||
			strings.Contains(text, "WAL stream")
		switch {
		case time.UnixMilli(int64(seconds * 1000)).Before(since):
		case remote:
			found.connection = text
		default:
			found.change = text
		}
	}
	return found
}

func (e applyErrors) losses() []string {
	if e.change == "" {
		return nil
	}
	return report.List("all changes in one database since one that the reserve cannot apply (%s)", []string{e.change})
}

// recentErrors reads the end of the reserve's log, and keeps the log from growing without bounds.
func (m *Manager) recentErrors() applyErrors {
	const tail = 64 << 10
	f, err := os.OpenFile(filepath.Join(m.dir, logName), os.O_RDWR, 0)
	if err != nil {
		return applyErrors{} // the slots still show that nothing is applied
	}
	defer f.Close()
	size, _ := f.Seek(0, io.SeekEnd)
	text, _ := io.ReadAll(io.NewSectionReader(f, max(0, size-tail), tail))
	if size > maxLogSize {
		_ = f.Truncate(0) // the next call tries again
	}
	since := time.Now().Add(-errorLifetime)
	if m.repaired.After(since) {
		since = m.repaired
	}
	return parseApplyErrors(string(text), since)
}
