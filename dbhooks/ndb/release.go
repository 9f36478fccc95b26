package ndb

import (
	"cmp"
	"context"
	"debug/elf"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
)

// hostDirs hold the programs of OS packages. They are not in the PATH of every user.
var hostDirs = []string{"/usr/sbin", "/usr/bin", "/usr/local/mysql/bin"}

// server returns the path of the service's server in the release in home, or on the host if home is
// empty. database.program selects another name, such as ndbd.
func (s *service) server(home string) (string, error) {
	if home == "" && filepath.IsAbs(s.cfg.Program) {
		return s.cfg.Program, nil
	}
	program, err := findProgram(home, filepath.Base(cmp.Or(s.cfg.Program, programs[s.role][0])))
	if err != nil && s.role == RoleREST {
		err = fmt.Errorf("%w; the role %s needs RonDB 24.10 or later", err, RoleREST)
	}
	return program, err
}

// tool returns the path of a utility that belongs to the same installation as the server.
func (s *service) tool(home, name string) (string, error) {
	if beside := filepath.Join(filepath.Dir(s.cfg.Program), name); home == "" && filepath.IsAbs(beside) {
		if _, err := exec.LookPath(beside); err == nil {
			return beside, nil
		}
	}
	return findProgram(home, name)
}

// releaseRoot returns the directory of a release that has bin. Oracle's and RonDB's tarballs have
// one directory above it.
func releaseRoot(home string) string {
	entries, _ := os.ReadDir(home)
	entries = slices.DeleteFunc(entries, func(e os.DirEntry) bool { return strings.HasPrefix(e.Name(), ".") })
	if len(entries) == 1 && entries[0].IsDir() && entries[0].Name() != "bin" && entries[0].Name() != "sbin" {
		return filepath.Join(home, entries[0].Name())
	}
	return home
}

// usesHostPrograms reports whether home has no programs of its own. The bin of a package release is
// a link to /usr/bin, but Oracle's servers are in /usr/sbin. A tarball cannot have such a link.
func usesHostPrograms(home string) bool {
	target, _ := os.Readlink(filepath.Join(home, "bin"))
	return home == "" || filepath.IsAbs(target)
}

func findProgram(home, name string) (string, error) {
	var paths []string
	switch root := releaseRoot(home); {
	case home == "":
		paths = []string{name}
	case usesHostPrograms(home):
		bin, _ := os.Readlink(filepath.Join(home, "bin"))
		paths = []string{filepath.Join(bin, name), filepath.Join(bin, "../sbin", name)}
	default:
		for _, dir := range []string{"bin", "sbin", "."} {
			paths = append(paths, filepath.Join(root, dir, name))
		}
	}
	if usesHostPrograms(home) {
		for _, dir := range hostDirs {
			paths = append(paths, filepath.Join(dir, name))
		}
	}
	for _, path := range paths {
		if found, err := exec.LookPath(path); err == nil {
			return found, nil
		}
	}
	if !usesHostPrograms(home) {
		return "", fmt.Errorf("release %s has no program bin/%s", home, name)
	}
	err := fmt.Errorf("%s is not installed on this host; install it, or list a tarball in the desired state", name)
	if name != programs[RoleREST][0] {
		err = fmt.Errorf("%w (Oracle's package is mysql-cluster-community-%s)", err, cmp.Or(oraclePackages[name], "client"))
	}
	return "", err
}

// oraclePackages names the package of each server. None of these packages includes the tools.
var oraclePackages = map[string]string{
	"ndb_mgmd": "management-server", "ndbd": "data-node", "ndbmtd": "data-node", "mysqld": "server",
}

var (
	// ndbVersion matches "mysql-8.0.34 ndb-8.0.34" and "RonDB-24.10.15", and serverVersion what
	// mysqld reports.
	ndbVersion    = regexp.MustCompile(`(?i)\b(?:ndb|rondb)-(\d+\.\d+\.\d+)`)
	serverVersion = regexp.MustCompile(`\d+\.\d+\.\d+`)
)

// programVersion runs a program to learn its version.
func programVersion(ctx context.Context, program string) (string, error) {
	if err := checkArchitecture(program); err != nil {
		return "", err
	}
	out, err := run(ctx, program, "--no-defaults", "--version")
	if err != nil {
		return "", err
	}
	if m := ndbVersion.FindStringSubmatch(out); m != nil {
		return m[1], nil
	}
	_, text, _ := strings.Cut(out, " Ver ") // the program's path precedes it
	if version := serverVersion.FindString(text); version != "" {
		return version, nil
	}
	return "", fmt.Errorf("%s --version printed no version: %.200q", program, out)
}

// releaseVersion returns the version under which the desired state knows a release: that in its
// release.json, or else that of its programs. RonDB's mysqld has a version of its own, and rdrs2
// prints none, so ndb_mgmd speaks for them.
func (s *service) releaseVersion(ctx context.Context, home string) (string, error) {
	program, err := s.server(home)
	if err != nil {
		return "", err
	}
	if version := files.ReleaseVersion(releaseRoot(home)); home != "" && version != "" {
		return version, nil
	}
	if s.role == RoleREST || s.role == RoleSQL && home != "" {
		if other, err := s.tool(home, "ndb_mgmd"); err == nil {
			program = other
		}
	}
	return programVersion(ctx, program)
}

// ReleaseVersion returns the version of the unpacked release in home.
func ReleaseVersion(ctx context.Context, home string) (string, error) {
	return (&service{role: RoleManagement}).releaseVersion(ctx, home)
}

// CompareVersions orders versions such as 9.7.2 by their numbers.
func CompareVersions(a, b string) int {
	var x, y [3]int
	_, _ = fmt.Sscanf(a, "%d.%d.%d", &x[0], &x[1], &x[2])
	_, _ = fmt.Sscanf(b, "%d.%d.%d", &y[0], &y[1], &y[2])
	return slices.Compare(x[:], y[:])
}

// checkArchitecture fails for an executable that was built for another kind of processor.
func checkArchitecture(program string) error {
	f, err := elf.Open(program)
	if err != nil {
		return nil // a script, or a fault that running it will show
	}
	defer f.Close()
	host, known := map[string]elf.Machine{"amd64": elf.EM_X86_64, "arm64": elf.EM_AARCH64}[runtime.GOARCH]
	if known && f.Machine != host {
		return fmt.Errorf("%s was built for %s, but this host is %s; use the release for this architecture",
			program, strings.TrimPrefix(f.Machine.String(), "EM_"), strings.TrimPrefix(host.String(), "EM_"))
	}
	return nil
}

// readNumber returns the number in a file, or 0.
func readNumber(path string) int {
	raw, _ := os.ReadFile(path)
	n, _ := strconv.Atoi(strings.TrimSpace(string(raw)))
	return n
}

// command returns the command that runs the server with args, and records the launch. The caller
// has written the server's files.
func (s *service) command(ctx context.Context, v snapshot, home string, args ...string) (dbhooks.Command, error) {
	program, err := s.server(home)
	if err != nil {
		return dbhooks.Command{}, err
	}
	c := dbhooks.Command{Exec: append([]string{program}, args...), Env: environment(), Dir: s.cfg.Dir}
	if v.running() { // the record must go on describing that process
		return c, nil
	}
	l := s.newLaunch(ctx, v)
	if l.Version, err = s.releaseVersion(ctx, home); err != nil {
		return dbhooks.Command{}, err
	}
	l.Home, l.Without = home, s.consentedAbsence()
	return c, s.writeRecord(launchFile, l)
}
