package postgres

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Release is the content of release.json at the top of an unpacked release.
type Release struct {
	Version string `json:"version"`
}

// ReadRelease reads release.json in home.
func ReadRelease(home string) (Release, error) {
	var r Release
	raw, err := os.ReadFile(filepath.Join(home, "release.json"))
	if err != nil {
		return r, err
	}
	return r, json.Unmarshal(raw, &r)
}

// clusters extracts the major version from the path of a Debian cluster's configuration.
var clusters = regexp.MustCompile(`^/etc/postgresql/([0-9]+)/`)

// program returns the path of the postgres binary: that of the release in home, or else the one in
// the agent's configuration, or else the newest installed one that can open the data.
func (e *Engine) program(home string) (string, error) {
	if home != "" {
		return inRelease(home, e.major())
	}
	if e.cfg.Program != "" {
		return exec.LookPath(e.cfg.Program)
	}
	if found := installed("/usr", cmp.Or(e.major(), "*")); found != "" {
		return found, nil
	}
	if path, err := exec.LookPath("postgres"); err == nil {
		return path, nil
	}
	return "", errors.New("postgres was not found in /usr/lib/postgresql, /usr/pgsql-* " +
		"or PATH; install PostgreSQL, or set database.program in agent.yaml")
}

// major returns the major version that the data require, or "" if there are no data and any version
// will do.
func (e *Engine) major() string {
	major := majorVersion.FindString(e.dataFile("PG_VERSION"))
	if of := clusters.FindStringSubmatch(e.cfg.Extra[ConfigFile]); of != nil {
		return cmp.Or(major, of[1])
	}
	return major
}

// dataFile returns the trimmed content of a file in the data directory, or "" if it is unreadable.
func (e *Engine) dataFile(name string) string {
	data, err := e.pgdata()
	if err != nil {
		return ""
	}
	raw, _ := os.ReadFile(filepath.Join(data, name))
	return strings.TrimSpace(string(raw))
}

// inRelease returns the postgres binary of a release. In a package release, bin links to the host's
// bin directory, and Debian and others install PostgreSQL in versioned directories next to it.
func inRelease(home, major string) (string, error) {
	path := filepath.Join(home, "bin", "postgres")
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	if bin, err := filepath.EvalSymlinks(filepath.Join(home, "bin")); err == nil {
		majors := []string{major}
		if major == "" { // a release is usually named after its version
			release, _ := ReadRelease(home)
			number, _, _ := strings.Cut(cmp.Or(release.Version, filepath.Base(home)), ".")
			majors = []string{number, "*"}
		}
		for _, major := range majors {
			if found := installed(filepath.Dir(bin), major); found != "" {
				return found, nil
			}
		}
	}
	if major != "" {
		return "", fmt.Errorf("release %s has no bin/postgres for a data directory of version %s", home, major)
	}
	return "", fmt.Errorf("release %s has no bin/postgres", home)
}

// installed returns the newest postgres binary under a prefix such as /usr whose major version
// matches the pattern major, or "".
func installed(below, major string) string {
	var best string
	number := -1
	for _, pattern := range []string{"lib/postgresql/%s/bin/postgres", "pgsql-%s/bin/postgres"} {
		found, err := filepath.Glob(filepath.Join(below, fmt.Sprintf(pattern, major)))
		if err != nil {
			continue
		}
		for _, path := range found {
			name := filepath.Base(filepath.Dir(filepath.Dir(path)))
			if n, err := strconv.Atoi(name[strings.LastIndex(name, "-")+1:]); err == nil && n > number {
				best, number = path, n
			}
		}
	}
	return best
}

// setProgram records the postgres binary of the next start. The other tools are in its directory.
func (e *Engine) setProgram(path string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.started = path
}

// programVersion is the version that a file printed.
type programVersion struct {
	file   os.FileInfo
	number string
}

// versionOf returns the version of the postgres binary, for a server that cannot be queried. The
// result is kept until the file changes, because clients may be waiting for the server to start.
func (e *Engine) versionOf(ctx context.Context) string {
	path, err := e.tool("postgres")
	if err != nil {
		return ""
	}
	file, err := os.Stat(path)
	e.mu.Lock()
	known := e.version
	e.mu.Unlock()
	// While a package manager replaces the file, the last version is the best answer.
	if err != nil || os.SameFile(file, known.file) && file.ModTime().Equal(known.file.ModTime()) {
		return known.number
	}
	output, err := e.run(ctx, "postgres", "--version")
	if err != nil {
		return ""
	}
	number, _, _ := strings.Cut(strings.TrimPrefix(output, "postgres (PostgreSQL) "), " ")
	e.mu.Lock()
	defer e.mu.Unlock()
	e.version = programVersion{file, number}
	return number
}

// versionWarnings returns a warning if the server's program was replaced while it was running.
func (e *Engine) versionWarnings(ctx context.Context, in info) []string {
	installed := e.versionOf(ctx)
	if installed == "" || installed == in.number() {
		return nil
	}
	return []string{fmt.Sprintf("PostgreSQL %s is installed, but the server is still running %s; "+
		"run `ferryman restart NODE` for this node", installed, in.number())}
}

// tool returns the path of a PostgreSQL program from the release that this server runs.
func (e *Engine) tool(name string) (string, error) {
	e.mu.Lock()
	server := e.started
	e.mu.Unlock()
	if server == "" {
		path, _, _ := strings.Cut(e.dataFile("postmaster.opts"), ` "`) // arguments are quoted
		if _, err := os.Stat(path); err == nil {
			server = path
		}
	}
	if server == "" {
		var err error
		if server, err = e.program(""); err != nil {
			return "", err
		}
	}
	if name == "postgres" {
		return server, nil
	}
	path := filepath.Join(filepath.Dir(server), name)
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	// The binary may be a symbolic link, for example in /usr/local/bin.
	if real, err := filepath.EvalSymlinks(server); err == nil {
		path = filepath.Join(filepath.Dir(real), name)
	}
	_, err := os.Stat(path)
	return path, err
}

// run runs the named PostgreSQL program of this server's release and returns its output.
func (e *Engine) run(ctx context.Context, name string, args ...string) (string, error) {
	path, err := e.tool(name)
	if err != nil {
		return "", err
	}
	return run(ctx, path, nil, args...)
}

// run runs a program to completion and returns its standard output. The program is killed if this
// process dies.
func run(ctx context.Context, path string, env []string, args ...string) (string, error) {
	var out, said bytes.Buffer
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Env, cmd.Stdout, cmd.Stderr = slices.Concat(environment, env), &out, &said
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s: %w: %s", filepath.Base(path), errors.Join(ctx.Err(), err), strings.TrimSpace(said.String()))
	}
	return strings.TrimSpace(out.String()), nil
}

// runLong is like run, for programs that copy data. Cancellation also kills their children.
func runLong(ctx context.Context, said *transcript, path string, env []string, args ...string) error {
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Env, cmd.Stdout, cmd.Stderr = slices.Concat(environment, env), said, said
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.Dir, cmd.WaitDelay = "/", 5*time.Second // some tools leave prefetch helpers running
	if err := ignore(cmd.Run(), exec.ErrWaitDelay); err != nil {
		return fmt.Errorf("%s: %w: %s", filepath.Base(path), errors.Join(ctx.Err(), err),
			strings.TrimSpace(said.String()))
	}
	return nil
}
