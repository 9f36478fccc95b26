package sandbox

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"ferryman"
	"ferryman/internal/atomicfile"
)

// DescribeArchive returns the digest and size of a release tarball.
func DescribeArchive(path string) (ferryman.Archive, error) {
	f, err := os.Open(path)
	if err != nil {
		return ferryman.Archive{}, err
	}
	defer f.Close()
	sum := sha256.New()
	n, err := io.Copy(sum, f)
	return ferryman.Archive{SHA256: hex.EncodeToString(sum.Sum(nil)), Size: n}, err
}

// FirstDocument returns the demo's initial desired state.
func (s *Cluster) FirstDocument() (ferryman.Document, error) {
	first, next, broken := s.Engine.Versions()
	d := ferryman.Document{
		Cluster: ferryman.ClusterName(clusterID),
		Nodes:   3,
		Database: ferryman.Database{Engine: s.Engine.Name(), Version: first,
			Failover: ferryman.FailoverPolicy{Mode: ferryman.FailoverAutomatic, LeaseTTL: ferryman.Duration(2 * time.Second)}},
		Releases: map[string]ferryman.Release{},
		Rollout: ferryman.Policy{Bake: ferryman.Duration(time.Second),
			MinHealthy: ferryman.Duration(time.Second), StepDeadline: ferryman.Duration(30 * time.Second)},
	}
	if roles, ok := s.Engine.(RoleEngine); ok {
		roles.Describe(&d)
	}
	one := 1
	d.Rollout.Canary = &one
	for _, v := range []string{first, next, broken} {
		raw, err := os.ReadFile(filepath.Join(s.Dir, "artefacts", ArchiveName(s.Engine.Name(), v)+".json"))
		if err != nil {
			return d, err
		}
		var a ferryman.Archive
		if err := json.Unmarshal(raw, &a); err != nil {
			return d, err
		}
		a.URL = fmt.Sprintf("http://%s/artefacts/%s", s.Address, ArchiveName(s.Engine.Name(), v))
		d.Releases[ferryman.ReleaseKey(s.Engine.Name(), v)] = ferryman.Release{Archive: &a}
	}
	return d, nil
}

// Publish increments the generation of d and makes it the desired state.
func (s *Cluster) Publish(d *ferryman.Document) error {
	d.Generation++
	raw, err := json.MarshalIndent(d, "", "  ")
	if err != nil {
		return err
	}
	return atomicfile.Write(s.Document, append(raw, '\n'), 0o600, atomicfile.NoSync())
}
