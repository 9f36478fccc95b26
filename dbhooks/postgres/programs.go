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

// clusters finds the major version in the path of a configuration as Debian has it.
var clusters = regexp.MustCompile(`^/etc/postgresql/([0-9]+)/`)

// program is the server of a release, or else the one that the agent's configuration names, or the
// host's newest that can open the data.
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

// major is the version that can open the data; empty where any will do, as there are none.
func (e *Engine) major() string {
	major := majorVersion.FindString(e.dataFile("PG_VERSION"))
	if of := clusters.FindStringSubmatch(e.cfg.Extra[ConfigFile]); of != nil {
		return cmp.Or(major, of[1])
	}
	return major
}

// dataFile is the text of a file in the data directory; empty where it cannot be read.
func (e *Engine) dataFile(name string) string {
	data, err := e.pgdata()
	if err != nil {
		return ""
	}
	raw, _ := os.ReadFile(filepath.Join(data, name))
	return strings.TrimSpace(string(raw))
}

// inRelease finds the server of a release. In that of a package bin is a link to the host's
// programs, beside which Debian and others have PostgreSQL's in directories of their own.
func inRelease(home, major string) (string, error) {
	path := filepath.Join(home, "bin", "postgres")
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	if bin, err := filepath.EvalSymlinks(filepath.Join(home, "bin")); err == nil {
		majors := []string{major}
		if major == "" { // a release is mostly called by its number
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

// installed is the newest server of that major version below a directory such as /usr.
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

// setProgram notes what the next start runs: its other programs are beside it.
func (e *Engine) setProgram(path string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.started, e.version = path, ""
}

// tool is a program of PostgreSQL's own, of the release that this instance runs.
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
	if real, err := filepath.EvalSymlinks(server); err == nil { // such as one in /usr/local/bin
		path = filepath.Join(filepath.Dir(real), name)
	}
	_, err := os.Stat(path)
	return path, err
}

// run carries out a program of PostgreSQL's own that this instance has.
func (e *Engine) run(ctx context.Context, name string, args ...string) (string, error) {
	path, err := e.tool(name)
	if err != nil {
		return "", err
	}
	return run(ctx, path, nil, args...)
}

// run carries out a program that ends by itself, and returns what it said. It ends with this
// process.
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

// runLong is run for those that copy data. Their children end with them.
func runLong(ctx context.Context, said *transcript, path string, env []string, args ...string) error {
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Env, cmd.Stdout, cmd.Stderr = slices.Concat(environment, env), said, said
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.Dir, cmd.WaitDelay = "/", 5*time.Second // tools leave helpers behind that fetch ahead
	if err := ignore(cmd.Run(), exec.ErrWaitDelay); err != nil {
		return fmt.Errorf("%s: %w: %s", filepath.Base(path), errors.Join(ctx.Err(), err),
			strings.TrimSpace(said.String()))
	}
	return nil
}
