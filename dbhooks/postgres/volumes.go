package postgres

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"ferryman/internal/atomicfile"
)

// volume is a directory that contains part of a database. It may be a mount point or have a parent
// that only root can write, so its entries are renamed instead of the directory.
type volume struct {
	link string // pg_wal or pg_tblspc/OID; empty for the data directory itself
	dir  string
}

// volumes lists the volumes of one database, the data directory first.
type volumes []volume

const walDir, tablespaceLinks, lostAndFound = "pg_wal", "pg_tblspc", "lost+found"

// scratch is the directory in a volume for data that are not part of its database. pg_basebackup
// and backup tools skip names that start with pgsql_tmp. pg_rewind does so only below the top
// level, so inScratch repeats the prefix.
const scratch, inScratch = "pgsql_tmp.ferryman", scratch + "/pgsql_tmp"

func volumesOf(data string) (volumes, error) {
	all := volumes{{dir: data}}
	for _, name := range entries(data) {
		path := filepath.Join(data, name)
		switch {
		case name == walDir && (isLink(path) || isMount(path)):
			dir, err := filepath.EvalSymlinks(path)
			if err != nil {
				return nil, fmt.Errorf("cannot resolve %s: %w; mount or create that directory", path, err)
			}
			all = append(all, volume{walDir, dir})
		case isMount(path) && !ofHost(path):
			return nil, fmt.Errorf("%s is a mount point inside the data directory, so a clone cannot "+
				"replace its contents; use mount points only for the data directory "+
				"itself, pg_wal or tablespaces", path)
		}
	}
	for _, oid := range entries(filepath.Join(data, tablespaceLinks)) {
		link := filepath.Join(tablespaceLinks, oid)
		path := filepath.Join(data, link)
		if dir, err := filepath.EvalSymlinks(path); err == nil && isLink(path) {
			all = append(all, volume{link, dir})
		}
	}
	return all, nil
}

func (vs volumes) data() string { return vs[0].dir }

// behind returns the directory of the volume with the given link, or "" if there is none.
func (vs volumes) behind(link string) string {
	if at := slices.IndexFunc(vs, func(v volume) bool { return v.link == link }); at >= 0 {
		return vs[at].dir
	}
	return ""
}

// oid returns the OID of a tablespace, or "" for other volumes.
func (v volume) oid() string {
	_, oid, _ := strings.Cut(v.link, "/")
	return oid
}

func (vs volumes) withoutTablespaces() volumes {
	return slices.DeleteFunc(slices.Clone(vs), func(v volume) bool { return v.oid() != "" })
}

// spare returns a second directory for each volume, on the same file system. The one for the data
// directory is its sibling if possible.
func (vs volumes) spare(suffix string) volumes {
	var all volumes
	for _, v := range vs {
		beside, dir := v.dir+suffix, filepath.Join(v.dir, inScratch+suffix)
		free := v.link == "" && !isMount(v.dir) && mayWrite(filepath.Dir(v.dir))
		// Prefer a directory that exists: the agent's unit may have fewer permissions than the
		// server's.
		if exists(beside) || free && !exists(dir) {
			dir = beside
		}
		all = append(all, volume{v.link, dir})
	}
	return all
}

// moveTo renames a database into other volumes, leaving the host's own files. PG_VERSION moves
// first and global last, so that neither half can be started. An interrupted move can be finished
// or undone by another one.
func (vs volumes) moveTo(to volumes) error {
	links, newLinks := vs.data()+"/"+tablespaceLinks, to.data()+"/"+tablespaceLinks
	only := func(one string) func(string) bool {
		return func(name string) bool { return name == one }
	}
	if err := moveEntries(vs.data(), to.data(), only("PG_VERSION")); err != nil {
		return err
	}
	major, _ := os.ReadFile(filepath.Join(to.data(), "PG_VERSION"))
	for i, v := range vs[1:] {
		next := to[i+1]
		err := next.linkFrom(to.data())
		if err == nil {
			err = moveEntries(v.dir, next.dir, func(name string) bool {
				return vs.holds(v, name, strings.TrimSpace(string(major)))
			})
		}
		if err == nil && v.link != walDir {
			err = ignore(os.Remove(filepath.Join(vs.data(), v.link)), fs.ErrNotExist)
		}
		if err != nil {
			return err
		}
	}
	if exists(links) {
		err := moveEntries(links, newLinks, func(string) bool { return true })
		if err = errors.Join(err, os.Remove(links)); err != nil {
			return err
		}
	}
	err := moveEntries(vs.data(), to.data(), func(name string) bool {
		return name != "global" && !vs.stays(name) && !to.stays(name)
	})
	if err != nil {
		return err
	}
	return moveEntries(vs.data(), to.data(), only("global"))
}

// inheritGroup gives all files the group of dir, where permitted. The agent's unit has another
// group than the server's, which would defeat group access to the data and end up in backups.
func (vs volumes) inheritGroup(dir string) {
	var want syscall.Stat_t
	if syscall.Stat(dir, &want) != nil || int(want.Gid) == os.Getegid() {
		return
	}
	for _, v := range vs {
		_ = filepath.WalkDir(v.dir, func(path string, _ fs.DirEntry, _ error) error {
			return os.Lchown(path, -1, int(want.Gid))
		})
	}
}

// holds reports whether the named entry of volume v is part of the database.
func (vs volumes) holds(v volume, name, major string) bool {
	switch v.link {
	case "":
		return !vs.stays(name)
	case walDir:
		return walFiles.MatchString(name) // that disk may also hold archives and dumps
	}
	return ofMajor(name, major)
}

// ofMajor reports whether name is the major version's directory in a tablespace, which several
// versions may share.
func ofMajor(name, major string) bool { return strings.HasPrefix(name, "PG_"+major+"_") }

// linkFrom creates the volume and the link to it in the data directory.
func (v volume) linkFrom(data string) error {
	link := filepath.Join(data, v.link)
	err := errors.Join(os.MkdirAll(v.dir, 0o700), os.MkdirAll(filepath.Dir(link), 0o700))
	if err != nil || sameFile(link, v.dir) {
		return err
	}
	return errors.Join(os.Symlink(v.dir, link), atomicfile.SyncDir(filepath.Dir(link)))
}

func moveEntries(from, to string, moves func(name string) bool) error {
	all, err := os.ReadDir(from)
	if err == nil {
		err = os.MkdirAll(to, 0o700)
	}
	for _, entry := range all {
		if name := entry.Name(); err == nil && moves(name) {
			err = os.Rename(filepath.Join(from, name), filepath.Join(to, name))
		}
	}
	if err != nil {
		return err
	}
	return errors.Join(atomicfile.SyncDir(to), atomicfile.SyncDir(from))
}

// stays reports whether an entry of the data directory stays in place when the database moves.
func (vs volumes) stays(name string) bool {
	path := filepath.Join(vs.data(), name)
	return ofHost(path) || slices.ContainsFunc(vs[1:], func(v volume) bool {
		return v.link == name || strings.HasPrefix(v.dir+"/", path+"/")
	})
}

var (
	hostsFiles = regexp.MustCompile(
		`\.(conf|crt|cer|key|pem|crl|keytab)($|\.)|^(conf\.d|certs|ssl|tls|log|pg_log)$`)
	walFiles     = regexp.MustCompile(`^([0-9A-F]{8}|xlogtemp\.|RECOVERY|archive_status$|summaries$)`)
	serversFiles = regexp.MustCompile(`^(base|global|PG_VERSION|pg_\w+|\w+\.signal|backup_label|` +
		`tablespace_map|promote|recovery\.conf|postmaster\.(pid|opts))$`)
)

// ofHost reports whether a top-level entry of a data directory belongs to the host: configuration,
// keys, logs, and anything that the server would not create. Everything else counts as data,
// because extensions store files there too.
func ofHost(path string) bool {
	name := filepath.Base(path)
	info, err := os.Lstat(path)
	switch {
	case err != nil:
		return false
	case name == scratch, name == probeName, name == lostAndFound,
		name != autoName && name != "recovery.conf" && hostsFiles.MatchString(name):
		return true
	case serversFiles.MatchString(name) && name != "pg_stat_tmp": // which is often a RAM disk
		return false
	}
	return !info.IsDir() && !info.Mode().IsRegular() || !mayWrite(path) || isMount(path)
}

// entries returns the names in a directory, or nil if it cannot be read.
func entries(dir string) []string {
	all, _ := os.ReadDir(dir)
	var names []string
	for _, entry := range all {
		names = append(names, entry.Name())
	}
	return names
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func isLink(path string) bool {
	_, err := os.Readlink(path)
	return err == nil
}

// isMount reports whether dir is a mount point. It also detects bind mounts on the same device,
// such as systemd's ReadWritePaths: the kernel refuses a rename between mounts before it looks for
// the file.
func isMount(dir string) bool {
	const none = "/.ferryman-no-such-file"
	return errors.Is(syscall.Rename(dir+none, filepath.Dir(dir)+none), syscall.EXDEV)
}

func mayWrite(path string) bool {
	const writeOK = 2
	return syscall.Access(path, writeOK) == nil
}
