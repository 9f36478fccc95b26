package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"ferryman/internal/host/atomicfile"
	"ferryman/model"
)

// Dnf is the [Tool] for dnf and rpm. dnf resolves and downloads. rpm installs, because it needs
// no repository and removes nothing except packages that the files declare obsolete.
type Dnf struct {
	Host Host
	// Keep also holds the durable marker of an installation in progress.
	Keep Keep
	// Config is dnf's configuration file, in which packages are held.
	Config string
	// V5 selects dnf 5 instead of dnf 4.
	V5 bool
}

const (
	// dnf4 is the name of dnf 4 on every distribution, including those where "dnf" is dnf 5.
	dnf4      = "dnf-3"
	dnf5      = "dnf5"
	dnfConfig = "/etc/dnf/dnf.conf"
	// signed makes rpm require a signature by a known key, regardless of its configuration.
	signed = "_pkgverify_level all"
	// noUnshare disables a plugin of rpm 4.20 and later. It runs scripts in new namespaces, which
	// the installer's unit forbids, so that every script would fail.
	noUnshare = "__transaction_unshare %{nil}"
	header    = `%{NAME} %{EPOCHNUM}:%{VERSION}-%{RELEASE} %{ARCH}\n`
)

// systemdSockets are the sockets through which systemd can be asked to start a service.
var systemdSockets = []string{"/run/systemd/private", "/run/dbus/system_bus_socket"}

// rpm is a package file or an installed package.
type rpm struct {
	model.Package
	arch string
}

// parseRPMs parses the output of a query with the header format.
func parseRPMs(out string) (all []rpm) {
	for _, f := range rows(out, 3) {
		all = append(all, rpm{model.Package{Name: f[0], Version: strings.TrimPrefix(f[1], "0:")}, f[2]})
	}
	return all
}

// installed returns the installed instances of a package. Kernels and interrupted upgrades have
// several.
func (d Dnf) installed(ctx context.Context, name string) ([]rpm, error) {
	if err := (model.Package{Name: name, Version: "0"}).Check(); err != nil {
		return nil, err
	}
	out, err := run(ctx, d.Host, "", "rpm", "-q", "--qf", header, name)
	if err != nil && !mentions(err, "is not installed") {
		return nil, err
	}
	return slices.DeleteFunc(parseRPMs(out), func(r rpm) bool { return r.Name != name }), nil
}

// Installed returns the installed version of a package; see [Packages].
func (d Dnf) Installed(ctx context.Context, name string) (string, error) {
	all, err := d.installed(ctx, name)
	_, markErr := os.Lstat(d.installingMarker(name))
	mixed := slices.ContainsFunc(all, func(r rpm) bool { return r.Version != all[0].Version })
	if len(all) == 0 || markErr == nil || mixed {
		return "", err
	}
	return all[0].Version, nil
}

func (d Dnf) lockPaths() (changing, asking []string, database string) {
	if d.V5 {
		return []string{"/run/dnf/rpmtransaction.lock", "/var/lib/rpm/.rpm.lock"},
			[]string{"/var/lib/dnf/system-repo.lock"}, "/var/lib/rpm"
	}
	return []string{"/var/lib/dnf/rpmdb_lock.pid", "/var/lib/rpm/.rpm.lock"},
		[]string{"/var/cache/dnf/metadata_lock.pid", "/var/cache/dnf/download_lock.pid"}, "/var/lib/rpm"
}

func (d Dnf) checkIntact(ctx context.Context) error {
	if err := d.verifyDatabase(ctx); err != nil {
		return err
	}
	cut, err := d.Host.Glob(d.installingMarker("*"))
	if err != nil || len(cut) == 0 {
		return err
	}
	return fmt.Errorf("%w: a package installation was interrupted (see %s); "+
		"the agent completes it at the next upgrade or database start; if the agent no longer runs here, "+
		"reinstall the package and remove that file", errBroken, cut[0])
}

// repair leaves a damaged rpm database to the operator. An interrupted installation needs no
// repair: its package counts as not installed, so it is installed again.
func (d Dnf) repair(ctx context.Context, _ model.Package, _ Keep) error {
	return d.verifyDatabase(ctx)
}

func (d Dnf) verifyDatabase(ctx context.Context) error {
	if _, err := run(ctx, d.Host, "", "rpmdb", "--verifydb"); err != nil {
		return fmt.Errorf("%w: %w\nrepair the rpm database first: rpmdb --rebuilddb", errBroken, err)
	}
	return nil
}

// checkScriptsBlocked checks that package scripts cannot reach systemd. Scripts that honor
// SYSTEMD_OFFLINE succeed without trying; others fail.
func (d Dnf) checkScriptsBlocked(context.Context) error {
	for _, path := range systemdSockets {
		if d.Host.Answers(path) {
			return fmt.Errorf("refusing to install, because package scripts could start or stop "+
				"services through the socket %s; this command must run in ferryman-install@.service as "+
				"shipped in Ferryman's rpm", path)
		}
	}
	return nil
}

func (d Dnf) install(ctx context.Context, p model.Package, paths []string, own []model.Package, only bool) error {
	if err := d.rejectObsoletes(ctx, paths, own); err != nil {
		return err
	}
	args := slices.Concat([]string{"--upgrade", "--oldpackage", "--replacepkgs", "--define", noUnshare, "--define", signed}, paths)
	if _, err := run(ctx, d.Host, "", "rpm", append([]string{"--test"}, args...)...); err != nil || only {
		return wrap(err, unresolvable)
	}
	// rpm neither syncs its files nor records a partial installation, so a marker makes the package
	// count as not installed until everything is on disk.
	if err := context.Cause(ctx); err != nil {
		return err
	}
	ctx = context.WithoutCancel(ctx) // from here on, run to completion
	mark := d.installingMarker(p.Name)
	if err := WriteFile(mark, []byte(p.Version+"\n"), 0o644); err != nil {
		return err
	}
	if _, err := d.Host.Run(ctx, "", "env", append([]string{"SYSTEMD_OFFLINE=1", "rpm"}, args...)...); err != nil {
		// rpm may have written files without updating its database.
		return fmt.Errorf("rpm %s: %w\npackage %s is treated as not installed until an installation "+
			"succeeds (recorded in %s)",
			args[0], err, p.Name, mark)
	}
	if _, err := run(ctx, d.Host, "", "sync"); err != nil {
		return err
	}
	return errors.Join(os.Remove(mark), atomicfile.SyncDir(string(d.Keep)))
}

// installingMarker returns the path of the file that exists while a package is being installed.
func (d Dnf) installingMarker(name string) string {
	return filepath.Join(string(d.Keep), name+".begun")
}

// rejectObsoletes rejects files that declare an installed package obsolete, in any version.
func (d Dnf) rejectObsoletes(ctx context.Context, paths []string, own []model.Package) error {
	out, err := run(ctx, d.Host, "", "rpm", slices.Concat([]string{"-qp", "--obsoletes"}, paths)...)
	if err != nil {
		return err
	}
	for line := range strings.Lines(out) {
		if f := strings.Fields(line); len(f) > 0 && !hasName(own, f[0]) {
			if now, err := d.installed(ctx, f[0]); err != nil || len(now) > 0 {
				return cmp.Or(err, checkSideEffects(f[:1], nil))
			}
		}
	}
	return nil
}

func (d Dnf) hold(_ context.Context, own []model.Package) error {
	return d.editConfig(func(conf string) string { return withExclusions(conf, own) })
}

func (d Dnf) editConfig(edit func(conf string) string) error {
	path, err := filepath.EvalSymlinks(d.Config)
	if err != nil {
		return err
	}
	raw, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	info, err := os.Stat(path)
	if next := edit(string(raw)); err == nil && next != string(raw) {
		err = WriteFile(path, []byte(next), info.Mode().Perm())
	}
	return err
}
