package install

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman/internal/wait"
	"ferryman/model"
)

// Manager installs packages as root. It changes only the package itself, packages tied to its exact
// version, dependencies that are not yet installed, and for a second major version of PostgreSQL
// the packages that it shares with the first. It does not affect running services; see
// packaging/systemd/ferryman-install@.service.
type Manager struct {
	Keep Keep
	Host Host
	// Patience is how long to wait for the package manager's lock.
	Patience time.Duration
	Tool     Tool
}

// Tool covers the differences between apt and dnf. Only install, repair and hold change the host.
type Tool interface {
	// Installed returns the installed version of a package; see [Packages].
	Installed(ctx context.Context, name string) (string, error)
	// lockPaths returns the lock files for installing and for querying repositories, and the
	// directory of the package database.
	lockPaths() (changing, asking []string, database string)
	// checkIntact returns errBroken, with the remedy, if an installation was interrupted.
	checkIntact(ctx context.Context) error
	// versions returns the available versions of a package, after refreshing the indexes if refresh
	// is set. If a repository fails, it returns the versions from the others along with the error.
	versions(ctx context.Context, name string, refresh bool) ([]string, error)
	// rank returns the version that the tool itself would install, followed by the older ones
	// among the available versions, newest first.
	rank(ctx context.Context, name string, available []string) ([]string, error)
	// needs returns the exact-version dependencies of an installed or available package.
	needs(ctx context.Context, p model.Package, installed bool) ([]model.Package, error)
	// builds lists the host's packages, each as a line of status, source package, name and version.
	builds(ctx context.Context) (string, error)
	// sizes returns the download size and the installed size of available packages.
	sizes(ctx context.Context, parts []model.Package) (files, unpacked int64)
	// gather downloads parts and their missing dependencies into dir. It rejects changes to
	// unrelated packages.
	gather(ctx context.Context, dir string, parts []model.Package) ([]KeptFile, error)
	// gatherInstalled puts the files of installed packages into dir.
	gatherInstalled(ctx context.Context, dir string, parts []model.Package) ([]KeptFile, error)
	// checkScriptsBlocked checks that package scripts cannot start, restart or stop services.
	checkScriptsBlocked(ctx context.Context) error
	// repair finishes an interrupted installation, provided that it belongs to p.
	repair(ctx context.Context, p model.Package, keep Keep) error
	// install installs the cached files of p, or does a dry run if only is set. Of the installed
	// packages, only those in own may change.
	install(ctx context.Context, p model.Package, paths []string, own []model.Package, only bool) error
	// hold prevents other tools from upgrading the packages.
	hold(ctx context.Context, own []model.Package) error
}

// Host is a Tool's access to the host.
type Host interface {
	// Run runs a program in dir and returns its standard output. An error includes the end of the
	// output.
	Run(ctx context.Context, dir, program string, args ...string) (string, error)
	// Locked describes the process that holds the lock or PID file at path, or returns "".
	Locked(path string) (string, error)
	// Answers reports whether a Unix socket accepts connections.
	Answers(path string) bool
	// Room returns the free bytes on the file system of path.
	Room(path string) (int64, error)
	// Glob is [filepath.Glob].
	Glob(pattern string) ([]string, error)
}

// ToolOf returns the host's package tool. It prefers apt if dpkg has installed anything.
func ToolOf(h Host, keep Keep) (Tool, error) {
	there := func(pattern string) bool {
		found, err := h.Glob(pattern)
		return err == nil && len(found) > 0
	}
	switch {
	case there("/usr/bin/apt-get") && there("/var/lib/dpkg/info/*.list"):
		return Apt{h}, nil
	case there("/usr/bin/" + dnf4):
		return Dnf{Host: h, Keep: keep, Config: dnfConfig}, nil
	case there("/usr/bin/" + dnf5):
		return Dnf{Host: h, Keep: keep, Config: dnfConfig, V5: true}, nil
	}
	return nil, errors.New("this host has neither apt-get nor dnf, and other package managers are not " +
		"supported; provide the release as a tarball (archive)")
}

// sparePart is the free disk space required in addition to the packages.
const sparePart = 64 << 20

// errBroken means that the package manager needs manual repair. During Stage the host is to blame;
// during Switch the package may be.
var errBroken = errors.New("the package manager needs repair")

const unresolvable = "the package cannot be installed with its dependencies"

func downloadFailed(what string, err error) error {
	return NotReady{fmt.Errorf("cannot download %s from any package repository; "+
		"check the repository and the network: %w", what, err)}
}

// checkSideEffects rejects an installation that would remove packages or change unrelated ones.
func checkSideEffects(removed, changed []string) error {
	switch {
	case len(removed) > 0:
		return fmt.Errorf("the installation would remove %s, which Ferryman never does; "+
			"remove the conflicting packages manually first", strings.Join(removed, ", "))
	case len(changed) > 0:
		return fmt.Errorf("the installation would also change unrelated packages (%s); "+
			"upgrade these on every host first", strings.Join(changed, ", "))
	}
	return nil
}

// Stage caches a package as described at [Packages]. count is the number of versions to retain.
func (m Manager) Stage(ctx context.Context, p model.Package, count int) error {
	err := m.stage(ctx, p, count)
	if errors.Is(err, errBroken) {
		return NotReady{err}
	}
	return err
}

func (m Manager) stage(ctx context.Context, p model.Package, count int) error {
	changing, asking, _ := m.Tool.lockPaths()
	if err := m.awaitUnlocked(ctx, slices.Concat(changing, asking)); err != nil {
		return err
	}
	if err := m.Tool.checkIntact(ctx); err != nil {
		return err
	}
	now, err := m.Tool.Installed(ctx, p.Name)
	if err != nil {
		return err
	}
	kept, missing := m.Keep.Read(p) // cached files may be gone from the repositories
	if missing != nil {
		err = m.cache(ctx, p, now)
	} else if err = m.checkDiskSpace(ctx, packagesOf(kept.Files)); err == nil {
		err = m.prepareRollback(ctx, p.Name, now, m.Keep.dir(p), kept.Files)
	}
	if err != nil {
		return err
	}
	if now != p.Version {
		if _, err := m.install(ctx, p, true); err != nil {
			err = fmt.Errorf("dry run with the cached packages failed: %w", err)
			if missing != nil {
				err = errors.Join(err, os.RemoveAll(m.Keep.dir(p))) // a cached package would count as verified
			}
			return err
		}
	}
	return m.Keep.prune(p.Name, max(count, 2), p.Version, now)
}

// cache caches p and its companions. now is the installed version.
func (m Manager) cache(ctx context.Context, p model.Package, now string) error {
	if now != p.Version {
		if err := m.checkAvailable(ctx, p); err != nil {
			return err
		}
	}
	parts, err := m.withCompanions(ctx, p, now == p.Version)
	if err != nil {
		return err
	}
	if err := m.checkDiskSpace(ctx, parts); err != nil {
		return err
	}
	return m.Keep.put(p, func(dir string) ([]KeptFile, error) {
		if now == p.Version {
			return m.Tool.gatherInstalled(ctx, dir, parts)
		}
		files, err := m.Tool.gather(ctx, dir, parts)
		if err == nil && len(files) > len(parts) {
			err = m.checkDiskSpace(ctx, packagesOf(files))
		}
		if err != nil {
			return nil, err
		}
		return files, m.prepareRollback(ctx, p.Name, now, dir, files)
	})
}

// Switch installs a cached package as described at [Packages].
func (m Manager) Switch(ctx context.Context, p model.Package) error {
	if err := m.Tool.checkScriptsBlocked(ctx); err != nil {
		return err
	}
	// The database is stopped, so do not wait for processes that only query repositories.
	changing, _, _ := m.Tool.lockPaths()
	if err := m.awaitUnlocked(ctx, changing); err != nil {
		return err
	}
	if err := m.Tool.repair(ctx, p, m.Keep); err != nil {
		return err
	}
	own, err := m.install(ctx, p, false)
	if err != nil {
		return err
	}
	ctx = context.WithoutCancel(ctx) // only bookkeeping remains
	if now, err := m.Tool.Installed(ctx, p.Name); err != nil {
		return err
	} else if now != p.Version {
		return fmt.Errorf("the package manager reported success, but %s is at version %q instead of %s", p.Name, now, p.Version)
	}
	return m.Tool.hold(ctx, own)
}

// install installs the cached files, or does a dry run if only is set. It returns the package and
// those tied to its version.
func (m Manager) install(ctx context.Context, p model.Package, only bool) (own []model.Package, err error) {
	kept, missing := m.Keep.Read(p)
	whole, err := m.Tool.Installed(ctx, p.Name)
	if missing != nil && whole == p.Version { // an installed version needs no cache
		return []model.Package{p}, nil
	}
	if err := errors.Join(missing, err); err != nil {
		return nil, err
	}
	if kept.Files, err = m.withoutAdopted(ctx, p, kept.Files); err != nil {
		return nil, err
	}
	var files []KeptFile // to be installed
	var replacing []model.Package
	there := true
	for _, f := range kept.Files {
		now, err := m.Tool.Installed(ctx, f.Name)
		if err != nil {
			return nil, err
		}
		// After an interrupted switch, its new dependencies may be incomplete too.
		if whole == "" && now != "" && now == f.Replaces {
			replacing = append(replacing, f.Package)
		} else if f.Extra && now != "" && (whole != "" || now != f.Version) {
			continue
		}
		files, there = append(files, f), there && now == f.Version
		if !f.Extra {
			own = append(own, f.Package)
		}
	}
	if there {
		return own, nil
	}
	paths, err := m.Keep.verify(p, files)
	if err != nil {
		return nil, err
	}
	return own, m.Tool.install(ctx, p, paths, slices.Concat(own, replacing), only)
}

func (m Manager) awaitUnlocked(ctx context.Context, locks []string) error {
	end := time.Now().Add(m.Patience)
	for i := 0; i < len(locks); {
		switch holder, err := m.Host.Locked(locks[i]); {
		case err != nil:
			return err
		case holder == "":
			i++
		case !time.Now().Before(end):
			return NotReady{fmt.Errorf("the package manager is locked: %s has held %s for more than %s; "+
				"the operation will be retried once the lock is released", holder, locks[i], m.Patience)}
		case !wait.Sleep(ctx, min(m.Patience, time.Second)):
			return context.Cause(ctx)
		default:
			i = 0 // all must be free at the same time
		}
	}
	return nil
}

// checkAvailable returns NotReady if no repository has the version even after a refresh. The
// desired state may be published before the package is, or before a mirror has it.
func (m Manager) checkAvailable(ctx context.Context, p model.Package) error {
	versions, err := m.Tool.versions(ctx, p.Name, false)
	if err == nil && slices.Contains(versions, p.Version) {
		return nil
	}
	refresh, failed := m.Tool.versions(ctx, p.Name, true)
	if slices.Contains(refresh, p.Version) {
		return nil
	}
	if failed == nil || len(refresh) > 0 {
		versions = refresh
	}
	has := "available versions: " + strings.Join(versions, ", ")
	if len(versions) == 0 {
		has = "no version is available"
	}
	if failed != nil {
		return NotReady{fmt.Errorf("no package repository of this host offers %s %s (%s), "+
			"and not all repositories could be refreshed; check the failing repository and the network: %w",
			p.Name, p.Version, has, failed)}
	}
	return NotReady{fmt.Errorf("no package repository of this host offers %s %s (%s); correct the "+
		"version or add a repository that has it; in case the package is still "+
		"being published, the download will be retried automatically", p.Name, p.Version, has)}
}

// withCompanions returns a package, its siblings and their exact-version dependencies, such as
// redis-tools for Debian's redis-server. apt would not select an older version of these by itself.
func (m Manager) withCompanions(ctx context.Context, p model.Package, installed bool) ([]model.Package, error) {
	siblings, err := m.siblings(ctx, p, installed)
	if err != nil {
		return nil, err
	}
	all := append([]model.Package{p}, siblings...)
	for i := 0; i < len(all) && i < 32; i++ {
		needs, err := m.Tool.needs(ctx, all[i], installed)
		if err != nil {
			return nil, err
		}
		for _, part := range needs {
			if hasName(all, part.Name) {
				continue
			}
			if err := part.Check(); err != nil {
				return nil, fmt.Errorf("dependency of %s %s: %w", all[i].Name, all[i].Version, err)
			}
			all = append(all, part)
		}
	}
	return all, nil
}

// siblings returns the host's packages from the same source package as p that are installed or
// available in p's version. Dependencies do not reveal them: Debian's postgresql-15 accepts any
// libpq5, which would miss its fixes, and Oracle's NDB servers and tools are not tied at all.
func (m Manager) siblings(ctx context.Context, p model.Package, installed bool) (siblings []model.Package, err error) {
	out, err := m.Tool.builds(ctx)
	source, built := "", map[string][]model.Package{}
	for _, f := range rows(out, 4) {
		switch {
		case f[0] != "installed":
		case f[2] == p.Name:
			source = f[1]
		default:
			built[f[1]] = append(built[f[1]], model.Package{Name: f[2], Version: strings.TrimPrefix(f[3], "0:")})
		}
	}
	for _, other := range slices.Compact(built[source]) { // listed once for each architecture
		versions := []string{other.Version}
		if !installed && err == nil {
			versions, err = m.Tool.versions(ctx, other.Name, false)
		}
		if slices.Contains(versions, p.Version) {
			siblings = append(siblings, model.Package{Name: other.Name, Version: p.Version})
		}
	}
	return siblings, err
}

func (m Manager) checkDiskSpace(ctx context.Context, parts []model.Package) error {
	files, unpacked := m.Tool.sizes(ctx, parts)
	if err := os.MkdirAll(string(m.Keep), 0o755); err != nil {
		return err
	}
	_, _, database := m.Tool.lockPaths()
	for _, need := range []struct {
		path  string
		bytes int64
	}{{string(m.Keep), 2*files + sparePart}, {"/usr", unpacked + sparePart}, {database, sparePart}} {
		room, err := m.Host.Room(need.path)
		if err != nil {
			return err
		}
		if room < need.bytes {
			return NotReady{fmt.Errorf("not enough disk space: the file system of %s has %d MiB free, "+
				"but %d MiB is required", need.path, room>>20, need.bytes>>20)}
		}
	}
	return nil
}

// prepareRollback prepares a rollback by caching the installed version, its companions, and the
// packages that the files in dir will replace. It rejects new dependencies that would remain and
// block the rollback.
func (m Manager) prepareRollback(ctx context.Context, name, now, dir string, files []KeptFile) error {
	p := model.Package{Name: name, Version: now}
	if now == "" || slices.Contains(packagesOf(files), p) {
		return nil
	}
	parts, err := m.withCompanions(ctx, p, true)
	var stay []string
	for _, f := range files {
		if err != nil || hasName(parts, f.Name) {
			continue
		}
		var v string
		switch v, err = m.Tool.Installed(ctx, f.Name); {
		case err != nil:
		case v == "":
			stay = append(stay, filepath.Join(dir, f.File))
		case !f.Extra:
			parts = append(parts, model.Package{Name: f.Name, Version: v})
		}
	}
	if err == nil {
		err = m.cacheInstalled(ctx, p, parts)
	}
	if err != nil {
		return NotReady{fmt.Errorf("a rollback would be impossible because the installed version "+
			"of %s (%s) cannot be cached: %w", name, now, err)}
	}
	if len(stay) == 0 {
		return nil
	}
	// Dry-run the new dependencies alone. The old version is still installed, so a conflict now
	// means that they would also block a rollback.
	return wrap(m.Tool.install(ctx, p, stay, nil, true), "a rollback to %s %s would be impossible because it "+
		"conflicts with dependencies of the new version", name, now)
}

// cacheInstalled caches all parts of an installed version. An existing cache entry may lack parts
// that were installed later or that no dependency names.
func (m Manager) cacheInstalled(ctx context.Context, p model.Package, parts []model.Package) error {
	kept, _ := m.Keep.Read(p)
	// Extra files do not count, because they are installed only on a host that lacks the package.
	own := slices.DeleteFunc(slices.Clone(kept.Files), func(f KeptFile) bool { return f.Extra })
	if len(without(parts, packagesOf(own))) == 0 {
		return nil
	}
	return m.Keep.put(p, func(dir string) (files []KeptFile, err error) {
		// Reuse cached files, which the repositories may no longer have.
		for _, f := range kept.Files {
			if hasName(without(parts, []model.Package{f.Package}), f.Name) { // in another version
				continue
			}
			paths, err := m.Keep.verify(p, []KeptFile{f})
			if err == nil {
				err = os.Link(paths[0], filepath.Join(dir, f.File))
			}
			if err != nil {
				return nil, err
			}
			f.Extra = f.Extra && !slices.Contains(parts, f.Package)
			files = append(files, f)
		}
		missing := without(parts, packagesOf(files))
		if len(missing) == 0 {
			return files, nil
		}
		more, err := m.Tool.gatherInstalled(ctx, dir, missing)
		linked := func(f KeptFile) bool { return !slices.Contains(missing, f.Package) }
		return append(files, slices.DeleteFunc(more, linked)...), err
	})
}
