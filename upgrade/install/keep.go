package install

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman"
	"ferryman/internal/atomicfile"
)

// Keep is the world-readable directory in which root caches packages, so that they can be installed
// even if their repository drops them. Colons in versions are written as %3a, because apt gives =
// and : a meaning in paths.
//
//	<keep>/<name>@<version>/kept.json    the manifest, written last
//	<keep>/<name>@<version>/*.deb, *.rpm the package and its companions
type Keep string

// Kept lists the files needed to install one version of a package.
type Kept struct {
	Package ferryman.Package `json:"package"`
	Files   []KeptFile       `json:"files"`
	Time    time.Time        `json:"time"`
}

// KeptFile is a cached package file.
type KeptFile struct {
	ferryman.Package
	// Extra marks a dependency that is installed only if the host has no version of it.
	Extra  bool   `json:"extra,omitempty"`
	File   string `json:"file"`
	SHA256 string `json:"sha256"`
	Size   int64  `json:"size"`
}

const keptName = "kept.json"

func (k Keep) dir(p ferryman.Package) string {
	return filepath.Join(string(k), p.Name+"@"+escapeVersion(p.Version))
}

// escapeVersion returns a version as it appears in file names.
func escapeVersion(version string) string { return strings.ReplaceAll(version, ":", "%3a") }

// Read returns the manifest of a cached package. It returns [ErrNotStaged] unless all files are
// present.
func (k Keep) Read(p ferryman.Package) (Kept, error) {
	fail := func(err error) (Kept, error) {
		return Kept{}, fmt.Errorf("cached copy of package %s %s: %w: %w", p.Name, p.Version, ErrNotStaged, err)
	}
	if err := p.Check(); err != nil {
		return fail(err)
	}
	raw, err := os.ReadFile(filepath.Join(k.dir(p), keptName))
	if err != nil {
		return fail(err)
	}
	var kept Kept
	if err := json.Unmarshal(raw, &kept); err != nil {
		return fail(err)
	}
	if kept.Package != p || len(kept.Files) == 0 {
		return fail(fmt.Errorf("its manifest describes %s %s", kept.Package.Name, kept.Package.Version))
	}
	for _, f := range kept.Files {
		if info, err := os.Lstat(filepath.Join(k.dir(p), f.File)); err != nil {
			return fail(err)
		} else if !info.Mode().IsRegular() || info.Size() != f.Size {
			return fail(fmt.Errorf("%s has been modified", f.File))
		}
	}
	return kept, nil
}

// verify checks the digests of cached files of p and returns their paths.
func (k Keep) verify(p ferryman.Package, files []KeptFile) ([]string, error) {
	var paths []string
	for _, f := range files {
		path := filepath.Join(k.dir(p), f.File)
		sum, _, err := hashFile(path)
		if err == nil && sum != f.SHA256 {
			err = fmt.Errorf("the file's SHA-256 is %s, but was %s when it was cached", sum, f.SHA256)
		}
		if err != nil {
			return nil, fmt.Errorf("cached package %s: %w; remove %s and stage the release again", path, err, k.dir(p))
		}
		paths = append(paths, path)
	}
	return paths, nil
}

// put caches the files that fill writes to a directory.
func (k Keep) put(p ferryman.Package, fill func(dir string) ([]KeptFile, error)) error {
	return makeDir(k.dir(p), func(dir string) (err error) {
		kept := Kept{Package: p, Time: time.Now().UTC()}
		if kept.Files, err = fill(dir); err != nil {
			return err
		}
		for i := range kept.Files {
			f := &kept.Files[i]
			path := filepath.Join(dir, f.File)
			if f.SHA256, f.Size, err = hashFile(path); err == nil {
				err = errors.Join(os.Chmod(path, 0o644), atomicfile.SyncDir(path)) // also works on files
			}
			if err != nil {
				return err
			}
		}
		raw, err := json.Marshal(kept)
		if err != nil {
			return err
		}
		return WriteFile(filepath.Join(dir, keptName), append(raw, '\n'), 0o644)
	})
}

// prune deletes the oldest cached versions of a package, except those in but, until count remain.
// It also deletes unfinished entries.
func (k Keep) prune(name string, count int, but ...string) error {
	entries, err := os.ReadDir(string(k))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	var all []Kept
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), tempPrefix) {
			if err := os.RemoveAll(filepath.Join(string(k), e.Name())); err != nil {
				return err
			}
		}
		if n, version, ok := strings.Cut(e.Name(), "@"); ok && n == name {
			if kept, err := k.Read(ferryman.Package{Name: n, Version: strings.ReplaceAll(version, "%3a", ":")}); err == nil {
				all = append(all, kept)
			}
		}
	}
	slices.SortFunc(all, func(a, b Kept) int { return a.Time.Compare(b.Time) })
	left := len(all)
	for _, kept := range all {
		if left > count && !slices.Contains(but, kept.Package.Version) {
			if err := os.RemoveAll(k.dir(kept.Package)); err != nil {
				return err
			}
			left--
		}
	}
	return nil
}

func hashFile(path string) (sum string, size int64, err error) {
	f, err := os.Open(path)
	if err != nil {
		return "", 0, err
	}
	defer f.Close()
	h := sha256.New()
	size, err = io.Copy(h, f)
	return hex.EncodeToString(h.Sum(nil)), size, err
}
