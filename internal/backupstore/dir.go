package backupstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"ferryman/internal/host/atomicfile"
)

// partialPrefix starts the name of a file that is still being written.
const partialPrefix = ".partial-"

// Dir is a Store in a directory, typically on a network file system.
type Dir struct {
	// Root must exist. Folder is created in it, and holds the objects.
	Root, Folder string
}

// String returns the folder's path.
func (d Dir) String() string { return d.path("") }

func (d Dir) path(name string) string {
	return filepath.Join(d.Root, d.Folder, filepath.FromSlash(name))
}

// checkRoot fails if Root is missing. Root is never created, because that would hide an unmounted
// file system. The error does not match fs.ErrNotExist, which callers take for an empty repository.
func (d Dir) checkRoot() error {
	_, err := os.Stat(d.Root)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("directory %s does not exist; create or mount it on every node", d.Root)
	}
	return err
}

// CheckWritable fails unless this process may create files in Root.
func (d Dir) CheckWritable() error {
	const writable = 2
	if err := syscall.Access(d.Root, writable); err != nil {
		return fmt.Errorf("cannot write to %s: %w; make the database's user its owner, list it "+
			"under backups.directories in agent.yaml, run `sudo ferryman setup` and restart the agent "+
			"(agent.restartGeneration does that without a switchover)", d.Root, err)
	}
	return nil
}

// Put implements Store.
func (d Dir) Put(ctx context.Context, name string, content io.Reader, _ int64) error {
	return d.write(name, contextReader{ctx, content}, os.Rename)
}

// Create implements Store. Unlike a rename, a hard link fails if its name is taken.
func (d Dir) Create(_ context.Context, name string, content []byte) error {
	return d.write(name, bytes.NewReader(content), func(from, to string) error {
		err := os.Link(from, to)
		if !errors.Is(err, errors.ErrUnsupported) && !errors.Is(err, syscall.EPERM) {
			return err
		}
		// Some network file systems have no hard links.
		if _, err := os.Lstat(to); err == nil {
			return fs.ErrExist
		}
		return os.Rename(from, to)
	})
}

// write syncs content to a temporary file and calls publish to give it its name.
func (d Dir) write(name string, content io.Reader, publish func(from, to string) error) error {
	if err := d.checkRoot(); err != nil {
		return err
	}
	path := d.path(name)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return explainFull(err, d.Root)
	}
	f, err := os.CreateTemp(filepath.Dir(path), partialPrefix)
	if err != nil {
		return explainFull(err, d.Root)
	}
	defer os.Remove(f.Name())
	if _, err = io.Copy(f, content); err == nil {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return explainFull(err, d.Root)
	}
	if err := publish(f.Name(), path); err != nil {
		return err
	}
	return syncParents(d.Root, path)
}

// syncParents syncs every directory from that of path up to root.
func syncParents(root, path string) error {
	for root = filepath.Clean(root); len(path) > len(root); {
		path = filepath.Dir(path)
		if err := atomicfile.SyncDir(path); err != nil {
			return err
		}
	}
	return nil
}

// Renew implements Store.
func (d Dir) Renew(_ context.Context, name string) error {
	if err := d.checkRoot(); err != nil {
		return err
	}
	// Without explicit times, a network file system uses its server's clock, as it does for a
	// write.
	if err := syscall.Utime(d.path(name), nil); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return &fs.PathError{Op: "utime", Path: d.path(name), Err: err}
	}
	return nil
}

// Get implements Store.
func (d Dir) Get(_ context.Context, name string) (io.ReadCloser, error) {
	if err := d.checkRoot(); err != nil {
		return nil, err
	}
	return os.Open(d.path(name))
}

// List implements Store.
func (d Dir) List(_ context.Context, folder string) ([]Object, error) {
	var objects []Object
	err := d.walk(folder, func(o Object, partial bool) error {
		if !partial {
			objects = append(objects, o)
		}
		return nil
	})
	return objects, err
}

// AbortUploads implements Store.
func (d Dir) AbortUploads(ctx context.Context, folder string, abandoned func(string) bool) error {
	return d.walk(folder, func(o Object, partial bool) error {
		if partial && abandoned(filepath.Dir(o.Name)) {
			return d.Remove(ctx, o.Name)
		}
		return nil
	})
}

func (d Dir) walk(folder string, visit func(o Object, partial bool) error) error {
	if err := d.checkRoot(); err != nil {
		return err
	}
	return filepath.WalkDir(d.path(folder), func(path string, entry fs.DirEntry, err error) error {
		var info fs.FileInfo
		if err == nil {
			info, err = entry.Info()
		}
		if errors.Is(err, fs.ErrNotExist) { // not created yet, or removed in the meantime
			return nil
		}
		if err != nil || !info.Mode().IsRegular() {
			return err
		}
		name, err := filepath.Rel(d.String(), path)
		if err != nil {
			return err
		}
		object := Object{Name: filepath.ToSlash(name), Size: info.Size()}
		return visit(object, strings.HasPrefix(entry.Name(), partialPrefix))
	})
}

// Remove implements Store. It also removes the directories that become empty.
func (d Dir) Remove(_ context.Context, name string) error {
	if err := os.Remove(d.path(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for dir := filepath.Dir(name); strings.Contains(dir, "/"); dir = filepath.Dir(dir) {
		if syscall.Rmdir(d.path(dir)) != nil {
			break
		}
	}
	return nil
}

type contextReader struct {
	ctx context.Context
	r   io.Reader
}

func (r contextReader) Read(p []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.r.Read(p)
}
