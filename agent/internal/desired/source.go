// Package desired connects the agent to its source of desired state: an api-server or a file.
package desired

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/reconcile"
	"ferryman/agent/source"
	"ferryman/model"
)

// filePoll is how often a desired-state file is checked for changes.
const filePoll = time.Second

// Open returns the configured source and, for an api-server, its host API. Without a source, the
// accepted desired state stays active.
func Open(cfg config.Source, server source.Remote) (source.Source, reconcile.Hosts, error) {
	switch {
	case cfg.File != "":
		return source.NewFile(cfg.File, filePoll), nil, nil
	case cfg.URL != "":
		client, err := source.NewClient(server)
		if err != nil {
			return nil, nil, err
		}
		return client.Desired(), apiServer{client}, nil
	}
	return nil, nil, nil
}

// Remote returns the connection settings of the api-server.
func Remote(cfg config.Source) source.Remote {
	return source.Remote{
		URL: cfg.URL, TokenFile: cfg.TokenFile, CAFile: cfg.CAFile, Interval: cfg.PollInterval.Std(),
	}
}

// apiServer adapts source.Client to reconcile.Hosts.
type apiServer struct{ *source.Client }

func (a apiServer) Current(ctx context.Context) (names []string, minimal bool, err error) {
	hosts, err := a.CurrentHosts(ctx)
	if err != nil {
		return nil, false, err
	}
	for _, h := range hosts {
		names = append(names, h.Address)
	}
	return names, a.Minimal(), nil
}

func (a apiServer) Ask(ctx context.Context, ask reconcile.Ask) error {
	err := a.RequestHosts(ctx, source.HostRequest{
		NumDesiredHosts: ask.Total, RemoveHosts: ask.Remove, LostHosts: ask.Lost, Roles: ask.Roles,
		Term: ask.Term, Generation: ask.Generation, Checked: true, HostOrder: ask.Order,
	})
	if source.Unheard(err) {
		return reconcile.Unheard{Err: err}
	}
	return err
}

// Report returns model.ErrUnsupported if the server ignores reports, so that the leader sends
// fewer.
func (a apiServer) Report(ctx context.Context, r model.Report) error {
	if err := a.Client.Report(ctx, r); err != nil {
		return err
	}
	if a.Minimal() {
		return fmt.Errorf("the api-server does not accept cluster status updates: %w", model.ErrUnsupported)
	}
	return nil
}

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
	declines   bool   // the protection of logical slots, which the digest does not show
	noTLS      bool   // TLSPolicy.Declined, likewise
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
		latest := localFile{raw: raw, generation: a.Document.Generation, digest: a.Digest, edited: file.Edited(),
			declines: a.Document.Database.DeclinesSlotProtection(), noTLS: a.Document.Database.TLS.Declined}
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
// without one, by modification time, or if it adds a setting that the digest does not show.
// Otherwise it returns nil.
func (w *FileWatcher) Offer(active *model.Accepted) []byte {
	switch f := w.latest.Load(); {
	case f == nil || f.digest == "":
	case active == nil,
		!active.Implicit && f.digest == active.Digest && f.declines && !active.Document.Database.DeclinesSlotProtection(),
		f.digest == active.Digest && f.noTLS && active.DefaultTLS,
		active.Implicit && f.digest != active.Digest && f.edited.After(active.At),
		!active.Implicit && f.generation > active.Document.Generation:
		return f.raw
	}
	return nil
}
