package onhost

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"ferryman/agent/config"
	"ferryman/agent/database"
	"ferryman/model"
)

// LogQuery selects the end of a log.
type LogQuery struct {
	// Database selects the server logs of the node's databases instead of Ferryman's log.
	Database bool `json:"database,omitempty"`
	Lines    int  `json:"lines"`
}

// ReadLogs returns the end of the logs as a bundle would have them. Several get a heading each.
func ReadLogs(ctx context.Context, cfg config.Config, q LogQuery) (out []byte, _ error) {
	// Redaction is slow, so it gets only the lines from which a secret could reach the result.
	const longestSecret = 200
	b := &BundleWriter{secrets: secretsOf(cfg), lines: q.Lines + longestSecret}
	switch {
	case !q.Database:
		b.collectOwnLog(ctx, cfg)
	case len(cfg.All()) == 0:
		return nil, fmt.Errorf("%w: %s runs no database", model.ErrRefused, cfg.Node.Name)
	default:
		b.collectServerLogs(ctx, cfg)
	}
	for _, f := range b.files {
		if len(b.files) > 1 {
			out = fmt.Appendf(out, "==> %s <==\n", f.name)
		}
		out = append(append(out, lastLines(f.raw, q.Lines)...), '\n')
	}
	if len(b.Missing) > 0 { // without %w, because a missing file is not a missing socket
		return out, fmt.Errorf("cannot read the log on %s: %v", cfg.Node.Name, errors.Join(b.Missing...))
	}
	return out, nil
}

// lastLines returns the last n lines of text, without the final newline.
func lastLines(text []byte, n int) []byte {
	lines := bytes.Split(bytes.TrimSuffix(text, []byte("\n")), []byte("\n"))
	return bytes.Join(lines[max(0, len(lines)-max(0, n)):], []byte("\n"))
}

func (b *BundleWriter) collectOwnLog(ctx context.Context, cfg config.Config) {
	b.addJournal(ctx, "ferryman.log", cfg.Instance.AgentUnit(), cfg.Instance.GuardUnit(), cfg.Instance.PoolerUnit(),
		cfg.Instance.InstallerPrefix()+"*.service")
}

// collectServerLogs adds each server's output, and then its own log files.
func (b *BundleWriter) collectServerLogs(ctx context.Context, cfg config.Config) {
	for _, db := range cfg.All() {
		name := logOf(cfg, db)
		if db.Unit != "" {
			b.addJournal(ctx, name, db.Unit)
		}
		b.collectPart(ctx, name, func(_ context.Context, b *BundleWriter) {
			if db.Unit == "" {
				b.tail(name, filepath.Join(cfg.DataDir, db.Slot+".log"))
			}
			for _, path := range database.LogFiles(db) {
				b.addServerLog(strings.TrimSuffix(name, ".log")+"/"+filepath.Base(path), path, cfg.DataDir)
			}
		})
	}
}

// addServerLog adds the end of path, if that is a regular file. The database's user, who owns
// agentDir, chooses the path, so root must not read another user's file for it.
func (b *BundleWriter) addServerLog(name, path, agentDir string) {
	if info, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) || err == nil && !info.Mode().IsRegular() {
		return
	}
	f, err := os.Open(path)
	if err != nil {
		b.text(name, nil, err)
		return
	}
	defer f.Close()
	if os.Geteuid() == 0 && ownerOf(f.Stat()) != ownerOf(os.Stat(agentDir)) {
		b.text(name, nil, fmt.Errorf("%s does not belong to the owner of %s; read it yourself", path, agentDir))
		return
	}
	raw, err := readTail(f)
	b.text(name, raw, err)
}

// ownerOf returns the user ID in the result of a Stat, or -1.
func ownerOf(info fs.FileInfo, err error) int {
	if err != nil {
		return -1
	}
	return int(info.Sys().(*syscall.Stat_t).Uid)
}
