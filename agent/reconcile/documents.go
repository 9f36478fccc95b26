package reconcile

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io/fs"
	"time"

	"ferryman/agent/state"
	"ferryman/internal/text/redact"
	"ferryman/model"
)

// document is a desired state fetched from the source, parsed as far as possible.
type document struct {
	accepted model.Accepted
	err      error // why it cannot be parsed
	// edited is the modification time of a file that already existed when this node became leader.
	edited time.Time
}

// stale reports whether a node's file is older than the accepted desired state. It compares
// generations, or times if the documents have no generation.
func (d *document) stale(a *model.Accepted) bool {
	switch g := d.accepted.Document.Generation; {
	case d.err != nil || a == nil:
		return false
	case a.Implicit:
		return !d.edited.IsZero() && !d.edited.After(a.At)
	case d.accepted.Digest == a.Digest && a.Document.Database.DeclinesSlotProtection():
		return !d.accepted.Document.Database.DeclinesSlotProtection() // or the nodes' files would take turns
	default:
		return g > 0 && g < a.Document.Generation
	}
}

// fetch polls the source for the desired state while this node is the leader. A failure of the
// source only shows up in the status.
func (t *term) fetch() {
	etag, retry := "", retryFirst
	for t.ctx.Err() == nil {
		raw, next, err := t.Source.Fetch(t.ctx, etag)
		if t.ctx.Err() != nil {
			return
		}
		if err != nil {
			text := err.Error()
			// A missing file is no error once a desired state is accepted: only one node needs it.
			if s, _ := t.Store.State(); t.Files && s.Accepted != nil && errors.Is(err, fs.ErrNotExist) {
				text = ""
			}
			if !t.enqueue(func(t *term) { t.sourceFailed(text) }) {
				return
			}
			select {
			case <-time.After(retry):
			case <-t.ctx.Done():
				return
			}
			retry = min(2*retry, retryLast)
			etag = "" // the next response matters even if the document is unchanged
			continue
		}
		d := t.read(raw)
		if f, ok := t.Source.(interface{ Edited() time.Time }); ok && etag == "" {
			d.edited = f.Edited()
		}
		etag, retry = next, retryFirst
		if !t.enqueue(func(t *term) {
			t.sourceFailed("")
			if t.pending != nil {
				t.offer = "" // this may replace a pending offer, so accept that offer again
			}
			t.view.Source.Generation, t.view.Source.Answered = d.accepted.Document.Generation, time.Now()
			t.pending, t.changed = d, true
		}) {
			return
		}
	}
}

// offered queues the desired state that a node found in its own file. Repeats are ignored.
func (t *term) offered(raw []byte) {
	if !t.Files || t.pending != nil || len(raw) == 0 || string(raw) == t.offer {
		return
	}
	t.offer, t.pending, t.changed = string(raw), t.read(raw), true
	t.view.Source.Generation = t.pending.accepted.Document.Generation
}

func (t *term) read(raw []byte) *document {
	a, err := t.Parse(raw)
	if a.Digest == "" {
		sum := sha256.Sum256(raw)
		a.Digest = hex.EncodeToString(sum[:])
	}
	return &document{accepted: a, err: err}
}

// seenSource returns the state of the source for a report.
func (t *term) seenSource() model.SourceView {
	v := t.view.Source
	v.Error = t.sourceErr
	if s, ok := t.Source.(responseTimer); ok {
		v.Answered = s.Answered()
	}
	return v
}

func (t *term) sourceFailed(text string) {
	if text == t.sourceErr {
		return
	}
	if text != "" && t.sourceErr == "" {
		t.log.Warn("the desired state cannot be fetched; the last accepted one remains in effect", "error", text)
	} else if text == "" {
		t.log.Info("the source of the desired state is reachable again")
	}
	t.sourceErr, t.changed = text, true
}

// judge accepts or rejects the most recently fetched desired state. It reports whether it proposed
// a command, in which case s is out of date. A rejection is committed only if it is new, and at
// most once per refuseEvery, so that a source cannot flood the Raft log.
func (t *term) judge(s model.State, now time.Time) bool {
	d := t.pending
	if d == nil {
		return false
	}
	if d.err == nil && s.Accepted != nil && s.Accepted.Digest == d.accepted.Digest &&
		!t.renewsSignatures(*s.Accepted, d.accepted) && !state.ChangesBeyondDigest(s, d.accepted) {
		t.pending, t.restored = nil, !t.Files // another node's file may be the rejected one
		return false
	}
	t.restored = false
	if t.Files && d.stale(s.Accepted) {
		t.pending = nil
		return false
	}
	cmd := state.Command{At: now, Accept: &d.accepted}
	err := d.err
	if err == nil {
		_, _, err = state.Apply(s, cmd)
		err = cmp.Or(err, state.CheckOmissions(s, d.accepted.Document), state.CheckApplicable(s, t.view, d.accepted.Document))
	}
	if err != nil {
		r := model.Refusal{Digest: d.accepted.Digest, Reason: redact.Text(reason(err))}
		if old := s.Refused; old != nil && old.Digest == r.Digest && old.Reason == r.Reason {
			t.pending = nil
			return false
		}
		if next := t.refusedAt.Add(refuseEvery); now.Before(next) {
			t.scheduleRound(next)
			return false
		}
		cmd = state.Command{At: now, Refuse: &r}
	}
	if err := t.propose(cmd); err != nil {
		if errors.Is(err, model.ErrRefused) {
			t.scheduleRound(now) // the state changed in the meantime, so evaluate the document again
		} else {
			t.log.Warn("could not commit the desired state to the Raft log; retrying", "error", err)
			t.scheduleRound(now.Add(retryFirst))
		}
		return true
	}
	t.pending = nil
	if cmd.Refuse != nil {
		t.refusedAt = now
	}
	return true
}

func (t *term) renewsSignatures(old, now model.Accepted) bool {
	return t.Renews != nil && t.Renews(old, now)
}
