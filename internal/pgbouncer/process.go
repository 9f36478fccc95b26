package pgbouncer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/internal/host/child"
	"ferryman/internal/wait"
	"ferryman/model"
)

// stopTimeout is how long transactions may take to end when the pooler stops.
const stopTimeout = 20 * time.Second

var versionLine = regexp.MustCompile(`PgBouncer (\d+\.\d+\S*)`)

// Find returns the path and version of a PgBouncer that is new enough.
func Find(ctx context.Context) (path, version string, err error) {
	const remedy = "install the package pgbouncer 1.23.1 or later, from Debian 13 or PostgreSQL's own repositories"
	if path, err = exec.LookPath("pgbouncer"); err != nil { // an ordinary user's PATH lacks sbin
		if path, err = exec.LookPath("/usr/sbin/pgbouncer"); err != nil {
			return "", "", errors.New("PgBouncer is not installed; " + remedy)
		}
	}
	out, err := child.Tool(ctx, time.Second, path, "--version").CombinedOutput()
	m := versionLine.FindStringSubmatch(string(out))
	if m == nil {
		return "", "", fmt.Errorf("%s does not print its version (%v: %s); %s", path, err, model.Brief(string(out)), remedy)
	}
	if model.PoolerIsBefore(m[1], 23, 1) {
		return "", m[1], fmt.Errorf("%s is PgBouncer %s, which cannot reload and stop without disconnecting clients; %s", path, m[1], remedy)
	}
	return path, m[1], nil
}

// isOldest reports whether a supported version lacks KILL_CLIENT and timeouts for single roles.
func isOldest(version string) bool { return strings.HasPrefix(version, "1.23.") }

// process is a running PgBouncer.
type process struct {
	cmd     *child.Cmd
	version string
	program os.FileInfo // as of the start
	// port and listen are the settings that only a restart changes.
	port   int
	listen string
	exited chan struct{}
	output child.Tail
	conn   *pgconn.PgConn
}

// vulnerableError refuses a version of PgBouncer.
type vulnerableError string

func (version vulnerableError) Error() string {
	return model.DescribePoolerVulnerability(string(version))
}

// start runs PgBouncer with the files in dir. The caller must call stop.
func start(ctx context.Context, dir string, d Directive) (*process, error) {
	path, version, err := Find(ctx)
	if err != nil {
		return nil, err
	}
	if d.NeedsFix && model.PoolerIsVulnerable(version) {
		return nil, vulnerableError(version)
	}
	program, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	p := &process{version: version, program: program, port: d.Port, listen: d.Listen, exited: make(chan struct{})}
	p.cmd = child.Command(context.WithoutCancel(ctx), child.Options{OnParentDeath: syscall.SIGKILL}, path, filepath.Join(dir, ConfigName))
	p.cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { // systemd listens only to this process
		return strings.HasPrefix(v, "NOTIFY_SOCKET=") || strings.HasPrefix(v, "WATCHDOG_")
	})
	p.cmd.Stderr = io.MultiWriter(&p.output, os.Stderr)
	if err := p.cmd.Start(); err != nil {
		return nil, err
	}
	go func() {
		defer close(p.exited)
		_ = p.cmd.Wait() // its output has the cause
	}()
	return p, nil
}

// successor returns the version of a usable program that has replaced p's, or "".
func (p *process) successor(ctx context.Context) string {
	if now, err := os.Stat(p.cmd.Path); err == nil && os.SameFile(now, p.program) && now.ModTime().Equal(p.program.ModTime()) {
		return ""
	} else if _, version, err := Find(ctx); err == nil {
		return version
	}
	return ""
}

func (p *process) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// stop refuses new clients, closes the others between their transactions, and awaits the exit.
func (p *process) stop() {
	_ = p.cmd.Process.Signal(syscall.SIGINT) // it may have exited
	select {
	case <-p.exited:
	case <-time.After(stopTimeout):
		_ = p.cmd.Process.Kill()
		<-p.exited
	}
}

// run runs a command on the console, for which it waits after a start.
func (p *process) run(ctx context.Context, dir, command string) ([]row, error) {
	for p.conn == nil || p.conn.IsClosed() {
		var err error
		if p.conn, err = openConsole(ctx, dir, p.port); p.hasExited() {
			return nil, fmt.Errorf("PgBouncer has exited: %s", model.LastLines(p.output.String(), 400))
		} else if err != nil && !wait.Sleep(ctx, 10*time.Millisecond) {
			return nil, fmt.Errorf("PgBouncer does not respond: %w", err)
		}
	}
	return query(ctx, p.conn, command)
}
