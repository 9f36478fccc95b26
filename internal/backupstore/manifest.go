package backupstore

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	manifestName   = "manifest.json"
	manifestFormat = 1
	// idTime is the layout of the time at which a backup began, which starts its ID.
	idTime = "20060102-150405"
	// maxFiles keeps a manifest below maxRecord.
	maxFiles = 4096
)

var (
	validID = regexp.MustCompile(`^[0-9]{8}-[0-9]{6}-[0-9a-f]{4}$`)
	// validName admits relative paths that need no quoting and cannot leave their directory.
	validName = regexp.MustCompile(`^\w[\w.+=-]*(/\w[\w.+=-]*)*$`)
)

// Manifest describes a complete backup.
type Manifest struct {
	Format  int    `json:"format"`
	ID      string `json:"id"`
	Cluster string `json:"cluster"`
	Engine  string `json:"engine"`
	Origin
	// Began and Ended enclose the whole backup, including its upload.
	Began time.Time `json:"began"`
	Ended time.Time `json:"ended"`
	Files []File    `json:"files"`
}

// Origin is the state of the database that a backup contains.
type Origin struct {
	Version  string `json:"version,omitempty"`
	History  string `json:"history,omitempty"`
	Position uint64 `json:"position,omitempty"`
}

// File is one file of a backup.
type File struct {
	Name string `json:"name"`
	Size int64  `json:"size"`
	// StoredSize and SHA256 describe the object, so that it can be checked without the key.
	StoredSize int64  `json:"storedSize"`
	SHA256     string `json:"sha256"`
}

// Sizes returns the total size of the files before and after compression.
func (m Manifest) Sizes() (size, stored int64) {
	for _, f := range m.Files {
		size, stored = size+f.Size, stored+f.StoredSize
	}
	return size, stored
}

func checkName(name string) error {
	if len(name) > 200 || !validName.MatchString(name) {
		return fmt.Errorf("invalid file name %.220q: use up to 200 letters, digits and _.+=-/, and start "+
			"each path element with a letter, digit or _", name)
	}
	return nil
}

// objectName returns the name under which a file of a backup is stored.
func (r *Repository) objectName(id, file string) string {
	name := path.Join(backupsFolder, id, file) + ".zst"
	if r.key != nil {
		name += ".age"
	}
	return name
}

// Manifest returns the manifest of a backup.
func (r *Repository) Manifest(ctx context.Context, id string) (Manifest, error) {
	if !validID.MatchString(id) {
		return Manifest{}, fmt.Errorf("backup %.40q was %w in %s: that is not a backup ID", id, ErrNotFound,
			r.store)
	}
	record, err := readRecord(ctx, r.store, path.Join(backupsFolder, id, manifestName), maxRecord)
	if errors.Is(err, fs.ErrNotExist) {
		return Manifest{}, fmt.Errorf("backup %s was %w in %s; it has expired, or the nodes do not share "+
			"one repository", id, ErrNotFound, r.store)
	}
	if err != nil {
		return Manifest{}, fmt.Errorf("cannot read the manifest of backup %s in %s: %w", id, r.store, err)
	}
	var m Manifest
	if err = json.Unmarshal(record, &m); m.Format > manifestFormat {
		return Manifest{}, fmt.Errorf("backup %s has manifest format %d; upgrade Ferryman to read it", id,
			m.Format)
	}
	if err == nil {
		err = m.check(id)
	}
	if err != nil {
		return Manifest{}, fmt.Errorf("backup %s is %w: invalid manifest: %w", id, ErrDamaged, err)
	}
	return m, nil
}

func (m Manifest) check(id string) error {
	if m.Format != manifestFormat || m.ID != id || len(m.Files) == 0 {
		return errors.New("the manifest describes a different backup")
	}
	for _, f := range m.Files {
		if err := checkName(f.Name); err != nil {
			return err
		}
		if f.Size < 0 || f.Size > 1<<50 {
			return fmt.Errorf("the manifest gives file %s an invalid size of %d bytes", f.Name, f.Size)
		}
	}
	return nil
}

// Entry is a backup in a listing.
type Entry struct {
	// Manifest has only its ID if it is unreadable.
	Manifest
	// Damage is set if the manifest is invalid, or an object is missing or has the wrong size. Only
	// Download finds altered content.
	Damage error
	// Disowned marks a backup made by another cluster before the owner reclaimed the repository.
	Disowned bool
}

// List returns the backups, oldest first.
func (r *Repository) List(ctx context.Context) ([]Entry, error) {
	folders, err := r.folders(ctx)
	if err != nil {
		return nil, err
	}
	var entries []Entry
	for _, listed := range r.readManifests(ctx, folders) {
		m, disowned := listed.Manifest, slices.Contains(r.self.Disowned, listed.Manifest.ID)
		switch err := listed.err; {
		case isUnanswered(err):
			return nil, err
		case err == nil:
			entries = append(entries, Entry{m, r.checkObjects(m, folders[m.ID]), disowned})
		case errors.Is(err, ErrDamaged): // a manifest that is not found has just expired
			entries = append(entries, Entry{m, err, disowned})
		}
	}
	slices.SortStableFunc(entries, func(a, b Entry) int { return a.Ended.Compare(b.Ended) })
	return entries, nil
}

// isUnanswered reports whether reading a manifest failed without showing it missing or damaged.
func isUnanswered(err error) bool {
	return err != nil && !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrNotFound)
}

// folders returns the objects of each complete or unfinished backup, by ID. It ignores everything
// that this package cannot have written.
func (r *Repository) folders(ctx context.Context) (map[string][]Object, error) {
	objects, err := r.store.List(ctx, backupsFolder)
	if err != nil {
		return nil, fmt.Errorf("cannot list the backups in %s: %w", r.store, err)
	}
	slices.SortFunc(objects, func(a, b Object) int { return cmp.Compare(a.Name, b.Name) })
	folders := map[string][]Object{}
	for _, o := range objects {
		if parts := strings.SplitN(o.Name, "/", 3); len(parts) == 3 && validID.MatchString(parts[1]) {
			folders[parts[1]] = append(folders[parts[1]], o)
		}
	}
	return folders, nil
}

func hasManifest(id string, objects []Object) bool {
	name := path.Join(backupsFolder, id, manifestName)
	return slices.ContainsFunc(objects, func(o Object) bool { return o.Name == name })
}

// checkObjects fails unless objects contains every file of the manifest, with the right size.
func (r *Repository) checkObjects(m Manifest, objects []Object) error {
	sizes := map[string]int64{}
	for _, o := range objects {
		sizes[o.Name] = o.Size
	}
	for _, f := range m.Files {
		name := r.objectName(m.ID, f.Name)
		if size, ok := sizes[name]; !ok {
			return fmt.Errorf("backup %s is %w: %s is missing", m.ID, ErrDamaged, name)
		} else if size != f.StoredSize {
			return fmt.Errorf("backup %s is %w: %s has %d bytes instead of %d", m.ID, ErrDamaged, name, size,
				f.StoredSize)
		}
	}
	return nil
}
