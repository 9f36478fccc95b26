package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"

	"ferryman/model"
)

// anyServer matches the server packages of PostgreSQL, on which its extensions depend.
var anyServer = regexp.MustCompile(`^postgresql(-[0-9]+|[0-9]*-server)$`)

// Add installs a package unless the host has it, in the version that apt or dnf would choose, or
// else the newest older one that changes no installed package. It is not held, so that updates of
// the host include it.
func (m Manager) Add(ctx context.Context, name string) error {
	if now, err := m.Tool.Installed(ctx, name); err != nil || now != "" {
		return err
	}
	if err := cmp.Or(checkNoServer(name, model.Package{Name: name}), m.checkMajor(ctx, name)); err != nil {
		return err
	}
	changing, asking, _ := m.Tool.lockPaths()
	if err := cmp.Or(m.Tool.checkScriptsBlocked(ctx), m.awaitUnlocked(ctx, slices.Concat(changing, asking))); err != nil {
		return err
	}
	var p model.Package
	var err error
	if interrupted, _ := m.Keep.versions(name); len(interrupted) > 0 {
		p = interrupted[0].Package
	} else if p, err = m.cacheBest(ctx, name); err != nil {
		return err
	}
	if err = m.Tool.repair(ctx, p, m.Keep); err == nil {
		_, err = m.install(ctx, p, false)
	}
	if m.Tool.checkIntact(context.WithoutCancel(ctx)) != nil { // the next attempt needs the files
		return err
	}
	return errors.Join(err, os.RemoveAll(m.Keep.dir(p)))
}

// cacheBest caches the preferred version that fits the host. Some extensions require the exact
// version of the server, which may not be the newest.
func (m Manager) cacheBest(ctx context.Context, name string) (p model.Package, unfit error) {
	if err := m.Tool.checkIntact(ctx); err != nil {
		return p, NotReady{err}
	}
	versions, err := m.Tool.versions(ctx, name, true)
	if len(versions) == 0 {
		unknown := fmt.Errorf("no package repository of this host offers %s; correct the name in "+
			"database.packages, or add a repository that has it", name)
		return p, errors.Join(unknown, wrap(err, "not all repositories could be refreshed"))
	}
	if versions, err = m.Tool.rank(ctx, name, versions); err != nil {
		return p, err
	}
	for _, version := range versions {
		p = model.Package{Name: name, Version: version}
		err := m.Keep.put(p, func(dir string) ([]KeptFile, error) {
			files, err := m.Tool.gather(ctx, dir, []model.Package{p})
			return files, cmp.Or(err, checkNoServer(name, packagesOf(files)...), m.checkDiskSpace(ctx, packagesOf(files)))
		})
		if err == nil || errors.As(err, new(NotReady)) {
			return p, err
		}
		unfit = cmp.Or(unfit, fmt.Errorf("package %s %s: %w", name, version, err))
	}
	return p, unfit
}

// checkMajor rejects a package that is named for a major version which the host does not have.
func (m Manager) checkMajor(ctx context.Context, name string) error {
	out, err := m.Tool.builds(ctx)
	for _, f := range rows(out, 4) {
		if f[0] != "installed" || !anyServer.MatchString(f[2]) {
			continue
		}
		fitting := model.PackageForMajor(name, model.Goal{Release: model.Release{Package: &model.Package{Version: f[3]}}}.Major())
		if fitting == name {
			return nil
		}
		err = fmt.Errorf("%s is for another major version than this host's %s; list %s instead", name, f[2], fitting)
	}
	return err
}

// checkNoServer rejects an extra package that brings a server with it. That server's scripts would
// create a cluster, and the running one would still lack the extension.
func checkNoServer(name string, parts ...model.Package) error {
	if i := slices.IndexFunc(parts, func(p model.Package) bool { return anyServer.MatchString(p.Name) }); i >= 0 {
		return fmt.Errorf("%s would install the server %s; name the package for the version that the cluster runs",
			name, parts[i].Name)
	}
	return nil
}
