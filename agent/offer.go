package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"ferryman"
	"ferryman/agent/source"
)

// offered is what this node's own file holds: nobody has to know who leads to
// edit the desired state.
type offered struct {
	raw        []byte
	generation uint64
	digest     string
	edited     time.Time
	problem    string // why it cannot be read
}

// offer follows the node's own file, for whoever leads.
func (n *node) offer(ctx context.Context) {
	if !n.files() {
		return
	}
	file, etag := source.NewFile(n.cfg.Source.File, filePoll), ""
	for ctx.Err() == nil {
		raw, next, err := file.Fetch(ctx, etag)
		if err != nil {
			continue // it looks past this error from now on
		}
		etag = next
		a, err := n.trust.Parse(raw)
		own := offered{raw: raw, generation: a.Document.Generation, digest: a.Digest, edited: file.Edited()}
		if errors.As(err, new(source.Problem)) {
			own.problem = fmt.Sprintf("%s on this node cannot be read: %v", n.cfg.Source.File, err)
		}
		n.own.Store(&own)
		n.board.look()
	}
}

// files tells that the desired state is in files of the nodes.
func (n *node) files() bool { return n.cfg.Source.File != "" && n.deps.Source == nil }

// newer is the document of this node's file, where that is newer than s has it:
// by its generation, or by the file's time where documents name none.
func (n *node) newer(s ferryman.State) []byte {
	own, a := n.own.Load(), s.Accepted
	switch {
	case own == nil || own.digest == "":
		return nil
	case a == nil,
		a.Implicit && own.digest != a.Digest && own.edited.After(a.At),
		!a.Implicit && own.generation > a.Document.Generation:
		return own.raw
	}
	return nil
}
