package ndb

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	// failuresFile records a data node's failed starts, until the node is seen STARTED.
	failuresFile = "ferryman-failures.json"
	// persistentFailures is the number of equal failures after which a plain restart will not help.
	persistentFailures = 3
)

// failures describes the latest consecutive exits of a data node that had the same cause.
type failures struct {
	Count int    `json:"count"`
	Code  int    `json:"code"` // 0 for an out-of-memory kill
	Text  string `json:"text"`
	// Permanent reports that NDB blames the configuration or the host.
	Permanent bool `json:"permanent,omitempty"`
	// Files reports that NDB blames the node's files.
	Files bool `json:"files,omitempty"`
	// Launch identifies the last process that was counted.
	Launch time.Time `json:"launch"`
}

// failures returns the recorded failures, together with that of the last process if it has exited.
func (d *dataNode) failures(v snapshot, id int) (f failures) {
	_ = d.readRecord(failuresFile, &f) // without the record, the count begins again
	if v.running() || f.Launch.Equal(v.launch.At) {
		return f
	}
	last, text := d.lastFailure(v, id), d.whyExited(v, id)
	if text == "" {
		return f
	}
	if last.code != f.Code {
		f.Count = 0
	}
	return failures{
		Count: f.Count + 1, Code: last.code, Text: text, Launch: v.launch.At,
		Permanent: strings.HasPrefix(last.status, "Permanent error"), Files: last.blamesFiles(),
	}
}

// recordFailure saves the last failure. It ignores errors, so that a full disk blocks no start.
func (d *dataNode) recordFailure(v snapshot) {
	if f := d.failures(v, v.self.ID); f.Count > 0 {
		_ = d.writeRecord(failuresFile, f)
	}
}

// suggestsDamage reports whether the node keeps failing an internal check, as it does on files
// whose damage NDB does not recognize.
func (f failures) suggestsDamage() bool {
	const assertion, internalError = 2301, 2341
	return f.Count >= persistentFailures && slices.Contains([]int{assertion, internalError}, f.Code)
}

// warnings describes a persistent failure and the risk that it causes. copying is set if the node's
// files have been replaced since the failure.
func (f failures) warnings(v snapshot, copying bool) []string {
	// Warn at once: such a node restarts and waits, and only its peers' failures would be visible.
	if f.Files && v.running() && !copying {
		return []string{"the data node's last start failed because of its files: " + f.Text + "; if its node group " +
			"is down, see \"A whole node group is down\" in docs/ndb/failures.md"}
	}
	if f.Count < persistentFailures {
		return nil
	}
	text := fmt.Sprintf("the data node has failed %d times in a row: %s", f.Count, f.Text)
	if f.Permanent {
		text += "; no restart will help until you correct the parameters or the host"
	}
	var peers []int
	for _, p := range v.topology.OfRole(RoleData) {
		if p.Group == v.self.Group && p.ID != v.self.ID && p.Runs() {
			peers = append(peers, p.ID)
		}
	}
	if len(peers) == 1 {
		text += fmt.Sprintf("; data node %d has the last working copy of node group %s, so do not stop it",
			peers[0], v.self.Group)
	}
	return []string{text}
}
