package redis

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"ferryman/dbhooks"
)

// trialTime is the timeout of a trial. An empty server starts within milliseconds.
const trialTime = 20 * time.Second

// oldest is the oldest supported Redis release.
const oldest = "7.0"

// errTrial means that the trial could not run, which says nothing about the configuration.
var errTrial = errors.New("could not test the configuration with a temporary server")

// unreached lists the directives that a trial omits, because they would touch the real server's
// resources or expose the temporary one.
var unreached = []string{"bind", "dir", "replicaof", "unixsocket", "unixsocketperm", "unixsocketgroup",
	"pidfile", "logfile", "syslog-enabled"}

// trial tests a configuration on a temporary, empty server that only this process can reach. If the
// server rejects the configuration, wrong gives the reason. Otherwise trial returns the result of
// ask.
func (e *Engine) trial(ctx context.Context, program string, lines []directive,
	ask func(context.Context, *client) (wrong string, err error)) (wrong string, err error) {
	ctx, cancel := context.WithTimeout(ctx, trialTime)
	defer cancel()
	dir, err := os.MkdirTemp("", "ferryman-trial-")
	if err != nil {
		return "", fmt.Errorf("%w: %w", errTrial, err)
	}
	defer os.RemoveAll(dir)
	socket := filepath.Join(dir, "s")
	lines = slices.DeleteFunc(rooted(lines, e.cfg.Dir), func(d directive) bool {
		return slices.Contains(unreached, newest(d.name))
	})
	add := func(name, value string) { lines = append(lines, directive{name: name, args: []string{value}}) }
	if port, ok := last(lines, "tls-port"); ok && port.value() != "0" {
		add("tls-cluster", "yes") // makes it load its certificates without a port
	}
	add("port", "0")
	add("tls-port", "0")
	add("dir", dir)
	add("unixsocket", socket)
	config := filepath.Join(dir, configName)
	if err := dbhooks.WriteFile(config, render(lines), 0o600); err != nil {
		return "", fmt.Errorf("%w: %w", errTrial, err)
	}
	var said bytes.Buffer
	cmd := exec.CommandContext(ctx, program, config)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = dir, environment, &said, &said
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return "", fmt.Errorf("%w: %w", errTrial, err)
	}
	ended := make(chan struct{})
	go func() {
		_ = cmd.Wait() // the output is more informative
		close(ended)
	}()
	defer func() {
		cancel()
		<-ended
	}()
	up := false
	err = dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		select {
		case <-ended:
			return true, "", nil
		default:
		}
		up = answers(ctx, socket)
		return up, "the temporary server started to test the configuration is not responding", nil
	})
	if err != nil {
		return "", fmt.Errorf("%w: %w", errTrial, err)
	}
	if !up {
		if wrong := complaint(lines, said.String()); wrong != "" {
			return wrong, nil
		}
		return "", fmt.Errorf("%w: %s exited immediately", errTrial, program) // a bad release; quarantined once a node tries it
	}
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", socket)
	if err != nil {
		return "", fmt.Errorf("%w: %w", errTrial, err)
	}
	c := newClient(conn, e.cfg.Username, e.cfg.CurrentPassword())
	defer c.Close()
	return ask(ctx, c)
}

// answers reports whether the server replies. It listens before it has loaded its users and
// modules.
func answers(ctx context.Context, socket string) bool {
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", socket)
	if err != nil {
		return false
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	_, err = conn.Write([]byte("PING\r\n"))
	if err == nil {
		_, err = conn.Read(make([]byte, 1)) // NOAUTH also counts as a reply
	}
	return err == nil
}

// complaint extracts from a server's output why it exited: the rejected directive, or else the last
// warning. It returns "" if the program never read its configuration.
func complaint(lines []directive, said string) string {
	if _, after, ok := strings.Cut(said, "FATAL CONFIG FILE ERROR"); ok {
		// An old server rejects a generated line, which would mean nothing to the user.
		_, version, _ := strings.Cut(after, "(Redis ")
		if version, _, ok := strings.Cut(version, ")"); ok && older(version, oldest) {
			return fmt.Sprintf("Redis %s is too old; %s or newer is required", version, oldest)
		}
		said := strings.Split(strings.TrimSpace(after), "\n")
		why := strings.TrimSpace(said[len(said)-1])
		_, number, _ := strings.Cut(after, "at line ")
		number, _, _ = strings.Cut(number, "\n")
		if n, err := strconv.Atoi(strings.TrimSpace(number)); err == nil && n >= 2 && n <= len(lines)+1 {
			return lines[n-2].where() + ": " + why
		}
		return why
	}
	if _, after, ok := strings.Cut(said, "Unresolved Configuration(s) Detected"); ok { // Redis 8 defers unknown names to modules
		_, after, _ = strings.Cut(after, ">>> '")
		for _, d := range lines {
			if strings.HasPrefix(strings.ToLower(after), d.name+" ") {
				return d.where() + ": Bad directive: unknown to the server and its modules"
			}
		}
	}
	why := ""
	for line := range strings.Lines(said) {
		if _, warning, ok := strings.Cut(line, " # "); ok && !strings.Contains(warning, "WARNING") &&
			!strings.Contains(warning, "Check logs") {
			why = strings.TrimSpace(warning)
		}
	}
	return why
}
