package postgres

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"ferryman"
)

// needs describes what a host must provide for a copy of a database.
type needs struct {
	Major       string   `json:"major"`
	Locales     []string `json:"locales"`
	Tablespaces []struct {
		OID      string         `json:"oid"`
		Location string         `json:"location"` // not absolute if inside the data directory
		Size     ferryman.Bytes `json:"size"`
	} `json:"tablespaces"`
}

const requirementsQuery = `select json_build_object(
	'major', (current_setting('server_version_num')::int / 10000)::text,
	'locales', (select json_agg(l) from (
		select datcollate::text collate "C" l from pg_database
		union select datctype::text from pg_database
		union select setting from pg_settings where starts_with(name, 'lc_')
			and starts_with(sourcefile, current_setting('data_directory') || '/')) t),
	'tablespaces', (select json_agg(json_build_object('oid', oid::text,
		'location', pg_tablespace_location(oid), 'size', pg_tablespace_size(oid)))
		from pg_tablespace))`

func (n needs) size() (all ferryman.Bytes) {
	for _, t := range n.Tablespaces {
		all += t.Size
	}
	return all
}

// placeCopy returns the volumes for a copy. It fails if this host lacks something that the copy
// needs, rather than after hours of copying.
func (e *Engine) placeCopy(ctx context.Context, n needs, data string, related bool) (volumes, error) {
	if major := e.major(); major != "" && major != n.Major {
		return nil, fmt.Errorf("the primary runs PostgreSQL %s, but this host uses version %s; install "+
			"version %[1]s, set database.program to it, and move the contents of %[3]s elsewhere", n.Major, major, data)
	}
	if err := e.hasLocales(ctx, n.Locales...); err != nil {
		return nil, err
	}
	old, err := volumesOf(data)
	if err != nil {
		return nil, err
	}
	here := old.withoutTablespaces()
	sizes := map[string]ferryman.Bytes{here[len(here)-1].dir: minCloneWAL}
	for _, t := range n.Tablespaces {
		v := volume{filepath.Join(tablespaceLinks, t.OID), data}
		if filepath.IsAbs(t.Location) {
			if v.dir = old.behind(v.link); v.dir == "" || !related {
				v.dir = e.tablespaceDir(t.Location, n.Major, old)
			}
			here = append(here, v)
		}
		sizes[v.dir] += t.Size
	}
	if err := e.use(slices.Concat(old, here)); err != nil {
		return nil, err
	}
	return here, checkFreeSpace(sizes)
}

// minCloneWAL is the minimum WAL space that a clone and its first start need.
const minCloneWAL = 48 << 20

var instanceDir = regexp.MustCompile(`/` + slots + `\w+_[0-9a-f]{6}$`)

// tablespaceDir returns the local directory for a tablespace, normally its location on the primary.
// If that contains files that the old data do not link to, they may be another server's, so it
// returns a subdirectory named after this node.
func (e *Engine) tablespaceDir(location, major string, old volumes) string {
	dir := instanceDir.ReplaceAllString(location, "")
	if real, err := filepath.EvalSymlinks(dir); err == nil {
		dir = real
	}
	taken := func(dir string) bool {
		return !slices.ContainsFunc(old, func(v volume) bool { return v.dir == dir }) &&
			slices.ContainsFunc(entries(dir), func(name string) bool { return ofMajor(name, major) })
	}
	for taken(dir) {
		dir = filepath.Join(dir, slot(e.cfg.Address))
	}
	return dir
}

// checkFreeSpace returns an error if the sizes, summed per file system, exceed the free space.
func checkFreeSpace(sizes map[string]ferryman.Bytes) error {
	sums := map[uint64]ferryman.Bytes{}
	for dir, size := range sizes {
		device, free, known := freeSpace(dir)
		if !known {
			continue
		}
		sums[device] += size
		if need := sums[device]; need > free {
			return fmt.Errorf("a base backup needs %s on the file system of %s, but only %s "+
				"is free; free disk space (`ferryman set-aside` lists preserved data directories, which "+
				"are never deleted automatically)",
				need.Human(), dir, free.Human())
		}
	}
	return nil
}

// freeSpace returns the device of dir and its free space. known is false if that cannot be read, or
// if compression may make it an underestimate.
func freeSpace(dir string) (device uint64, free ferryman.Bytes, known bool) {
	const zfs, btrfs = 0x2fc12fc1, 0x9123683e
	var file syscall.Stat_t
	var disk syscall.Statfs_t
	if syscall.Stat(dir, &file) != nil || syscall.Statfs(dir, &disk) != nil {
		return 0, 0, false
	}
	return uint64(file.Dev), ferryman.Bytes(disk.Bavail) * ferryman.Bytes(disk.Bsize),
		uint32(disk.Type) != zfs && uint32(disk.Type) != btrfs
}

// hasLocales returns an error if a locale is not installed. It asks the postgres binary, so that
// the check uses the same C library as the server.
func (e *Engine) hasLocales(ctx context.Context, names ...string) error {
	for _, name := range names {
		_, err := e.run(ctx, "postgres", "-C", "lc_time", "-D", e.cfg.Dir,
			"-c", "config_file="+os.DevNull, "-c", "lc_time="+name)
		if err != nil && strings.Contains(err.Error(), `"lc_time"`) {
			return fmt.Errorf("locale %s, which the database needs, is not installed on this "+
				"host; install it (Debian: dpkg-reconfigure locales; RHEL: dnf install "+
				"glibc-all-langpacks)", name)
		}
	}
	return ctx.Err()
}
