package major

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/klauspost/compress/zstd"

	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
)

// A bundle is a compressed tar archive of the new data directory. A file that pg_upgrade has linked
// is a hard link to its name in the old data directory, and has no content. Names lead through
// pg_wal and pg_tblspc, so each node keeps its own locations. The first entry is the origin, and
// the last is global/pg_control, without which an incomplete copy cannot start.

const originName, controlName = "origin", "global/pg_control"

// bundlePath is beside the new data directory, so that it outlasts the move of that directory.
func bundlePath(u datadir.Upgrade) string { return u.New.Data() + ".tar.zst" }

// originOf identifies the state of the data that a bundle applies to.
func originOf(c control.File) string {
	return fmt.Sprintf("system %s, timeline %d, checkpoint %s", c.System, c.Timeline, c.Checkpoint)
}

// walk calls visit for each file and directory under the named entry of data, following the links
// to other volumes.
func walk(data, name string, visit func(name string, info fs.FileInfo) error) error {
	info, err := os.Stat(filepath.Join(data, name))
	if err != nil {
		return err
	}
	if err = visit(name, info); err != nil || !info.IsDir() {
		return fsutil.Ignore(err, fs.SkipDir)
	}
	entries, err := os.ReadDir(filepath.Join(data, name))
	for _, entry := range entries {
		if err == nil {
			err = walk(data, filepath.Join(name, entry.Name()), visit)
		}
	}
	return err
}

// walkVersion is like walk, but skips the directories of other versions in the tablespaces.
func walkVersion(data string, major int, roots []string, visit func(string, fs.FileInfo) error) error {
	for _, root := range roots {
		err := walk(data, root, func(name string, info fs.FileInfo) error {
			parts := strings.Split(name, "/")
			if len(parts) == 3 && parts[0] == datadir.TablespaceLinks && !strings.HasPrefix(parts[2], fmt.Sprintf("PG_%d_", major)) {
				return fs.SkipDir
			}
			return visit(name, info)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

type inode struct{ device, number uint64 }

func inodeOf(info fs.FileInfo) (_ inode, shared bool) {
	stat := info.Sys().(*syscall.Stat_t)
	return inode{stat.Dev, stat.Ino}, info.Mode().IsRegular() && stat.Nlink > 1
}

// notSent matches the node-specific files, which a bundle leaves out.
var notSent = regexp.MustCompile(`^(pg_replslot/.*|postmaster\.\w+|[^/]*\.conf|` + regexp.QuoteMeta(outputDir) + `|` + controlName + `)$`)

func saveBundle(u datadir.Upgrade, origin string) error {
	oldNames := map[inode]string{}
	err := walkVersion(u.Here.Data(), u.From.Major, []string{"base", datadir.TablespaceLinks}, func(name string, info fs.FileInfo) error {
		if id, shared := inodeOf(info); shared {
			oldNames[id] = name
		}
		return nil
	})
	if err != nil {
		return err
	}
	f, err := os.OpenFile(bundlePath(u), os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	zip, err := zstd.NewWriter(f, zstd.WithEncoderLevel(zstd.SpeedFastest))
	if err != nil {
		return err
	}
	archive, data := tar.NewWriter(zip), u.New.Data()
	add := func(name string, info fs.FileInfo) error {
		id, _ := inodeOf(info)
		switch {
		case info.IsDir():
			return archive.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: name})
		case oldNames[id] != "":
			return archive.WriteHeader(&tar.Header{Typeflag: tar.TypeLink, Name: name, Linkname: oldNames[id]})
		}
		content, err := os.Open(filepath.Join(data, name))
		if err != nil {
			return err
		}
		defer content.Close()
		if err = archive.WriteHeader(&tar.Header{Name: name, Size: info.Size()}); err == nil {
			_, err = io.Copy(archive, content)
		}
		return err
	}
	err = archive.WriteHeader(&tar.Header{Typeflag: tar.TypeSymlink, Name: originName, Linkname: origin})
	if err == nil {
		err = walkVersion(data, u.To.Major, fsutil.Entries(data), func(name string, info fs.FileInfo) error {
			if notSent.MatchString(name) {
				return fs.SkipDir
			}
			return add(name, info)
		})
	}
	if err == nil {
		err = walk(data, controlName, add)
	}
	return errors.Join(err, archive.Close(), zip.Close(), f.Close())
}

// unpackBundle fills u.New, whose volumes must exist.
func unpackBundle(bundle io.Reader, u datadir.Upgrade, origin string) error {
	zip, err := zstd.NewReader(bundle)
	if err != nil {
		return err
	}
	defer zip.Close()
	archive := tar.NewReader(zip)
	first, err := archive.Next()
	if err != nil {
		return err
	}
	if first.Name != originName || first.Linkname != origin {
		return fmt.Errorf("the primary converted the data of %s, but this node has those of %s", first.Linkname, origin)
	}
	for {
		entry, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return io.ErrUnexpectedEOF
		}
		if err == nil {
			err = unpackEntry(archive, entry, u)
		}
		if err != nil {
			return err
		}
		if entry.Name == controlName {
			_, err = io.Copy(io.Discard, zip) // verifies the checksum
			return err
		}
	}
}

func unpackEntry(content io.Reader, entry *tar.Header, u datadir.Upgrade) error {
	path := filepath.Join(u.New.Data(), entry.Name)
	volume := filepath.Dir(entry.Name) == datadir.TablespaceLinks
	switch {
	case !filepath.IsLocal(entry.Name) || entry.Typeflag == tar.TypeLink && !filepath.IsLocal(entry.Linkname):
		return fmt.Errorf("%q is not a name in a data directory", entry.Name)
	case volume && !slices.ContainsFunc(u.New, func(v datadir.Volume) bool { return v.Link == entry.Name }):
		return fmt.Errorf("tablespace %s was created after the preparation", filepath.Base(entry.Name))
	case entry.Typeflag == tar.TypeDir:
		return os.MkdirAll(path, 0o700)
	case entry.Typeflag == tar.TypeLink:
		old := filepath.Join(u.Here.Data(), entry.Linkname)
		if err := os.Link(old, path); !errors.Is(err, fs.ErrNotExist) || !mayBeAbsentOnStandby(old) {
			return err
		}
		return nil
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, content)
	return errors.Join(err, f.Close())
}

var relationFile = regexp.MustCompile(`^(\d+)(_fsm|_vm)?(\.\d+)?$`)

// mayBeAbsentOnStandby reports whether a relation's file is one that the WAL does not always
// create: a free space or visibility map, or the rows of an unlogged table.
func mayBeAbsentOnStandby(path string) bool {
	m := relationFile.FindStringSubmatch(filepath.Base(path))
	return m != nil && (m[2] != "" || fsutil.HasAny(filepath.Dir(path), m[1]+"_init"))
}
