package apiserver

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"ferryman/agent/source"
	"ferryman/apiserver/fleet"
	"ferryman/internal/text/redact"
	"ferryman/model"
)

const (
	// look is the polling interval for the file. A change is accepted once two polls agree.
	look = 30 * time.Millisecond
	// maxHold is the maximum duration of a long poll.
	maxHold = time.Minute
	// HeaderProblem is the header of responses to agents that explains why the current file is not
	// being served.
	HeaderProblem = source.HeaderProblem
)

// document is the latest valid content of the file.
type document struct {
	mu      sync.Mutex
	raw     []byte
	etag    string
	about   fleet.Desired
	changed chan struct{} // closed and replaced when raw changes
	notify  func()        // called after any change
}

// parseFile decodes a desired state. It leaves signature verification to the agents.
func parseFile(raw []byte) (model.Document, error) { return source.Read(raw, "") }

// watch follows a single cluster's file until ctx is done. It calls read whenever it has accepted,
// refused or held back the file's content.
func (c *cluster) watch(ctx context.Context, path string, read func()) {
	d, log := &c.document, c.log
	file, name, etag := source.NewFile(path, look), filepath.Base(path), ""
	file.Replaces(c.replaced)
	file.OnHold(func(why string) {
		if c.hold(why); why != "" {
			read()
		}
	})
	for ; ; read() {
		raw, next, err := file.Fetch(ctx, etag)
		if ctx.Err() != nil {
			return
		}
		etag = next
		var parsed model.Document
		if err != nil {
			etag = "" // the file may come back unchanged
		} else {
			parsed, err = parseFile(raw)
		}
		if err != nil {
			log.Error("cannot load the desired state file; still serving the last valid version, if any", "error", err)
			d.refuse(name, err)
			continue
		}
		log.Info("serving the desired state", "bytes", len(raw))
		d.publish(name, raw, parsed)
	}
}

// hold records why a change of the file is not being served yet. An empty why clears the record.
func (c *cluster) hold(why string) {
	d := &c.document
	d.mu.Lock()
	changed := d.about.Pending != cut(why, maxProblem)
	d.about.Pending = cut(why, maxProblem)
	d.mu.Unlock()
	if changed && why != "" {
		c.log.Info("the changed desired state file is not being served yet: " + why)
	}
	if changed {
		c.touch()
	}
}

func (d *document) refuse(file string, err error) {
	defer d.notify()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.about.File, d.about.Error = file, cut(redact.Text(err.Error()), maxProblem)
}

func (d *document) publish(file string, raw []byte, parsed model.Document) {
	defer d.notify()
	digest := sha256.Sum256(raw)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.raw, d.etag = raw, `"`+hex.EncodeToString(digest[:16])+`"`
	d.about = fleet.Desired{File: file, Generation: parsed.Generation, Digest: source.Digest(parsed),
		Signed: source.Signed(raw)}
	close(d.changed)
	d.changed = make(chan struct{})
}

func (d *document) now() (raw []byte, etag, problem string, changed <-chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.raw, d.etag, d.about.Error, d.changed
}

func (d *document) describe() fleet.Desired {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.about
}

// getDesiredState returns the desired state. With ?wait=30s and a current ETag, it responds only
// when the state changes or the wait expires.
func (s *Server) getDesiredState(w http.ResponseWriter, r *http.Request, c *cluster) {
	var hold time.Duration
	if text := r.URL.Query().Get("wait"); text != "" {
		var err error
		if hold, err = time.ParseDuration(text); err != nil || hold < 0 {
			http.Error(w, "the wait parameter must be a duration such as 30s", http.StatusBadRequest)
			return
		}
		hold = min(hold, maxHold)
		allow(w, hold+bodyTimeout)
	}
	over := time.NewTimer(hold)
	defer over.Stop()
	known := r.Header.Get("If-None-Match")
	raw, etag, problem, changed := c.document.now()
	for raw != nil && matches(known, etag) && hold > 0 {
		select {
		case <-changed:
			raw, etag, problem, changed = c.document.now()
			continue
		case <-over.C:
		case <-s.closing:
		case <-r.Context().Done():
		}
		_, _, problem, _ = c.document.now()
		break
	}
	setProblem(w, problem)
	if raw == nil {
		http.Error(w, "no valid desired state is available: "+problem, http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("ETag", etag)
	w.Header().Set("Cache-Control", "no-cache")
	if matches(known, etag) {
		w.WriteHeader(http.StatusNotModified)
		return
	}
	w.Header().Set("Content-Type", "application/yaml")
	_, _ = w.Write(raw) // the client may have disconnected
}

// matches reports whether an If-None-Match header includes etag (RFC 9110, 13.1.2).
func matches(known, etag string) bool {
	for one := range strings.SplitSeq(known, ",") {
		if one = strings.TrimSpace(one); one == "*" || strings.TrimPrefix(one, "W/") == etag {
			return true
		}
	}
	return false
}

func setProblem(w http.ResponseWriter, problem string) {
	w.Header().Del(HeaderProblem)
	if problem != "" {
		w.Header().Set(HeaderProblem, line(problem))
	}
}

const maxProblem = 1000

func cut(text string, size int) string { return strings.ToValidUTF8(text[:min(len(text), size)], "") }

// line converts an error message to a valid header value.
func line(text string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return ' '
		}
		return r
	}, strings.ReplaceAll(cut(text, maxProblem), "\n", "; "))
}
