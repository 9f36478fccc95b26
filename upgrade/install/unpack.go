package install

import (
	"archive/tar"
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"unicode"
	"unicode/utf8"

	"github.com/klauspost/compress/zstd"
	"github.com/mikelolasagasti/xz"

	"ferryman/internal/host/atomicfile"
)

// Limits bound the unpacked size of a tarball. A digest proves its origin, not that it is
// reasonable.
type Limits struct {
	Bytes   int64 // total size of all files; 32 GiB when 0
	Entries int   // files, links and directories, including implied ones; 200,000 when 0
}

const maxPath = 1024

// maxWindow limits the memory for decompression. It equals the default of the zstd program.
const maxWindow = 128 << 20

func (l Limits) orDefault() Limits {
	return Limits{Bytes: cmp.Or(max(0, l.Bytes), 32<<30), Entries: cmp.Or(max(0, l.Entries), 200_000)}
}

// refuse returns an error that blames the tarball.
func refuse(format string, args ...any) error {
	return fmt.Errorf("%w: %w", ErrRefused, fmt.Errorf(format, args...))
}

// unpack extracts a compressed tarball durably into the empty directory dir. It rejects the whole
// tarball if any entry is not a regular file, a directory or a link that stays inside. It returns
// ENOSPC rather than write more than room bytes.
func unpack(ctx context.Context, r io.Reader, dir string, l Limits, room int64) (err error) {
	b := bufio.NewReader(r)
	switch head, peekErr := b.Peek(4); {
	case peekErr != nil && peekErr != io.EOF:
		return peekErr
	case bytes.HasPrefix(head, []byte{0x1f, 0x8b}):
		r, err = gzip.NewReader(b)
	case string(head) == "\xfd7zX":
		r, err = xz.NewReader(b, maxWindow)
	case bytes.Equal(head, []byte{0x28, 0xb5, 0x2f, 0xfd}): // without goroutines, it needs no Close
		r, err = zstd.NewReader(b, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxWindow))
	default:
		return refuse("the file is neither a tar.gz, a tar.xz nor a tar.zst")
	}
	if err != nil {
		return refuse("cannot decompress the tarball: %w", err)
	}
	return untar(ctx, r, dir, l, room)
}

// untar is unpack without the compression.
func untar(ctx context.Context, r io.Reader, dir string, l Limits, room int64) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	u := &unpacker{root: root, limits: l, room: room, made: map[string]byte{".": tar.TypeDir}, named: map[string]bool{}}
	// The limit includes headers and padding, so that an endless stream of them is cut off.
	t := tar.NewReader(cancelable(ctx, io.LimitReader(r, l.Bytes+int64(l.Entries)*4096)))
	for {
		switch h, err := t.Next(); {
		case err == io.EOF:
			return u.finish()
		case err != nil || ctx.Err() != nil:
			return cmp.Or(context.Cause(ctx), refuse("tar: %w", err))
		default:
			if err := u.entry(h, t); err != nil {
				return cmp.Or(context.Cause(ctx), fmt.Errorf("entry %.200q: %w", h.Name, err))
			}
		}
	}
}

// unpacker tracks what it has created and checks each entry against that, not against the file
// system. Using os.Root is a second line of defense.
type unpacker struct {
	root   *os.Root
	limits Limits
	room   int64
	made   map[string]byte // the tar type of each clean path
	named  map[string]bool // those that had an entry of their own
	bytes  int64
}

func (u *unpacker) entry(h *tar.Header, body io.Reader) error {
	name, err := cleanName(h.Name)
	switch {
	case h.Typeflag == tar.TypeXGlobalHeader: // a comment; git archive writes one
		return nil
	case !slices.Contains([]byte{tar.TypeReg, tar.TypeDir, tar.TypeSymlink, tar.TypeLink}, h.Typeflag):
		return refuse("unsupported entry type %q: only files, directories and links are allowed", h.Typeflag)
	case h.Mode&0o7000 != 0:
		return refuse("mode %#o: setuid, setgid and sticky bits are not allowed", h.Mode)
	case err != nil || name == "." && h.Typeflag == tar.TypeDir:
		return err
	case name == "." || strings.SplitN(name, "/", 2)[0] == markName:
		return refuse("the tarball entry's name is reserved for Ferryman's own use")
	case u.named[name]:
		return refuse("duplicate entry name")
	}
	u.named[name] = true
	if h.Typeflag == tar.TypeDir {
		return u.dir(name)
	}
	if err := u.add(name, h.Typeflag); err != nil {
		return err
	}
	switch h.Typeflag {
	case tar.TypeSymlink:
		return u.symlink(name, h.Linkname)
	case tar.TypeLink:
		return u.hardlink(name, h.Linkname)
	}
	return u.file(name, h, body)
}

// cleanName rejects any name that is not a plain relative path inside the release.
func cleanName(name string) (string, error) {
	if len(name) > maxPath {
		return "", refuse("the tarball entry's name is longer than %d bytes", maxPath)
	}
	if !utf8.ValidString(name) || strings.ContainsFunc(name, unicode.IsControl) {
		return "", refuse("the tarball entry's name contains control characters or invalid UTF-8")
	}
	if name == "" || path.IsAbs(name) {
		return "", refuse("the tarball entry's name is empty or an absolute path")
	}
	for part := range strings.SplitSeq(name, "/") {
		if part == ".." {
			return "", refuse("the tarball entry's name contains a .. component")
		}
		if len(part) > 255 {
			return "", refuse("a component of the tarball entry's name is longer than 255 bytes")
		}
	}
	return path.Clean(name), nil
}

// add records a new entry, after creating its parent directories.
func (u *unpacker) add(name string, kind byte) error {
	switch err := u.dir(path.Dir(name)); {
	case err != nil:
		return err
	case u.made[name] != 0:
		return refuse("another tarball entry already has this name")
	case len(u.made) > u.limits.Entries:
		return refuse("the tarball has more than %d entries", u.limits.Entries)
	}
	u.made[name] = kind
	return nil
}

// dir creates a directory and its parents, none of which may be a link.
func (u *unpacker) dir(name string) error {
	if kind := u.made[name]; kind == tar.TypeDir {
		return nil
	} else if kind != 0 {
		return refuse("%q is a file or a link, not a directory", name)
	}
	if err := u.add(name, tar.TypeDir); err != nil {
		return err
	}
	if err := u.root.Mkdir(name, 0o755); err != nil {
		return err
	}
	return u.root.Chmod(name, 0o755) // regardless of the umask
}

func (u *unpacker) file(name string, h *tar.Header, body io.Reader) error {
	if h.Size > u.limits.Bytes-u.bytes {
		return refuse("the unpacked size exceeds %d bytes", u.limits.Bytes)
	}
	u.bytes += h.Size
	if u.bytes > u.room {
		return fmt.Errorf("cannot unpack the tarball: its contents exceed the %d bytes of free disk space: %w", u.room, syscall.ENOSPC)
	}
	mode := fs.FileMode(0o644)
	if h.Mode&0o111 != 0 {
		mode = 0o755
	}
	f, err := u.root.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, mode)
	if err != nil {
		return err
	}
	defer f.Close()
	// A read error is the tarball's fault, and a write error the host's.
	if _, err := io.Copy(f, readerFunc(func(p []byte) (int, error) {
		n, err := body.Read(p)
		if err != nil && err != io.EOF {
			err = refuse("tar: %w", err)
		}
		return n, err
	})); err != nil {
		return err
	}
	// Sync each file rather than the file system, which would also flush the database's dirty
	// pages.
	return errors.Join(f.Chmod(mode), f.Sync(), f.Close())
}

func (u *unpacker) symlink(name, target string) error {
	if target == "" || len(target) > maxPath || !utf8.ValidString(target) || strings.ContainsFunc(target, unicode.IsControl) {
		return refuse("symbolic link to %.200q: invalid target path", target)
	}
	if path.IsAbs(target) || !filepath.IsLocal(path.Join(path.Dir(name), target)) {
		return refuse("symbolic link to %.200q: the target is outside the release", target)
	}
	return u.root.Symlink(target, name)
}

func (u *unpacker) hardlink(name, target string) error {
	target, err := cleanName(target)
	if err != nil {
		return fmt.Errorf("hard link: %w", err)
	}
	if kind := u.made[target]; target == name || kind != tar.TypeReg && kind != tar.TypeLink {
		return refuse("hard link to %q: no earlier file has that name in the tarball", target)
	}
	return u.root.Link(target, name)
}

// finish runs the checks that need all entries, and syncs the directories.
func (u *unpacker) finish() error {
	if len(u.made) == 1 {
		return refuse("the tarball is empty")
	}
	for name, kind := range u.made {
		switch kind {
		case tar.TypeSymlink:
			// Individually harmless links can escape in combination, which os.Root detects. A
			// dangling link is harmless.
			if _, err := u.root.Stat(name); ignoreMissing(err) != nil {
				return refuse("link %q: %w", name, err)
			}
		case tar.TypeDir:
			if err := atomicfile.SyncDir(filepath.Join(u.root.Name(), name)); err != nil {
				return err
			}
		}
	}
	return nil
}
