package desired

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"ferryman/agent/source"
	"ferryman/model"
)

// FileWatcher follows this node's own desired-state file and offers it to the leader, so that
// operators can edit the file on any node.
type FileWatcher struct {
	Path  string
	Parse func([]byte) (model.Accepted, error)
	// Changed is called after the file has been read.
	Changed func()
	// Accepted, if set, returns the accepted desired state, or nil.
	Accepted func() *model.Document

	latest atomic.Pointer[localFile]
	held   atomic.Value // string: why the file's new content may be incomplete
}

type localFile struct {
	raw        []byte
	generation uint64
	digest     string
	edited     time.Time
	problem    string // why it cannot be parsed
}

// Run follows the file until ctx is done. It returns at once if Path is empty.
func (w *FileWatcher) Run(ctx context.Context) {
	if w.Path == "" {
		return
	}
	file, etag := source.NewFile(w.Path, filePoll), ""
	file.Replaces(w.Accepted)
	file.OnHold(func(why string) {
		w.held.Store(why)
		w.Changed()
	})
	for ctx.Err() == nil {
		raw, next, err := file.Fetch(ctx, etag)
		if err != nil {
			continue // the next Fetch blocks until the error changes
		}
		etag = next
		a, err := w.Parse(raw)
		latest := localFile{raw: raw, generation: a.Document.Generation, digest: a.Digest, edited: file.Edited()}
		if errors.As(err, new(source.Problem)) {
			latest.problem = fmt.Sprintf("%s on this node cannot be read: %v", w.Path, err)
		}
		w.latest.Store(&latest)
		w.Changed()
	}
}

// Problem returns why the file cannot be used, or "".
func (w *FileWatcher) Problem() string {
	if why, _ := w.held.Load().(string); why != "" {
		return fmt.Sprintf("%s on this node is not being used yet: %s", w.Path, why)
	}
	if f := w.latest.Load(); f != nil {
		return f.problem
	}
	return ""
}

// Offer returns the file's content if it is newer than active, by generation or, for documents
// without one, by modification time. Otherwise it returns nil.
func (w *FileWatcher) Offer(active *model.Accepted) []byte {
	switch f := w.latest.Load(); {
	case f == nil || f.digest == "":
	case active == nil,
		active.Implicit && f.digest != active.Digest && f.edited.After(active.At),
		!active.Implicit && f.generation > active.Document.Generation:
		return f.raw
	}
	return nil
}
