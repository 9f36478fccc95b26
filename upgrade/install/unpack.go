package install

import (
	"archive/tar"
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"
	"unicode"
	"unicode/utf8"

	"github.com/klauspost/compress/zstd"
)

// Limits bound the unpacked size of a tarball. A digest proves its origin, not that it is
// reasonable.
type Limits struct {
	Bytes   int64 // total size of all files; 8 GiB when 0
	Entries int   // files, links and directories, including implied ones; 200,000 when 0
}

// maxPath is the longest path in an archive, in bytes.
const maxPath = 1024

// maxWindow limits the memory for a zstd stream. It equals the default of the zstd program.
const maxWindow = 128 << 20

func (l Limits) orDefault() Limits {
	if l.Bytes <= 0 {
		l.Bytes = 8 << 30
	}
	if l.Entries <= 0 {
		l.Entries = 200_000
	}
	return l
}

// refuse returns an error that blames the tarball.
func refuse(format string, args ...any) error {
	return fmt.Errorf("%w: %w", ErrRefused, fmt.Errorf(format, args...))
}

// unpack extracts a tar.gz or tar.zst durably into the empty directory dir. It rejects the whole
// tarball if any entry is not a regular file, a directory or a link that stays inside. It returns
// ENOSPC rather than write more than room bytes.
func unpack(ctx context.Context, r io.Reader, dir string, l Limits, room int64) error {
	b := bufio.NewReader(r)
	head, err := b.Peek(4)
	if err != nil && err != io.EOF {
		return err
	}
	var plain io.Reader
	switch {
	case bytes.HasPrefix(head, []byte{0x1f, 0x8b}):
		z, err := gzip.NewReader(b)
		if err != nil {
			return refuse("gzip: %w", err)
		}
		plain = z
	case bytes.Equal(head, []byte{0x28, 0xb5, 0x2f, 0xfd}):
		z, err := zstd.NewReader(b, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxWindow))
		if err != nil {
			return refuse("zstd: %w", err)
		}
		defer z.Close()
		plain = z
	default:
		return refuse("the file is neither a tar.gz nor a tar.zst")
	}
	return untar(ctx, plain, dir, l, room)
}

// untar is unpack without the compression.
func untar(ctx context.Context, r io.Reader, dir string, l Limits, room int64) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	u := &unpacker{root: root, limits: l, room: room, made: map[string]kind{".": kindDir}, named: map[string]bool{}}
	// The limit includes headers and padding, so that an endless stream of them is cut off.
	t := tar.NewReader(&contextReader{ctx: ctx, r: io.LimitReader(r, l.Bytes+int64(l.Entries)*4096)})
	for {
		h, err := t.Next()
		if err == io.EOF {
			return u.finish()
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err != nil {
			return refuse("tar: %w", err)
		}
		if err := u.entry(h, t); err != nil {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			return fmt.Errorf("entry %.200q: %w", h.Name, err)
		}
	}
}

type contextReader struct {
	ctx context.Context
	r   io.Reader
}

func (c *contextReader) Read(p []byte) (int, error) {
	if err := c.ctx.Err(); err != nil {
		return 0, err
	}
	return c.r.Read(p)
}

type kind byte

const (
	kindDir kind = iota + 1
	kindFile
	kindLink
)

// unpacker tracks what it has created and checks each entry against that, not against the file
// system. Using os.Root is a second line of defense.
type unpacker struct {
	root   *os.Root
	limits Limits
	room   int64
	made   map[string]kind // by clean path
	named  map[string]bool // those that had an entry of their own
	bytes  int64
}

func (u *unpacker) entry(h *tar.Header, body io.Reader) error {
	switch h.Typeflag {
	case tar.TypeXGlobalHeader: // a comment; git archive writes one
		return nil
	case tar.TypeReg, tar.TypeDir, tar.TypeSymlink, tar.TypeLink:
	default:
		return refuse("unsupported entry type %q: only files, directories and links are allowed", h.Typeflag)
	}
	if h.Mode&0o7000 != 0 {
		return refuse("mode %#o: setuid, setgid and sticky bits are not allowed", h.Mode)
	}
	name, err := cleanName(h.Name)
	if err != nil {
		return err
	}
	if name == "." && h.Typeflag == tar.TypeDir {
		return nil
	}
	if name == "." || strings.SplitN(name, "/", 2)[0] == markName {
		return refuse("the tarball entry's name is reserved for Ferryman's own use")
	}
	if u.named[name] {
		return refuse("duplicate entry name")
	}
	u.named[name] = true
	if err := u.dir(path.Dir(name)); err != nil {
		return err
	}
	if h.Typeflag == tar.TypeDir {
		return u.dir(name)
	}
	k := kindFile
	if h.Typeflag == tar.TypeSymlink {
		k = kindLink
	}
	if err := u.add(name, k); err != nil {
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

// add records a new entry.
func (u *unpacker) add(name string, k kind) error {
	if u.made[name] != 0 {
		return refuse("another tarball entry already has this name")
	}
	if len(u.made) > u.limits.Entries {
		return refuse("the tarball has more than %d entries", u.limits.Entries)
	}
	u.made[name] = k
	return nil
}

// dir creates a directory and its parents, none of which may be a link.
func (u *unpacker) dir(name string) error {
	switch u.made[name] {
	case kindDir:
		return nil
	case kindFile, kindLink:
		return refuse("%q is a file or a link, not a directory", name)
	}
	if err := u.dir(path.Dir(name)); err != nil {
		return err
	}
	if err := u.add(name, kindDir); err != nil {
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
	if _, err := io.Copy(f, &tarballReader{body}); err != nil {
		return err
	}
	// Sync each file rather than the file system, which would also flush the database's dirty
	// pages.
	return errors.Join(f.Chmod(mode), f.Sync(), f.Close())
}

// tarballReader turns read errors into ErrRefused. Write errors are the host's fault and stay as
// they are.
type tarballReader struct{ io.Reader }

func (b *tarballReader) Read(p []byte) (int, error) {
	n, err := b.Reader.Read(p)
	if err != nil && err != io.EOF {
		err = refuse("tar: %w", err)
	}
	return n, err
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
	if target == name || u.made[target] != kindFile {
		return refuse("hard link to %q: no earlier file has that name in the tarball", target)
	}
	return u.root.Link(target, name)
}

// finish runs the checks that need all entries, and syncs the directories.
func (u *unpacker) finish() error {
	if len(u.made) == 1 {
		return refuse("the tarball is empty")
	}
	for name, k := range u.made {
		switch k {
		case kindLink:
			// Individually harmless links can escape in combination, which os.Root detects. A
			// dangling link is harmless.
			if _, err := u.root.Stat(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return refuse("link %q: %w", name, err)
			}
		case kindDir:
			d, err := u.root.Open(name)
			if err != nil {
				return err
			}
			if err := errors.Join(d.Sync(), d.Close()); err != nil {
				return err
			}
		}
	}
	return nil
}
