package redis

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"ferryman"
	"ferryman/dbhooks"
)

// ConfigFile is the key in dbhooks.Config.Extra for the path of the host's own redis.conf.
const ConfigFile = "config_file"

var environment = []string{"PATH=/usr/local/bin:/usr/bin:/bin", "LANG=C.UTF-8"}

// nobody is an address where nothing listens. A replica of it is read-only and has no primary.
const (
	nobodyHost, nobodyPort = "127.0.0.1", "1"
	nobody                 = nobodyHost + ":" + nobodyPort
)

const (
	configName     = "ferryman.conf"
	parametersName = "ferryman-parameters.json"
	pingPeriod     = "10"        // seconds, Redis's default
	pingNever      = "1000000"   // outlasts any switchover; replicas reconnect after repl-timeout
	unreachable    = "100000000" // more replicas than there can be
)

// Command writes the configuration and runs bin/redis-server (or bin/valkey-server) of the release,
// or the configured program.
func (e *Engine) Command(ctx context.Context, home string) (dbhooks.Command, error) {
	program, err := e.program(home)
	if err != nil {
		return dbhooks.Command{}, err
	}
	parameters, err := e.parameters()
	if err != nil {
		return dbhooks.Command{}, err
	}
	if err := e.writeConfig(parameters); err != nil {
		return dbhooks.Command{}, fmt.Errorf("redis: cannot generate the configuration: %w", err)
	}
	return dbhooks.Command{
		Exec: append([]string{program, filepath.Join(e.cfg.Dir, configName)}, e.pausedArguments(ctx)...),
		Env:  dbhooks.InheritEnvironment(os.Environ(), environment),
		Dir:  e.cfg.Dir,
	}, nil
}

func (e *Engine) program(home string) (string, error) {
	names := []string{"redis-server", "valkey-server"}
	if home != "" {
		for _, name := range names {
			path := filepath.Join(home, "bin", name)
			if _, err := os.Stat(path); err == nil {
				return path, nil
			}
		}
		return "", fmt.Errorf("redis: the release %s has neither bin/redis-server nor bin/valkey-server", home)
	}
	if e.cfg.Program != "" {
		return exec.LookPath(e.cfg.Program)
	}
	for _, name := range names {
		if path, err := exec.LookPath(name); err == nil {
			return path, nil
		}
	}
	return "", errors.New("redis: neither redis-server nor valkey-server is in PATH; install one, or set " +
		"database.program in agent.yaml")
}

// writeConfig generates the configuration for every start. The server always starts read-only.
func (e *Engine) writeConfig(parameters map[string]string) error {
	lines, changes, err := e.configuration(parameters)
	if err != nil {
		return err
	}
	if wrong := refused(changes); len(wrong) > 0 {
		return fmt.Errorf("%w: %s", ferryman.ErrInvalid, strings.Join(wrong, "; "))
	}
	if err := os.MkdirAll(e.cfg.Dir, 0o700); err != nil {
		return err
	}
	return keepFile(filepath.Join(e.cfg.Dir, configName), render(lines))
}

// keepFile writes a file unless it is unchanged, so that a no-op succeeds on a full disk.
func keepFile(path string, content []byte) error {
	if now, err := os.ReadFile(path); err == nil && bytes.Equal(now, content) {
		return nil
	}
	return dbhooks.WriteFile(path, content, 0o600)
}

// header is the first line of the generated configuration.
const header = "# Generated at each start: changes are lost. It brings the server up without writes.\n"

func render(lines []directive) []byte {
	var b bytes.Buffer
	b.WriteString(header)
	for _, d := range lines {
		b.WriteString(d.String() + "\n")
	}
	return b.Bytes()
}

// configuration returns the directives for the next start. In increasing precedence, they are the
// host's redis.conf, the parameters of the desired state, and Ferryman's own settings. The changes
// are the lines of the host's file that are overridden or rejected.
func (e *Engine) configuration(parameters map[string]string) ([]directive, []Change, error) {
	own, err := e.own()
	if err != nil {
		return nil, nil, err
	}
	home := e.cfg.Dir
	if d, ok := last(own, "dir"); ok && filepath.IsAbs(d.value()) {
		home = d.value()
	}
	own = rooted(own, home)
	var given []directive
	for _, name := range slices.Sorted(maps.Keys(parameters)) {
		given = append(given, parameter(name, parameters[name]))
	}
	ours, err := e.ours(slices.Concat(own, given))
	if err != nil {
		return nil, nil, err
	}
	hold, changes := overrule(own, ours)
	changes = append(changes, e.misfits(hold)...)
	if _, ok := last(given, "save"); ok { // save lines add up, but the parameter replaces them all
		hold = slices.DeleteFunc(hold, func(d directive) bool { return d.name == "save" })
	}
	lines := []directive{
		{name: "repl-diskless-sync-delay", args: []string{"0"}},
		{name: "shutdown-timeout", args: []string{"2"}},
	}
	for _, p := range presets(slices.Concat(hold, given)) {
		lines = append(lines, directive{name: p.name, args: []string{p.value}})
	}
	lines = slices.Concat(lines, hold, given)
	if _, ok := last(lines, "save"); !ok {
		lines = append(lines, directive{name: "save", args: []string{""}})
	}
	start := directive{name: "appendonly", args: []string{"no"}} // see startsFromLog
	if e.startsFromLog(parameters) {
		start.args[0] = "yes"
	}
	return append(append(lines, ours...), start), changes, nil
}

// last returns the last directive with the given name, which is the effective one.
func last(lines []directive, name string) (directive, bool) {
	for _, d := range slices.Backward(lines) {
		if d.name == name {
			return d, true
		}
	}
	return directive{}, false
}

func (e *Engine) parameters() (map[string]string, error) {
	path := filepath.Join(e.cfg.Dir, parametersName)
	raw, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var p map[string]string
	if err == nil {
		err = json.Unmarshal(raw, &p)
	}
	if err != nil {
		return nil, fmt.Errorf("redis: cannot read the parameters file %s: %w", path, err)
	}
	return p, nil
}
