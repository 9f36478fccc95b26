package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"ferryman/internal/host/atomicfile"
)

const (
	markerFile = "bootstrap.json"
	usedFile   = "bootstrap.used.json"
)

// Marker is a one-time permission to bootstrap a cluster, written to the data directory by
// `ferryman init`. A node without it can only join, so a first host that was wiped or restarted
// never creates a second cluster.
type Marker struct {
	// Cluster is the name of the cluster to bootstrap.
	Cluster string `json:"cluster"`
}

// WriteMarker durably allows the node with data directory dir to bootstrap a cluster. It does not
// replace a marker for another cluster.
func WriteMarker(dir string, m Marker) error {
	path := filepath.Join(dir, markerFile)
	old, err := readMarker(path)
	switch {
	case err == nil && old == m:
		return nil
	case err == nil:
		return fmt.Errorf("cannot bootstrap cluster %q: file %s shows that `ferryman init` was "+
			"already run here for cluster %q; remove the file if that was a mistake", m.Cluster, path, old.Cluster)
	case !errors.Is(err, os.ErrNotExist):
		return fmt.Errorf("cannot write the file that makes this node bootstrap cluster %q: %w", m.Cluster, err)
	}
	b, err := json.Marshal(m)
	if err != nil {
		return err
	}
	if err := atomicfile.Write(path, append(b, '\n'), 0o600); err != nil {
		return fmt.Errorf("cannot write the file that makes this node bootstrap cluster %q: %w", m.Cluster, err)
	}
	return nil
}

// ConsumeMarker returns the marker and true at most once, after durably recording it as used. Call
// it at every start with the result of Node.HasState. If the node has state, a remaining marker is
// recorded as used and the result is false.
//
// [ErrMarkerUsed] means that the marker was used but there is no state: the agent stopped in
// between, or the state was lost. The node may join but must not bootstrap, because its cluster may
// still exist on other nodes.
func ConsumeMarker(dir string, hasState bool) (Marker, bool, error) {
	path, used := filepath.Join(dir, markerFile), filepath.Join(dir, usedFile)
	m, err := readMarker(path)
	if errors.Is(err, os.ErrNotExist) {
		if hasState {
			return Marker{}, false, nil
		}
		switch old, err := readMarker(used); {
		case errors.Is(err, os.ErrNotExist):
			return Marker{}, false, nil
		case err != nil:
			return Marker{}, false, fmt.Errorf("cannot check whether this node has bootstrapped a cluster: %w", err)
		default:
			return old, false, fmt.Errorf("%w: file %s shows that this node began to bootstrap cluster "+
				"%q, but it has no Raft state (the bootstrap was interrupted, or the state was deleted); "+
				"let this node join the cluster's other nodes, or run `ferryman init` again if there never were any",
				ErrMarkerUsed, used, old.Cluster)
		}
	}
	if err != nil {
		return Marker{}, false, fmt.Errorf("cannot read the file that `ferryman init` writes to "+
			"bootstrap a cluster: %w", err)
	}
	if err := atomicfile.Rename(path, used); err != nil {
		return Marker{}, false, fmt.Errorf("cannot record that this node has begun to bootstrap a cluster: %w", err)
	}
	return m, !hasState, nil
}

func readMarker(path string) (Marker, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return Marker{}, err
	}
	var m Marker
	if err := json.Unmarshal(b, &m); err != nil {
		return Marker{}, fmt.Errorf("%s: %w; to bootstrap the cluster on this node, "+
			"remove the file and run `ferryman init` again", path, err)
	}
	return m, nil
}
