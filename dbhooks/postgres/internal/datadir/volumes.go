package datadir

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

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/internal/host/atomicfile"
	"ferryman/model"
)

// Volume is a directory that contains part of a database. It may be a mount point or have a parent
// that only root can write, so its entries are renamed instead of the directory.
type Volume struct {
	Link string // pg_wal or pg_tblspc/OID; empty for the data directory itself
	Dir  string
}

// Volumes lists the volumes of one database, the data directory first.
type Volumes []Volume

// TablespaceLinks is the directory with a link to each tablespace.
const TablespaceLinks = "pg_tblspc"

const lostAndFound = "lost+found"

// ScratchName is the directory in a volume for data that are not part of its database.
// pg_basebackup and backup tools skip names that start with pgsql_tmp. pg_rewind does so only below
// the top level, so inScratch repeats the prefix.
const ScratchName, inScratch = "pgsql_tmp.ferryman", ScratchName + "/pgsql_tmp"

// VolumesOf returns the data directory, and its separate WAL and tablespace directories.
func VolumesOf(data string) (Volumes, error) {
	all := Volumes{{Dir: data}}
	for _, name := range fsutil.Entries(data) {
		path := filepath.Join(data, name)
		switch {
		case name == wal.DirName && (fsutil.IsLink(path) || fsutil.IsMount(path)):
			dir, err := filepath.EvalSymlinks(path)
			if err != nil {
				return nil, fmt.Errorf("cannot resolve %s: %w; mount or create that directory", path, err)
			}
			all = append(all, Volume{wal.DirName, dir})
		case fsutil.IsMount(path) && !belongsToHost(path):
			return nil, fmt.Errorf("%s is a mount point inside the data directory, so a clone cannot "+
				"replace its contents; use mount points only for the data directory "+
				"itself, pg_wal or tablespaces", path)
		}
	}
	for _, v := range tablespaces(data) {
		if dir, err := filepath.EvalSymlinks(v.Dir); err == nil && fsutil.IsLink(v.Dir) {
			all = append(all, Volume{v.Link, dir})
		}
	}
	return all, nil
}

// tablespaces returns the entries of pg_tblspc unresolved, so it includes links that lead nowhere.
func tablespaces(data string) (all Volumes) {
	for _, oid := range fsutil.Entries(filepath.Join(data, TablespaceLinks)) {
		link := filepath.Join(TablespaceLinks, oid)
		all = append(all, Volume{link, filepath.Join(data, link)})
	}
	return all
}

// walVolume returns pg_wal unresolved, whether or not it is separate.
func walVolume(data string) Volume { return Volume{wal.DirName, filepath.Join(data, wal.DirName)} }

func (vs Volumes) Data() string { return vs[0].Dir }

// DirOf returns the directory of the volume with the given link, or "" if there is none.
func (vs Volumes) DirOf(link string) string {
	if at := slices.IndexFunc(vs, func(v Volume) bool { return v.Link == link }); at >= 0 {
		return vs[at].Dir
	}
	return ""
}

// OID returns the OID of a tablespace, or "" for other volumes.
func (v Volume) OID() string {
	_, oid, _ := strings.Cut(v.Link, "/")
	return oid
}

// WithoutTablespaces returns the data directory and, if it is separate, the WAL directory.
func (vs Volumes) WithoutTablespaces() Volumes {
	return slices.DeleteFunc(slices.Clone(vs), func(v Volume) bool { return v.OID() != "" })
}

func (vs Volumes) withoutWAL() Volumes {
	return slices.DeleteFunc(slices.Clone(vs), func(v Volume) bool { return v.Link == wal.DirName })
}

// Database returns the entries of the volumes that belong to the database, for measuring its size.
func (vs Volumes) Database() (entries Volumes) {
	major, _ := os.ReadFile(filepath.Join(vs.Data(), "PG_VERSION"))
	for _, v := range vs {
		for _, name := range fsutil.Entries(v.Dir) {
			if vs.holds(v, name, strings.TrimSpace(string(major))) {
				entries = append(entries, Volume{v.Link, filepath.Join(v.Dir, name)})
			}
		}
	}
	return entries
}

// Spare returns a second directory for each volume, on the same file system. The one for the data
// directory is its sibling if possible.
func (vs Volumes) Spare(suffix string) Volumes {
	var all Volumes
	for _, v := range vs {
		beside, dir := v.Dir+suffix, filepath.Join(v.Dir, inScratch+suffix)
		free := v.Link == "" && !fsutil.IsMount(v.Dir) && fsutil.MayWrite(filepath.Dir(v.Dir))
		// Prefer a directory that exists: the agent's unit may have fewer permissions than the
		// server's.
		if fsutil.Exists(beside) || free && !fsutil.Exists(dir) {
			dir = beside
		}
		all = append(all, Volume{v.Link, dir})
	}
	return all
}

// SpareOrigin reverses Spare for a tablespace: it returns the directory whose spare directory is
// dir. Any other dir is returned unchanged.
func SpareOrigin(dir, suffix string) string { return strings.TrimSuffix(dir, "/"+inScratch+suffix) }

// MoveTo renames a database into other volumes, leaving the host's own files. PG_VERSION moves
// first and global last, so that neither half can be started. An interrupted move can be finished
// or undone by another one.
func (vs Volumes) MoveTo(to Volumes) error {
	links, newLinks := vs.Data()+"/"+TablespaceLinks, to.Data()+"/"+TablespaceLinks
	only := func(one string) func(string) bool {
		return func(name string) bool { return name == one }
	}
	if err := moveEntries(vs.Data(), to.Data(), only("PG_VERSION")); err != nil {
		return err
	}
	major, _ := os.ReadFile(filepath.Join(to.Data(), "PG_VERSION"))
	for i, v := range vs[1:] {
		next := to[i+1]
		err := next.linkFrom(to.Data())
		if err == nil {
			err = moveEntries(v.Dir, next.Dir, func(name string) bool {
				return vs.holds(v, name, strings.TrimSpace(string(major)))
			})
		}
		if err == nil && v.Link != wal.DirName {
			err = fsutil.Ignore(os.Remove(filepath.Join(vs.Data(), v.Link)), fs.ErrNotExist)
		}
		if err != nil {
			return err
		}
	}
	if fsutil.Exists(links) {
		err := moveEntries(links, newLinks, func(string) bool { return true })
		if err = errors.Join(err, os.Remove(links)); err != nil {
			return err
		}
	}
	err := moveEntries(vs.Data(), to.Data(), func(name string) bool {
		return name != "global" && !vs.stays(name) && !to.stays(name)
	})
	if err != nil {
		return err
	}
	return moveEntries(vs.Data(), to.Data(), only("global"))
}

// InheritGroup gives all files the group of dir, where permitted. The agent's unit has another
// group than the server's, which would defeat group access to the data and end up in backups.
func (vs Volumes) InheritGroup(dir string) {
	var want syscall.Stat_t
	if syscall.Stat(dir, &want) != nil || int(want.Gid) == os.Getegid() {
		return
	}
	for _, v := range vs {
		_ = filepath.WalkDir(v.Dir, func(path string, _ fs.DirEntry, _ error) error {
			return os.Lchown(path, -1, int(want.Gid))
		})
	}
}

// holds reports whether the named entry of volume v is part of the database.
func (vs Volumes) holds(v Volume, name, major string) bool {
	switch v.Link {
	case "":
		return !vs.stays(name)
	case wal.DirName:
		return walFiles.MatchString(name) // that disk may also hold archives and dumps
	}
	return isVersionDir(name, major)
}

// isVersionDir reports whether name is the major version's directory in a tablespace, which several
// versions may share.
func isVersionDir(name, major string) bool { return strings.HasPrefix(name, "PG_"+major+"_") }

// linkFrom creates the volume and the link to it in the data directory.
func (v Volume) linkFrom(data string) error {
	link := filepath.Join(data, v.Link)
	err := errors.Join(os.MkdirAll(v.Dir, 0o700), os.MkdirAll(filepath.Dir(link), 0o700))
	if err != nil || files.Same(link, v.Dir) {
		return err
	}
	return atomicfile.Symlink(v.Dir, link)
}

func moveEntries(from, to string, moves func(name string) bool) error {
	if from == to { // a major upgrade creates the new version's directory in the tablespace itself
		return nil
	}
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
func (vs Volumes) stays(name string) bool {
	path := filepath.Join(vs.Data(), name)
	return belongsToHost(path) || slices.ContainsFunc(vs[1:], func(v Volume) bool {
		return v.Link == name || strings.HasPrefix(v.Dir+"/", path+"/")
	})
}

var (
	hostsFiles = regexp.MustCompile(
		`\.(conf|crt|cer|key|pem|crl|keytab)($|\.)|^(conf\.d|certs|ssl|tls|log|pg_log)$`)
	walFiles     = regexp.MustCompile(`^([0-9A-F]{8}|xlogtemp\.|RECOVERY|archive_status$|summaries$)`)
	serversFiles = regexp.MustCompile(`^(base|global|PG_VERSION|pg_\w+|\w+\.signal|backup_label|` +
		`tablespace_map|promote|recovery\.conf|postmaster\.(pid|opts))$`)
)

// belongsToHost reports whether a top-level entry of a data directory belongs to the host:
// configuration, keys, logs, and anything that the server would not create. Everything else counts
// as data, because extensions store files there too.
func belongsToHost(path string) bool {
	name := filepath.Base(path)
	info, err := os.Lstat(path)
	switch {
	case err != nil:
		return false
	case name == ScratchName, name == ProbeName, name == lostAndFound,
		name != conf.AutoName && name != "recovery.conf" && hostsFiles.MatchString(name):
		return true
	case serversFiles.MatchString(name) && name != "pg_stat_tmp": // which is often a RAM disk
		return false
	}
	return !info.IsDir() && !info.Mode().IsRegular() || !fsutil.MayWrite(path) || fsutil.IsMount(path)
}

var instanceDir = regexp.MustCompile(`/` + replslot.Prefix + `\w+_[0-9a-f]{6}$`)

// CheckVacant fails if the volumes contain anything but the host's own files.
func (vs Volumes) CheckVacant() error {
	for _, v := range vs {
		for _, name := range fsutil.Entries(v.Dir) {
			if vs.holds(v, name, "") {
				return fmt.Errorf("%w: %s contains no database but is not empty (it has %s); "+
					"move its contents elsewhere", model.ErrConflict, v.Dir, name)
			}
		}
	}
	return nil
}

// Size returns the total size of the volumes' files.
func (vs Volumes) Size() (all model.Bytes) {
	for _, v := range vs {
		all += files.SizeOf(v.Dir)
	}
	return all
}

// TablespaceDir returns the local directory for a tablespace, normally its location on the primary.
// If that location has files of this major version and is not one of the old volumes, another
// server may be using it, so the result is a subdirectory named after this node.
func (d *Dir) TablespaceDir(location, major string, old Volumes) string {
	dir := instanceDir.ReplaceAllString(location, "")
	if real, err := filepath.EvalSymlinks(dir); err == nil {
		dir = real
	}
	taken := func(dir string) bool {
		return !slices.ContainsFunc(old, func(v Volume) bool { return v.Dir == dir }) &&
			slices.ContainsFunc(fsutil.Entries(dir), func(name string) bool { return isVersionDir(name, major) })
	}
	for taken(dir) {
		dir = filepath.Join(dir, replslot.Name(d.cfg.Address))
	}
	return dir
}

// CheckRewindable fails if the database contains a file at which pg_rewind would fail halfway.
func (vs Volumes) CheckRewindable(major string) error {
	check := func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return fsutil.Ignore(err, fs.ErrNotExist) // the server still runs
		case filepath.Base(filepath.Dir(path)) == TablespaceLinks:
		case !d.IsDir() && !d.Type().IsRegular():
			return fmt.Errorf("%s is a link or a special file, which pg_rewind cannot handle", path)
		case !fsutil.MayWrite(path) && fsutil.Exists(path):
			return fmt.Errorf("%s is not writable, which pg_rewind requires", path)
		}
		return nil
	}
	for _, v := range vs {
		for _, name := range fsutil.Entries(v.Dir) {
			if !vs.holds(v, name, major) {
				continue
			}
			if err := filepath.WalkDir(filepath.Join(v.Dir, name), check); err != nil {
				return err
			}
		}
	}
	return nil
}
