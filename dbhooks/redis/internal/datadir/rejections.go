package datadir

import (
	"encoding/json"
	"errors"
	"path/filepath"

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/redis/internal/info"
	"ferryman/internal/host/atomicfile"
)

// A replica that cannot run a replicated command logs that, counts it in INFO, and advances its
// offset as usual. The count is lost by a restart and by CONFIG RESETSTAT, and the gap is not.

const rejectionsName = "ferryman-rejections.json"

// ErrIncomplete describes a server for which info.Incomplete is set.
var ErrIncomplete = errors.New("this replica has rejected replicated writes and lacks their data (see the CRITICAL " +
	"lines in the Redis log); give it the primary's commands, modules and databases, restart Redis with " +
	"systemctl if that takes a restart, and run `ferryman reinit` for this node")

// rejections is what is known about the errors that Redis counts as unexpected_error_replies.
type rejections struct {
	Incomplete bool `json:"incomplete,omitempty"`
	// Harmless is the count that the process RunID had when it last was not replicating.
	Harmless uint64 `json:"harmless,omitempty"`
	RunID    string `json:"runID,omitempty"`
}

func (d *Dir) loadRejections() (r rejections) {
	if files.ReadJSON(filepath.Join(d.path, rejectionsName), &r) != nil {
		return rejections{Incomplete: true} // the file is all that would show it
	}
	return r
}

// IsIncomplete reports whether the data are known to lack replicated writes.
func (d *Dir) IsIncomplete() bool { return d.loadRejections().Incomplete }

// NoteRejections records that a replica has rejected writes, and sets info.Incomplete.
func (d *Dir) NoteRejections(in info.Fields) {
	known, count := d.loadRejections(), in.Number("unexpected_error_replies")
	if known.RunID != in["run_id"] {
		known.Harmless, known.RunID = 0, in["run_id"]
	}
	if !known.Incomplete && count != known.Harmless {
		reset := count < known.Harmless
		known.Harmless, known.Incomplete = count, in.Upstream() != "" && (!reset || count > 0)
		if st, _ := d.LoadState(); st.RunID != "" { // nothing is written before an adoption
			text, _ := json.Marshal(known)
			_ = files.Ensure(filepath.Join(d.path, rejectionsName), text, 0o600) // the next INFO retries
		}
	}
	if known.Incomplete {
		in[info.Incomplete] = "1"
	}
}

// ForgetRejections declares the data complete, because they are being replaced or have become the
// primary's. A running server must not be replicating, and its INFO must be read before it does.
func (d *Dir) ForgetRejections() error {
	return atomicfile.Remove(filepath.Join(d.path, rejectionsName))
}
