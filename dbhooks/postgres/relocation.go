package postgres

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"ferryman/dbhooks/engine"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/model"
)

// A major upgrade converts the data in place, so the new version runs in the old version's unit and
// directories. This file plans how to rename those after the new version.

var (
	// versionedUnit captures the major version of Debian's and PGDG's units, and Debian's cluster.
	versionedUnit = regexp.MustCompile(`^postgresql(?:@([0-9]+)-([\w.-]+?)|-([0-9]+))(?:\.service)?$`)
	majorNumber   = regexp.MustCompile(`^[1-9][0-9]$`)
)

// packageLayout is where the packages of one major version keep a server.
type packageLayout struct {
	major   string
	cluster string // Debian's name for it; empty for PGDG's packages for RHEL
}

// layoutOfUnit returns the zero value for a unit whose name has no major version.
func layoutOfUnit(unit string) packageLayout {
	m := versionedUnit.FindStringSubmatch(unit)
	if m == nil {
		return packageLayout{}
	}
	return packageLayout{m[1] + m[3], m[2]}
}

// choose returns debian or pgdg, as fits the layout, with {major} and {cluster} filled in.
func (l packageLayout) choose(debian, pgdg string) string {
	if l.cluster == "" {
		debian = pgdg
	}
	return strings.NewReplacer("{major}", l.major, "{cluster}", l.cluster).Replace(debian)
}

func (l packageLayout) unit() string {
	return l.choose("postgresql@{major}-{cluster}.service", "postgresql-{major}.service")
}
func (l packageLayout) home() string {
	return l.choose("/var/lib/postgresql/{major}", "/var/lib/pgsql/{major}")
}
func (l packageLayout) programs() string {
	return l.choose("/usr/lib/postgresql/{major}", "/usr/pgsql-{major}")
}
func (l packageLayout) configDir() string { return l.choose("/etc/postgresql/{major}/{cluster}", "") }

// dataDirOf returns the data directory that the service's configuration names.
func dataDirOf(s engine.Service, root string) string {
	conf, _ := os.ReadFile(filepath.Join(root, s.Settings[ConfigFile])) // the file is optional
	return filepath.Clean(cmp.Or(s.Settings[PGData], absolutePathSetting(conf, "data_directory"),
		filepath.Join(s.Dir, "data")))
}

// majorOfData returns the version of the service's data, or "". Root may be the caller, and the
// database's user controls the file.
func majorOfData(s engine.Service, root string) string {
	path := filepath.Join(root, dataDirOf(s, root), "PG_VERSION")
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return ""
	}
	defer f.Close()
	text, _ := io.ReadAll(io.LimitReader(f, 8))
	return majorNumber.FindString(strings.TrimSpace(string(text)))
}

// misplacement returns a warning if the service's unit and data have different major versions.
func misplacement(s engine.Service) string {
	old, major := layoutOfUnit(s.Settings["unit"]), majorOfData(s, "")
	if old.major == "" || major == "" || major == old.major {
		return ""
	}
	return fmt.Sprintf("PostgreSQL %s runs in the unit and directories of version %s, whose packages must stay "+
		"installed; Ferryman will relocate it once the major upgrade is complete", major, old.major)
}

// planRelocation implements engine.Descriptor.Relocation.
func planRelocation(s engine.Service, root, fixed string) (*engine.Relocation, error) {
	old := layoutOfUnit(s.Settings["unit"])
	next := packageLayout{majorOfData(s, root), old.cluster}
	if old.major == "" || next.major == "" || next == old {
		return nil, nil
	}
	r := &engine.Relocation{From: old.major, To: next.major, Settings: map[string]string{"unit": next.unit()}}
	if fsutil.Exists(filepath.Join(root, next.programs())) { // a tarball may be in use instead
		r.Names = append(r.Names, engine.Rename{From: old.programs(), To: next.programs()})
	}
	if old.cluster != "" {
		if err := relocateDebianConfig(r, old, next, root, fixed); err != nil {
			return nil, err
		}
	}
	data, home := dataDirOf(s, root), engine.Rename{From: old.home(), To: next.home()}
	if home.IsIn(data) || home.IsIn(s.Dir) {
		if why := whyHomeStays(old, home, data, root, fixed); why != "" {
			r.Notes = append(r.Notes, fmt.Sprintf("%s stays in use, because %s; do not remove it", home.From, why))
		} else {
			r.Moves, r.Names = append(r.Moves, home), append(r.Names, home)
		}
	}
	for key, value := range s.Settings {
		if translated := r.Translate(value); translated != value {
			r.Settings[key] = translated
		}
	}
	if old.cluster == "" { // the new unit has another PGDATA, which setup must override if it is wrong
		r.Settings[PGData] = r.Translate(data)
	}
	for _, dir := range []string{r.Translate(data), r.Translate(s.Dir), next.configDir()} {
		if dir != "" {
			r.Rewrites = append(r.Rewrites, dir+"/*.conf", dir+"/conf.d/*.conf")
		}
	}
	return r, nil
}

// relocateDebianConfig moves the directory by which Debian's tools and package scripts find a
// cluster.
func relocateDebianConfig(r *engine.Relocation, old, next packageLayout, root, fixed string) error {
	config := engine.Rename{From: old.configDir(), To: next.configDir()}
	switch {
	case len(fsutil.Entries(filepath.Join(root, config.To))) > 0:
		return fmt.Errorf("%w: cluster %s/%s exists already, perhaps because its package was installed by hand; if it "+
			"holds nothing of value, remove it with `pg_dropcluster --stop %[2]s %[3]s`",
			model.ErrRefused, next.major, next.cluster)
	case config.IsIn(fixed):
		return fmt.Errorf("%w: the desired state or the agent's configuration names a file in %s, which will be "+
			"renamed; first move that file to a directory without a version", model.ErrRefused, config.From)
	case fsutil.IsMount(filepath.Join(root, config.From)) || fsutil.IsMount(filepath.Join(root, filepath.Dir(config.From))):
		return fmt.Errorf("%w: %s cannot be renamed, because it or its parent is a mount point; mount /etc/postgresql "+
			"instead", model.ErrRefused, config.From)
	}
	r.Moves, r.Names = append(r.Moves, config), append(r.Names, config)
	for _, name := range []string{"/postgresql/{major}-{cluster}.pid", "'{major}/{cluster}'"} { // and cluster_name
		r.Names = append(r.Names, engine.Rename{From: old.choose(name, ""), To: next.choose(name, "")})
	}
	r.Rewrites = append(r.Rewrites, config.To+"/environment")
	return nil
}

// ownBackupConfigs are the files of a pgBackRest that the operator runs. They name the data
// directory.
var ownBackupConfigs = []string{"/etc/pgbackrest.conf", "/etc/pgbackrest/*.conf", "/etc/pgbackrest/conf.d/*.conf"}

var commentLine = regexp.MustCompile(`(?m)^\s*#.*$`)

// whyHomeStays returns why a version's directory cannot be renamed, or "".
func whyHomeStays(old packageLayout, home engine.Rename, data, root, fixed string) string {
	if home.IsIn(fixed) {
		return "the desired state or the agent's configuration names a path in it"
	}
	for _, pattern := range ownBackupConfigs {
		paths, _ := filepath.Glob(filepath.Join(root, pattern))
		for _, path := range paths {
			if text, _ := os.ReadFile(path); home.IsIn(string(commentLine.ReplaceAll(text, nil))) {
				return strings.TrimPrefix(path, root) + " names a path in it"
			}
		}
	}
	isInside := func(dir string) bool { return home.IsIn(dir) }
	if slices.ContainsFunc(symlinkTargets(root, data), isInside) {
		return "a link to the data, the WAL or a tablespace points into it"
	}
	if old.cluster != "" && len(fsutil.Entries(filepath.Join(root, filepath.Dir(old.configDir())))) > 1 {
		return "the host has other clusters of that version"
	}
	dirs := []string{home.From, home.To}
	for _, parent := range []string{home.From, data, filepath.Join(data, datadir.TablespaceLinks)} {
		for _, name := range fsutil.Entries(filepath.Join(root, parent)) {
			dirs = append(dirs, filepath.Join(parent, name))
		}
	}
	for i, dir := range dirs {
		switch path := filepath.Join(root, dir); {
		case fsutil.IsLink(path):
			if i < 2 {
				return dir + " is a link"
			}
		case (i < 2 || isInside(dir)) && fsutil.IsMount(path):
			return dir + " is a mount point"
		}
	}
	return ""
}
