package postgres

import (
	"context"
	"errors"
	"path/filepath"
)

// archiveIsAhead reports whether the archive has the segment that a stopped primary would write
// next, as it does after a file system snapshot was restored.
func (e *Engine) archiveIsAhead(ctx context.Context, data string) bool {
	ctx, cancel := context.WithTimeout(ctx, timelineCheckTimeout)
	defer cancel()
	own, err := e.held(ctx)
	if err != nil {
		return false
	}
	l, err := openWAL(filepath.Join(data, walDir))
	if err != nil {
		return false
	}
	defer l.Close()
	command, _ := e.userSetting(data, "archive_command") // restore_command may still find it
	q := archiveQueue{e, archiver{Command: command, SegmentSize: l.segment}, &process{data: data}}
	return q.isArchived(ctx, segmentName(own.timeline, own.at, l.segment))
}

// prepareFork makes the next start replay only the local WAL and then begin a new timeline.
func (e *Engine) prepareFork(data string) error {
	err := errors.Join(reserveTimelines(data, e.clusterTimeline(data)),
		generate(filepath.Join(e.cfg.Dir, fetchModeName), []byte(fetchFork+"\n")))
	if err != nil {
		return err
	}
	return keepFile(filepath.Join(data, recoverySignal), nil)
}
