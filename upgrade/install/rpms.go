package install

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"ferryman"
)

var (
	// dnfAnswers make dnf non-interactive and let it see the packages that Ferryman holds.
	dnfAnswers = []string{"-y", "-q", "--color=never", "--disableplugin=versionlock",
		"--disableexcludes=main", "--setopt=install_weak_deps=False",
		"--setopt=exit_on_lock=True"}
	// unfetched are dnf 4's messages for a package that it found but could not download.
	unfetched = []string{"Error downloading packages", "Failed to download metadata"}
	dnfCaches = []string{"/var/cache/dnf/*/packages", "/var/cache/libdnf5/*/packages"}
)

func (d Dnf) versions(ctx context.Context, name string, refresh bool) (versions []string, err error) {
	args := slices.Concat([]string{"repoquery"}, dnfAnswers,
		[]string{"--available", "--qf", "%{name} %{epoch}:%{version}-%{release} %{arch}", name})
	if refresh {
		args = append(args, "--refresh")
	}
	out, err := run(ctx, d.Host, "", dnf, args...)
	for _, r := range parseRPMs(out) {
		if r.Name == name && !slices.Contains(versions, r.Version) {
			versions = append(versions, r.Version)
		}
	}
	return versions, err
}

// exactRequirement matches an exact-version requirement such as "redis-tools(x86-64) = 7.0-1". The
// name may be a capability rather than a package.
var exactRequirement = regexp.MustCompile(`^([A-Za-z0-9][A-Za-z0-9+._-]+)(?:\([a-z0-9]+-(?:32|64)\))? = (\S+-\S+)$`)

func parseExactRequirements(requires string) (needs []ferryman.Package) {
	for line := range strings.Lines(requires) {
		if m := exactRequirement.FindStringSubmatch(strings.TrimSpace(line)); m != nil {
			needs = append(needs, ferryman.Package{Name: m[1], Version: strings.TrimPrefix(m[2], "0:")})
		}
	}
	return needs
}

func (d Dnf) needs(ctx context.Context, p ferryman.Package, installed bool) (needs []ferryman.Package, err error) {
	var out string
	if installed {
		out, err = run(ctx, d.Host, "", "rpm", "-q", "--requires", p.Name)
	} else {
		out, err = run(ctx, d.Host, "", dnf,
			slices.Concat([]string{"repoquery"}, dnfAnswers, []string{"--available", "--requires", nevr(p)})...)
	}
	if err != nil {
		return nil, err
	}
	for _, need := range parseExactRequirements(out) {
		if err := need.Check(); err != nil {
			return nil, err
		}
		var there []string
		if installed {
			var now string
			now, err = d.Installed(ctx, need.Name)
			there = []string{now}
		} else {
			there, err = d.versions(ctx, need.Name, false)
		}
		if err != nil {
			return nil, err
		}
		if slices.Contains(there, need.Version) {
			needs = append(needs, need)
		}
	}
	return needs, nil
}

// siblings returns nothing: rpms of one build require each other's version, so needs and gather
// find them.
func (Dnf) siblings(context.Context, ferryman.Package, bool) ([]ferryman.Package, error) {
	return nil, nil
}

// nevr formats a package and version for dnf.
func nevr(p ferryman.Package) string {
	if strings.Contains(p.Version, ":") {
		return p.Name + "-" + p.Version
	}
	return p.Name + "-0:" + p.Version
}

func nevrs(parts []ferryman.Package) (out []string) {
	for _, p := range parts {
		out = append(out, nevr(p))
	}
	return out
}

func (d Dnf) sizes(ctx context.Context, parts []ferryman.Package) (files, unpacked int64) {
	out, err := run(ctx, d.Host, "", dnf, slices.Concat([]string{"repoquery"}, dnfAnswers,
		[]string{"--available", "--qf", "%{downloadsize} %{installsize}"}, nevrs(parts))...)
	if err != nil {
		return 0, 0 // rpm also checks the disk space
	}
	for line := range strings.Lines(out) {
		if f := strings.Fields(line); len(f) == 2 {
			size, _ := strconv.ParseInt(f[0], 10, 64)
			installed, _ := strconv.ParseInt(f[1], 10, 64)
			files, unpacked = files+size, unpacked+installed
		}
	}
	return files, unpacked
}

// gather lets dnf resolve the dependencies: it downloads exactly what it would install.
func (d Dnf) gather(ctx context.Context, dir string, parts []ferryman.Package) ([]KeptFile, error) {
	if err := d.download(ctx, dir, "install", parts); err != nil {
		if slices.ContainsFunc(unfetched, func(words string) bool { return strings.Contains(err.Error(), words) }) {
			return nil, NotReady{fmt.Errorf("cannot download %s from any package repository; "+
				"check the repository and the network: %w", strings.Join(nevrs(parts), ", "), err)}
		}
		return nil, fmt.Errorf("the package cannot be installed with its dependencies: %w", err)
	}
	files, err := d.read(ctx, dir)
	if err != nil {
		return nil, err
	}
	// dnf does not download installed packages.
	missing := slices.DeleteFunc(slices.Clone(parts), func(p ferryman.Package) bool {
		return slices.ContainsFunc(files, func(f KeptFile) bool { return f.Package == p })
	})
	if len(missing) > 0 {
		if files, err = d.gatherInstalled(ctx, dir, missing); err != nil {
			return nil, err
		}
	}
	var touches []string
	for i := range files {
		f := &files[i]
		if slices.Contains(parts, f.Package) {
			continue
		}
		now, err := d.installed(ctx, f.Name)
		if err != nil {
			return nil, err
		}
		f.Extra = len(now) == 0
		if f.Extra {
			continue
		}
		// A package that requires the exact version is upgraded along with it.
		out, err := run(ctx, d.Host, dir, "rpm", "-qp", "--requires", filepath.Join(dir, f.File))
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(parseExactRequirements(out), func(need ferryman.Package) bool { return slices.Contains(parts, need) }) {
			touches = append(touches, fmt.Sprintf("%s %s → %s", f.Name, now[0].Version, f.Version))
		}
	}
	if len(touches) > 0 {
		return nil, fmt.Errorf("the installation would also change unrelated packages (%s); "+
			"upgrade these on every host first", strings.Join(touches, ", "))
	}
	return files, nil
}

// gatherInstalled tries dnf's caches first, where an operator can put files that the repositories
// no longer have.
func (d Dnf) gatherInstalled(ctx context.Context, dir string, parts []ferryman.Package) ([]KeptFile, error) {
	var missing []ferryman.Package
	for _, p := range parts {
		_, version, ok := strings.Cut(p.Version, ":")
		if !ok {
			version = p.Version
		}
		now, err := d.installed(ctx, p.Name)
		if err != nil {
			return nil, err
		}
		arches := []string{"*"}
		if len(now) > 0 { // only this architecture can replace it
			arches = []string{now[0].arch, "noarch"}
		}
		var found []string
		for _, cache := range dnfCaches {
			for _, arch := range arches {
				more, err := d.Host.Glob(filepath.Join(cache, p.Name+"-"+version+"."+arch+".rpm"))
				if err != nil {
					return nil, err
				}
				found = append(found, more...)
			}
		}
		if len(found) == 0 {
			missing = append(missing, p)
			continue
		}
		if _, err := run(ctx, d.Host, dir, "cp", "--", found[0], filepath.Join(dir, filepath.Base(found[0]))); err != nil {
			return nil, err
		}
	}
	if len(missing) > 0 {
		if err := d.download(ctx, dir, "reinstall", missing); err != nil {
			return nil, fmt.Errorf("%w; the package is not in dnf's caches (%s) either; "+
				"add a repository that has it, or copy its file into one of those directories",
				err, strings.Join(dnfCaches, ", "))
		}
	}
	files, err := d.read(ctx, dir)
	for _, p := range parts {
		if err == nil && !slices.ContainsFunc(files, func(f KeptFile) bool { return f.Package == p }) {
			err = fmt.Errorf("%s %s is no longer in any package repository of this host or in dnf's caches "+
				"(%s); add a repository that has it, or copy its file into one of those directories",
				p.Name, p.Version, strings.Join(dnfCaches, ", "))
		}
	}
	return files, err
}

// download disables dnf's package signature check, because with -y dnf would import any key that a
// repository names. read checks the signatures instead. --nogpgcheck would also disable the check
// of the repository metadata.
func (d Dnf) download(ctx context.Context, dir, verb string, parts []ferryman.Package) error {
	_, err := run(ctx, d.Host, dir, dnf,
		slices.Concat([]string{verb, "--downloadonly", "--downloaddir=" + dir, "--setopt=*.gpgcheck=0"},
			dnfAnswers, nevrs(parts))...)
	return err
}

// read verifies the signatures of the rpms in dir, which dnf does only for packages that it
// installs itself. It gives the files canonical names.
func (d Dnf) read(ctx context.Context, dir string) (files []KeptFile, err error) {
	paths, err := d.Host.Glob(filepath.Join(dir, "*.rpm"))
	if err != nil {
		return nil, err
	}
	seen := map[string]string{}
	for _, path := range paths {
		out, err := run(ctx, d.Host, dir, "rpmkeys", "--define", signed, "--checksig", path)
		if err == nil && !strings.Contains(out, "signatures OK") { // old rpm versions ignore _pkgverify_level
			err = errors.New(strings.TrimSpace(out))
		}
		if err != nil {
			return nil, fmt.Errorf("the package is not signed by a key that rpm trusts: "+
				"%w\nimport the repository's key on every node (rpm --import), or have the package signed", err)
		}
		if out, err = run(ctx, d.Host, dir, "rpm", "-qp", "--qf", header, path); err != nil {
			return nil, err
		}
		all := parseRPMs(out)
		if len(all) != 1 {
			return nil, fmt.Errorf("%s is not a valid package; rpm output: %.200q", path, out)
		}
		r := all[0]
		if err := r.Check(); err != nil {
			return nil, err
		}
		if other := seen[r.Name]; other != "" {
			return nil, fmt.Errorf("%s would be installed for two architectures (%s and %s); "+
				"remove the installed packages of one architecture first", r.Name, other, r.arch)
		}
		seen[r.Name] = r.arch
		now, err := d.installed(ctx, r.Name)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(now, func(o rpm) bool { return o.arch != r.arch && o.arch != "noarch" && r.arch != "noarch" }) {
			return nil, fmt.Errorf("%s is installed for architecture %s, but the new package is for %s; "+
				"remove the installed package first", r.Name, now[0].arch, r.arch)
		}
		f := KeptFile{Package: r.Package, File: r.Name + "-" + escapeVersion(r.Version) + "." + r.arch + ".rpm"}
		if err := os.Rename(path, filepath.Join(dir, f.File)); err != nil {
			return nil, err
		}
		files = append(files, f)
	}
	return files, nil
}
