package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"ferryman/model"
)

// Apt is the [Tool] for apt and dpkg. It installs a whole transaction or nothing.
type Apt struct{ Host Host }

var (
	policy   = "/usr/sbin/policy-rc.d"
	aptCache = "/var/cache/apt/archives"
	// aptAnswers make apt non-interactive and keep existing configuration files.
	aptAnswers = []string{"-y", "-q", "--no-install-recommends", "--allow-downgrades", "--allow-change-held-packages",
		"-o", "Dpkg::Options::=--force-confdef", "-o", "Dpkg::Options::=--force-confold", "-o", "Dpkg::Use-Pty=0"}
)

// Installed returns the installed version of a package; see [Packages].
func (a Apt) Installed(ctx context.Context, name string) (string, error) {
	if err := (model.Package{Name: name, Version: "0"}).Check(); err != nil {
		return "", err
	}
	out, err := run(ctx, a.Host, "", "dpkg-query", "-W", "-f", "${db:Status-Status} ${Version}\n", name)
	if err != nil && !mentions(err, "no packages found") {
		return "", err
	}
	for _, f := range rows(out, 2) {
		if f[0] == "installed" || strings.HasPrefix(f[0], "triggers-") { // triggers follow configuration
			return f[1], nil
		}
	}
	return "", nil
}

func (a Apt) lockPaths() (changing, asking []string, database string) {
	return []string{"/var/lib/dpkg/lock-frontend", "/var/lib/dpkg/lock"}, nil, "/var/lib/dpkg"
}

func (a Apt) checkIntact(ctx context.Context) error {
	out, err := run(ctx, a.Host, "", "dpkg", "--audit")
	if out = strings.TrimSpace(out); err != nil || out == "" {
		return err
	}
	what := "dpkg --audit reports problems"
	halves, err := a.partiallyInstalled(ctx)
	if len(halves) > 0 {
		what = "partially installed packages: " + strings.Join(halves, ", ")
	}
	return cmp.Or(err, fmt.Errorf("%w: %s; run dpkg --configure -a and apt-get -f install, "+
		"then reinstall any package that dpkg --audit still lists, "+
		"or purge it with --force-remove-reinstreq; dpkg --audit output:\n%s",
		errBroken, what, model.LastLines(out, maxTail)))
}

// checkScriptsBlocked checks that policy-rc.d forbids package scripts to start or stop services.
func (a Apt) checkScriptsBlocked(ctx context.Context) error {
	if _, err := a.Host.Run(ctx, "", policy); !mentions(err, "exit status 101") {
		return fmt.Errorf("refusing to install, because package scripts could start or stop services "+
			"and %s does not prevent that; this command must run in ferryman-install@.service (%v)", policy, err)
	}
	return nil
}

// repair finishes an interrupted dpkg run. It reinstalls half-unpacked packages only if they all
// belong to p.
func (a Apt) repair(ctx context.Context, p model.Package, keep Keep) error {
	if err := a.checkIntact(ctx); !errors.Is(err, errBroken) {
		return err
	}
	dpkg := func(args ...string) error {
		return a.withoutMainCluster(ctx, p, func() error { return runUninterrupted(ctx, a.Host, "dpkg", args...) })
	}
	failed := dpkg("--configure", "-a", "--force-confdef", "--force-confold")
	halves, err := a.partiallyInstalled(ctx)
	if err != nil {
		return err
	}
	kept, _ := keep.Read(p)
	own := slices.DeleteFunc(kept.Files, func(f KeptFile) bool { return f.Extra && !slices.Contains(halves, f.Name) })
	foreign := func(name string) bool { return !hasName(packagesOf(own), name) }
	if len(halves) > 0 && !slices.ContainsFunc(halves, foreign) {
		paths, err := keep.verify(p, own)
		if err != nil {
			return err
		}
		failed = dpkg(slices.Concat([]string{"--install", "--force-confdef", "--force-confold"}, paths)...)
	}
	if err = a.checkIntact(ctx); err != nil && failed != nil {
		err = fmt.Errorf("%w; automatic repair failed: %w", err, failed)
	}
	return err
}

// partiallyInstalled returns the partially installed packages.
func (a Apt) partiallyInstalled(ctx context.Context) (names []string, err error) {
	out, err := run(ctx, a.Host, "", "dpkg-query", "-W", "-f", "${Package} ${db:Status-Eflag} ${db:Status-Status}\n")
	for _, f := range rows(out, 3) {
		if f[1] != "ok" || !slices.Contains([]string{"installed", "config-files", "not-installed"}, f[2]) {
			names = append(names, f[0])
		}
	}
	return names, err
}

func (a Apt) versions(ctx context.Context, name string, refresh bool) (versions []string, err error) {
	var silent error
	if refresh {
		// By default apt does not treat an unreachable repository as an error.
		_, silent = run(ctx, a.Host, "", "apt-get", "update", "-q", "-o", "APT::Update::Error-Mode=any")
	}
	out, err := run(ctx, a.Host, "", "apt-cache", "madison", name)
	for line := range strings.Lines(out) { // name | version | repository
		if f := strings.Split(line, "|"); len(f) == 3 && strings.TrimSpace(f[0]) == name &&
			strings.HasSuffix(strings.TrimSpace(f[2]), "Packages") {
			if v := strings.TrimSpace(f[1]); !slices.Contains(versions, v) {
				versions = append(versions, v)
			}
		}
	}
	return versions, errors.Join(silent, err)
}

// rank follows apt's preferences, which may pin a version or rule one out.
func (a Apt) rank(ctx context.Context, name string, available []string) (versions []string, _ error) {
	out, err := run(ctx, a.Host, "", "apt-cache", "policy", name)
	if err != nil {
		return nil, err
	}
	var candidate string
	for line := range strings.Lines(out) {
		f := append(strings.Fields(line), "", "") // the table has a version and its priority, newest first
		switch priority, _ := strconv.Atoi(f[1]); {
		case f[0] == "Candidate:":
			candidate = f[1]
		case slices.Contains(available, f[0]) && (f[0] == candidate || len(versions) > 0 && priority > 0):
			versions = append(versions, f[0])
		}
	}
	if len(versions) == 0 {
		return nil, fmt.Errorf("apt's preferences allow no version of %s; see `apt-cache policy %[1]s`", name)
	}
	return versions, nil
}

// control returns the control fields of an available package, or the dependency fields of an
// installed one. It reads the first paragraph, and ignores continuation lines.
func (a Apt) control(ctx context.Context, p model.Package, installed bool) (map[string]string, error) {
	command := []string{"apt-cache", "show", p.Name + "=" + p.Version}
	if installed {
		command = []string{"dpkg-query", "-W", "-f", "Pre-Depends: ${Pre-Depends}\nDepends: ${Depends}\n", p.Name}
	}
	out, err := run(ctx, a.Host, "", command[0], command[1:]...)
	fields := map[string]string{}
	for line := range strings.Lines(out) {
		if strings.TrimSpace(line) == "" {
			break
		}
		if key, value, ok := strings.Cut(line, ":"); ok && !strings.HasPrefix(line, " ") {
			fields[key] = strings.TrimSpace(value)
		}
	}
	return fields, err
}

func (a Apt) needs(ctx context.Context, p model.Package, installed bool) (needs []model.Package, err error) {
	fields, err := a.control(ctx, p, installed)
	for dep := range strings.SplitSeq(fields["Pre-Depends"]+","+fields["Depends"], ",") {
		if m := debExactly.FindStringSubmatch(strings.TrimSpace(dep)); m != nil {
			needs = append(needs, model.Package{Name: m[1], Version: m[2]})
		}
	}
	return needs, err
}

func (a Apt) builds(ctx context.Context) (string, error) {
	return run(ctx, a.Host, "", "dpkg-query", "-W", "-f", "${db:Status-Status} ${source:Package} ${Package} ${Version}\n")
}

func (a Apt) sizes(ctx context.Context, parts []model.Package) (files, unpacked int64) {
	for _, part := range parts {
		fields, err := a.control(ctx, part, false)
		if err != nil {
			continue // installed, but no longer in any repository
		}
		size, _ := strconv.ParseInt(fields["Size"], 10, 64)
		kib, _ := strconv.ParseInt(fields["Installed-Size"], 10, 64)
		files, unpacked = files+size, unpacked+kib<<10
	}
	return files, unpacked
}

var debExactly = regexp.MustCompile(`^([a-z0-9][a-z0-9+.-]+)(?::any)? \(= ([^()]+)\)$`)

var (
	wouldInstall = regexp.MustCompile(`^Inst (\S+?)(?::\S+)? (?:\[(\S+)\] )?\((\S+)`)
	wouldRemove  = regexp.MustCompile(`^(?:Remv|Purg) (\S+)`)
)

// simulate does a dry run of apt and rejects changes to unrelated packages, except upgrades of the
// shared ones. It returns the dependencies that would be installed.
func (a Apt) simulate(ctx context.Context, what []string, parts []model.Package, shared ...string) (added []KeptFile, err error) {
	args := slices.Concat([]string{"install", "-s"}, aptAnswers)
	if len(shared) > 0 { // they may be held along with the running version
		args = append(args, "--ignore-hold")
	}
	out, err := run(ctx, a.Host, "", "apt-get", append(args, what...)...)
	if mentions(err, "--fix-broken install") {
		return nil, fmt.Errorf("%w: an installed package has unmet dependencies; run apt-get -f install first: %w",
			errBroken, err)
	} else if err != nil {
		return nil, wrap(err, unresolvable)
	}
	var removes, touches []string
	idle := true
	for line := range strings.Lines(out) {
		if m := wouldRemove.FindStringSubmatch(line); m != nil {
			removes = append(removes, m[1])
		}
		m := wouldInstall.FindStringSubmatch(line)
		if m == nil {
			continue
		}
		next := model.Package{Name: m[1], Version: m[3]}
		if err := next.Check(); err != nil {
			return nil, err
		}
		idle = false
		switch {
		case slices.Contains(parts, next):
		case m[2] != "" && !(slices.Contains(shared, next.Name) && a.isNewer(ctx, m[3], m[2])):
			touches = append(touches, fmt.Sprintf("%s %s → %s", m[1], m[2], m[3]))
		default:
			added = append(added, KeptFile{Package: next, Extra: true, Replaces: m[2]})
		}
	}
	if idle && len(removes) == 0 {
		return nil, fmt.Errorf("apt would do nothing when asked to install %s", strings.Join(what, " "))
	}
	return added, checkSideEffects(removes, touches)
}

func (a Apt) isNewer(ctx context.Context, version, other string) bool {
	_, err := a.Host.Run(ctx, "", "dpkg", "--compare-versions", version, "gt", other)
	return err == nil
}

func (a Apt) gather(ctx context.Context, dir string, parts []model.Package) ([]KeptFile, error) {
	var wanted []string
	for _, p := range parts {
		wanted = append(wanted, p.Name+"="+p.Version)
	}
	var shared []string
	if second, err := a.isSecondServer(ctx, parts[0]); err != nil {
		return nil, err
	} else if second {
		shared = sharedByMajors
	}
	added, err := a.simulate(ctx, wanted, parts, shared...)
	if err != nil {
		return nil, err
	}
	for i, f := range added {
		if added[i].File, err = a.fetch(ctx, dir, f.Package); err != nil {
			return nil, err
		}
	}
	files, err := a.gatherInstalled(ctx, dir, parts)
	return append(files, added...), err
}

func (a Apt) gatherInstalled(ctx context.Context, dir string, parts []model.Package) (files []KeptFile, err error) {
	for _, part := range parts {
		file, err := a.fetch(ctx, dir, part)
		if err != nil {
			return nil, err
		}
		files = append(files, KeptFile{Package: part, File: file})
	}
	return files, nil
}

// fetch puts a package file into dir. It tries apt's cache, then a download that apt verifies, then
// dpkg-repack.
func (a Apt) fetch(ctx context.Context, dir string, p model.Package) (string, error) {
	pattern := p.Name + "_" + escapeVersion(p.Version) + "_*.deb"
	if cached, err := a.Host.Glob(filepath.Join(aptCache, pattern)); err == nil && len(cached) == 1 {
		_, err = run(ctx, a.Host, dir, "cp", "--", cached[0], filepath.Join(dir, filepath.Base(cached[0])))
		return filepath.Base(cached[0]), err
	}
	_, failed := run(ctx, a.Host, dir, "apt-get", "-q", "-o", "APT::Sandbox::User=root", "download", p.Name+"="+p.Version)
	if failed != nil {
		now, err := a.Installed(ctx, p.Name)
		if mentions(failed, "Hash Sum mismatch") {
			failed = fmt.Errorf("a package repository serves a file that does not match its own index; "+
				"fix the repository: %w", failed)
		} else {
			failed = downloadFailed(p.Name+" "+p.Version, failed)
			_, _ = a.versions(ctx, p.Name, true) // refresh a stale index for the next attempt
		}
		if err != nil || now != p.Version {
			return "", failed
		}
		if _, err := run(ctx, a.Host, dir, "dpkg-repack", p.Name); err != nil {
			return "", fmt.Errorf("%w; the package is not in apt's cache %s either, "+
				"and dpkg-repack could not rebuild it (%w); add a repository that has it, or install dpkg-repack",
				failed, aptCache, err)
		}
		pattern = p.Name + "_*.deb" // dpkg-repack leaves the epoch out
	}
	found, err := a.Host.Glob(filepath.Join(dir, pattern))
	if err != nil || len(found) != 1 {
		return "", cmp.Or(err, fmt.Errorf("package %s %s was downloaded, but no file matches %s", p.Name, p.Version, pattern))
	}
	return filepath.Base(found[0]), nil
}

func (a Apt) install(ctx context.Context, p model.Package, paths []string, own []model.Package, only bool) error {
	if _, err := a.simulate(ctx, paths, own); err != nil || only {
		return err
	}
	return a.withoutMainCluster(ctx, p, func() error {
		return runUninterrupted(ctx, a.Host, "apt-get", slices.Concat([]string{"install", "--no-remove"}, aptAnswers, paths)...)
	})
}

func (a Apt) hold(ctx context.Context, own []model.Package) error {
	args := []string{"hold"}
	for _, p := range own {
		args = append(args, p.Name)
	}
	return runUninterrupted(ctx, a.Host, "apt-mark", args...)
}
