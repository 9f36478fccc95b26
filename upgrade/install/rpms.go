package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"ferryman/model"
)

var (
	// These make dnf non-interactive and let it see the packages that Ferryman holds. dnf 5 can
	// ignore its version locks only together with the repositories' exclusions, so both apply.
	dnf5Answers = []string{"-y", "-q", "--setopt=disable_excludes=main", "--setopt=install_weak_deps=False"}
	dnf4Answers = []string{"-y", "-q", "--color=never", "--disableplugin=versionlock",
		"--disableexcludes=main", "--setopt=install_weak_deps=False",
		"--setopt=exit_on_lock=True"}
	dnfCaches = []string{"/var/cache/dnf/*/packages", "/var/cache/libdnf5/*/packages"}
)

func (d Dnf) query(ctx context.Context, args ...string) (string, error) {
	program, answers := d.program()
	return run(ctx, d.Host, "", program, slices.Concat([]string{"repoquery"}, answers, []string{"--available"}, args)...)
}

func (d Dnf) program() (name string, answers []string) {
	if d.V5 {
		return dnf5, dnf5Answers
	}
	return dnf4, dnf4Answers
}

// line returns a query format that prints one line for each package.
func (d Dnf) line(format string) string {
	if d.V5 {
		return format + `\n`
	}
	return format
}

func (d Dnf) versions(ctx context.Context, name string, refresh bool) (versions []string, err error) {
	args := []string{"--queryformat", d.line("%{name} %{epoch}:%{version}-%{release} %{arch}"), name}
	if refresh {
		args = append(args, "--refresh")
	}
	out, err := d.query(ctx, args...)
	for _, r := range parseRPMs(out) {
		if r.Name == name && !slices.Contains(versions, r.Version) {
			versions = append(versions, r.Version)
		}
	}
	return versions, err
}

// rank asks dnf's solver, because repoquery neither sorts by version nor heeds the repositories'
// priorities. If the solver finds nothing, all versions are tried, and their failures say why.
func (d Dnf) rank(ctx context.Context, name string, available []string) ([]string, error) {
	var failed error
	versions := slices.SortedFunc(slices.Values(available), func(a, b string) int {
		order, err := d.compare(ctx, b, a)
		failed = cmp.Or(failed, err)
		return order
	})
	program, answers := d.program()
	answers = slices.DeleteFunc(slices.Clone(answers), func(a string) bool { return a == "-y" || a == "-q" })
	out, _ := run(ctx, d.Host, "", program, slices.Concat([]string{"install", "--assumeno"}, answers, []string{name})...) // it always fails
	// The transaction lists name, architecture and version. A long name gets a line of its own.
	words := strings.Fields(out)
	for i := range len(words) - 2 {
		if at := slices.Index(versions, strings.TrimPrefix(words[i+2], "0:")); words[i] == name && at >= 0 {
			return versions[at:], failed
		}
	}
	return versions, failed
}

// compare orders two versions as rpm does.
func (d Dnf) compare(ctx context.Context, a, b string) (int, error) {
	var quoted []string
	for _, version := range []string{a, b} {
		if err := (model.Package{Name: "rpm", Version: version}).Check(); err != nil { // it becomes part of a program
			return 0, err
		}
		if !strings.Contains(version, ":") { // rpm before 4.16 compares the text piece by piece
			version = "0:" + version
		}
		quoted = append(quoted, strconv.Quote(version))
	}
	out, err := run(ctx, d.Host, "", "rpm", "--eval", "%{lua:print(rpm.vercmp("+strings.Join(quoted, ", ")+"))}")
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(strings.TrimSpace(out))
}

// exactRequirement matches an exact-version requirement such as "redis-tools(x86-64) = 7.0-1". The
// name may be a capability rather than a package.
var exactRequirement = regexp.MustCompile(`^([A-Za-z0-9][A-Za-z0-9+._-]+)(?:\([a-z0-9]+-(?:32|64)\))? = (\S+-\S+)$`)

func parseExactRequirements(requires string) (needs []model.Package) {
	for line := range strings.Lines(requires) {
		if m := exactRequirement.FindStringSubmatch(strings.TrimSpace(line)); m != nil {
			needs = append(needs, model.Package{Name: m[1], Version: strings.TrimPrefix(m[2], "0:")})
		}
	}
	return needs
}

func (d Dnf) needs(ctx context.Context, p model.Package, installed bool) (needs []model.Package, err error) {
	var out string
	if installed {
		out, err = run(ctx, d.Host, "", "rpm", "-q", "--requires", p.Name)
	} else {
		out, err = d.query(ctx, "--requires", nevrs(p)[0])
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

func (d Dnf) builds(ctx context.Context) (string, error) {
	return run(ctx, d.Host, "", "rpm", "-qa", "--qf", `installed %{SOURCERPM} %{NAME} %{EPOCHNUM}:%{VERSION}-%{RELEASE}\n`)
}

// nevrs formats packages and their versions for dnf.
func nevrs(parts ...model.Package) (out []string) {
	for _, p := range parts {
		if !strings.Contains(p.Version, ":") {
			p.Version = "0:" + p.Version
		}
		out = append(out, p.Name+"-"+p.Version)
	}
	return out
}

func (d Dnf) sizes(ctx context.Context, parts []model.Package) (files, unpacked int64) {
	out, err := d.query(ctx, append([]string{"--queryformat", d.line("%{downloadsize} %{installsize}")}, nevrs(parts...)...)...)
	if err != nil {
		return 0, 0 // rpm also checks the disk space
	}
	for _, f := range rows(out, 2) {
		size, _ := strconv.ParseInt(f[0], 10, 64)
		installed, _ := strconv.ParseInt(f[1], 10, 64)
		files, unpacked = files+size, unpacked+installed
	}
	return files, unpacked
}

// gather lets dnf resolve the dependencies: it downloads exactly what it would install.
func (d Dnf) gather(ctx context.Context, dir string, parts []model.Package) ([]KeptFile, error) {
	err := d.download(ctx, dir, "install", parts)
	if mentions(err, "Error downloading packages") || mentions(err, "Failed to download") {
		return nil, downloadFailed(strings.Join(nevrs(parts...), ", "), err)
	} else if err != nil {
		return nil, wrap(err, unresolvable)
	}
	files, err := d.read(ctx, dir)
	// dnf does not download installed packages.
	if missing := without(parts, packagesOf(files)); err == nil && len(missing) > 0 {
		files, err = d.gatherInstalled(ctx, dir, missing)
	}
	if err != nil {
		return nil, err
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
		if f.Extra = len(now) == 0; f.Extra {
			continue
		}
		// Another installed package may change only if it requires the exact version of a part.
		out, err := run(ctx, d.Host, dir, "rpm", "-qp", "--requires", filepath.Join(dir, f.File))
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(parseExactRequirements(out), func(need model.Package) bool { return slices.Contains(parts, need) }) {
			touches = append(touches, fmt.Sprintf("%s %s → %s", f.Name, now[0].Version, f.Version))
		}
	}
	return files, checkSideEffects(nil, touches)
}

// gatherInstalled tries dnf's caches first, where an operator can put files that the repositories
// no longer have.
func (d Dnf) gatherInstalled(ctx context.Context, dir string, parts []model.Package) ([]KeptFile, error) {
	var missing []model.Package
	for _, p := range parts {
		version := p.Version[strings.Index(p.Version, ":")+1:] // without the epoch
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
		} else if _, err := run(ctx, d.Host, dir, "cp", "--", found[0], filepath.Join(dir, filepath.Base(found[0]))); err != nil {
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
	if lost := without(parts, packagesOf(files)); err == nil && len(lost) > 0 {
		err = fmt.Errorf("%s %s is no longer in any package repository of this host or in dnf's caches "+
			"(%s); add a repository that has it, or copy its file into one of those directories",
			lost[0].Name, lost[0].Version, strings.Join(dnfCaches, ", "))
	}
	return files, err
}

// download disables dnf 4's package signature check, because with -y dnf would import any key that
// a repository names. read checks the signatures instead. --nogpgcheck would also disable the check
// of the repository metadata. dnf 5 checks no package that it only downloads.
func (d Dnf) download(ctx context.Context, dir, verb string, parts []model.Package) error {
	options := []string{"--downloaddir=" + dir, "--setopt=*.gpgcheck=0"}
	if d.V5 {
		options = []string{"--setopt=destdir=" + dir}
	}
	program, answers := d.program()
	_, err := run(ctx, d.Host, dir, program, slices.Concat([]string{verb, "--downloadonly"}, options, answers, nevrs(parts...))...)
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
		now, err := d.installed(ctx, r.Name)
		switch err := cmp.Or(r.Check(), err); {
		case err != nil:
			return nil, err
		case seen[r.Name] != "":
			return nil, fmt.Errorf("%s would be installed for two architectures (%s and %s); "+
				"remove the installed packages of one architecture first", r.Name, seen[r.Name], r.arch)
		case slices.ContainsFunc(now, func(o rpm) bool { return o.arch != r.arch && o.arch != "noarch" && r.arch != "noarch" }):
			return nil, fmt.Errorf("%s is installed for architecture %s, but the new package is for %s; "+
				"remove the installed package first", r.Name, now[0].arch, r.arch)
		}
		seen[r.Name] = r.arch
		f := KeptFile{Package: r.Package, File: r.Name + "-" + escapeVersion(r.Version) + "." + r.arch + ".rpm"}
		if err := os.Rename(path, filepath.Join(dir, f.File)); err != nil {
			return nil, err
		}
		files = append(files, f)
	}
	return files, nil
}
