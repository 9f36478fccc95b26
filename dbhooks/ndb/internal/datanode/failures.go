package datanode

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/internal/host/hostfs"
	"ferryman/internal/host/proc"
)

// FailureHistory finds out why a data node has exited, and counts its failed starts.
type FailureHistory struct {
	*Node
	Dirs *DirCheck

	diagnosis locked.Value[*pathDiagnosis]
}

const (
	// FailuresFile records a data node's failed starts, until the node is seen STARTED.
	FailuresFile = "ferryman-failures.json"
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

// Failures returns the recorded failures, together with that of the last process if it has exited.
func (d *FailureHistory) Failures(v local.Snapshot, id int) (f failures) {
	_ = d.ReadRecord(FailuresFile, &f) // without the record, the count begins again
	if v.Running() || f.Launch.Equal(v.Launch.At) {
		return f
	}
	last, text := d.LastFailure(v, id), d.WhyExited(v, id)
	if text == "" {
		return f
	}
	if last.Code != f.Code {
		f.Count = 0
	}
	return failures{
		Count: f.Count + 1, Code: last.Code, Text: text, Launch: v.Launch.At,
		Permanent: strings.HasPrefix(last.Status, "Permanent error"), Files: last.BlamesFiles(),
	}
}

// RecordFailure saves the last failure. It ignores errors, so that a full disk blocks no start.
func (d *FailureHistory) RecordFailure(v local.Snapshot) {
	if f := d.Failures(v, v.Self.ID); f.Count > 0 {
		_ = d.WriteRecord(FailuresFile, f)
	}
}

// SuggestsDamage reports whether the node keeps failing an internal check, as it does on files
// whose damage NDB does not recognize.
func (f failures) SuggestsDamage() bool {
	const assertion, internalError = 2301, 2341
	return f.Count >= persistentFailures && slices.Contains([]int{assertion, internalError}, f.Code)
}

// Warnings describes a persistent failure and the risk that it causes. copying is set if the node's
// files have been replaced since the failure.
func (f failures) Warnings(v local.Snapshot, copying bool) []string {
	// Warn at once: such a node restarts and waits, and only its peers' failures would be visible.
	if f.Files && v.Running() && !copying {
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
	for _, p := range v.Topology.OfRole(product.RoleData) {
		if p.Group == v.Self.Group && p.ID != v.Self.ID && p.Runs() {
			peers = append(peers, p.ID)
		}
	}
	if len(peers) == 1 && v.Topology.Created {
		text += fmt.Sprintf("; data node %d has the last working copy of node group %s, so do not stop it",
			peers[0], v.Self.Group)
	}
	return []string{text}
}

// pathDiagnosis is what explainPaths has found about the process that was started at launch.
type pathDiagnosis struct {
	launch time.Time
	text   string
}

// explainPaths names the directory behind a failure, because NDB's message does not. It returns a
// suffix for that message, or "".
func (d *FailureHistory) explainPaths(v local.Snapshot, id int, f local.LoggedFailure) string {
	const schemaNotRestored, invalidPath = 2355, 2805
	if f.Code != schemaNotRestored && f.Code != invalidPath {
		return ""
	}
	if known := d.diagnosis.Load(); known != nil && known.launch.Equal(v.Launch.At) {
		return known.text
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second) // Status may be waiting
	defer cancel()
	own := v.Launch.Data()
	dirs := d.Dirs.ParameterDirs(own, id)
	if f.Code == schemaNotRestored {
		dirs = append(FileDirs(append(dictionaryFiles(d.FileSystem(v, id)), InitialFiles(own)...)), dirs...)
	}
	var text string
	if err := d.Dirs.CheckDirs(ctx, dirs); err != nil && !errors.Is(err, ErrUnverifiable) {
		text = " (" + err.Error() + ")"
	} else if len(dirs) > 0 {
		var paths []string
		for _, dir := range dirs {
			paths = append(paths, dir.Path)
		}
		text = " (check the files, permissions and free space in " + strings.Join(paths, ", ") + ")"
	}
	d.diagnosis.Store(&pathDiagnosis{v.Launch.At, text})
	return text
}

// dictionaryFiles returns the undo and data files in a node's copy of the dictionary, which is
// available while the cluster is down. The format is undocumented, so only messages rely on it.
func dictionaryFiles(fileSystem string) (files []string) {
	const nameKey, lengthSize = "\x00\x01\x00\x64", 4
	objects, _ := hostfs.Glob(fileSystem, "D1/DBDICT/T*/S0.TableList")
	for _, object := range objects {
		f, err := os.Open(object)
		if err != nil {
			continue
		}
		head, _ := io.ReadAll(io.LimitReader(f, 1024))
		_ = f.Close()
		if _, value, found := bytes.Cut(head, []byte(nameKey)); found && len(value) > lengthSize {
			name, _, _ := bytes.Cut(value[lengthSize:], []byte{0})
			files = append(files, string(name))
		}
	}
	return files
}

// LastFailure returns the error with which the node's most recent process exited.
func (d *FailureHistory) LastFailure(v local.Snapshot, id int) local.LoggedFailure {
	path := d.Path(fmt.Sprintf("ndb_%d_error.log", id))
	if info, err := os.Stat(path); err != nil || info.ModTime().Before(v.Launch.At) {
		return local.LoggedFailure{}
	}
	text, _ := os.ReadFile(path)
	return local.ParseErrorLog(string(text))
}

// Diagnose returns the error with which the last start failed.
func (d *FailureHistory) Diagnose(context.Context) string {
	v, err := d.Snapshot()
	if err != nil {
		return ""
	}
	return d.WhyExited(v, d.ID(v))
}

// WhyExited returns the known cause of the last process's exit, or "". A node that is killed for
// lack of memory logs nothing, so the only trace is the kernel's count of such kills.
func (d *FailureHistory) WhyExited(v local.Snapshot, id int) string {
	if failure := d.LastFailure(v, id); failure.Code != 0 {
		return failure.String() + d.explainPaths(v, id, failure)
	}
	before := v.Launch.OOMKills
	if seen := d.Seen.Load(); seen.Asked.After(v.Launch.At) {
		before = seen.Kills
	}
	if now := proc.OOMKills(); before == nil || now == nil || *now <= *before {
		return ""
	}
	return "the host ran out of memory, and the kernel's OOM killer probably killed the data node; see " +
		"`journalctl -k`, and lower DataMemory or free some memory"
}
