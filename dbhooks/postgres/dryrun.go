package postgres

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"ferryman"
)

// trialPrefix is the name prefix of the temporary directories for dry runs.
const trialPrefix = "ferryman-trial-"

// trial is a temporary directory with the configuration of the next start and no database, in which
// the server program can check that configuration.
type trial struct{ program, dir, data string }

// newTrial prepares a trial. It returns nil and no error if no trial is possible because the
// program is not installed yet or the disk is full; that does not make the parameters invalid.
func (e *Engine) newTrial(ctx context.Context, home string, parameters map[string]string) (*trial, error) {
	program, err := e.program(home)
	if home == "" {
		program, err = e.tool("postgres")
	}
	if err != nil {
		return nil, nil
	}
	data, err := e.data(ctx)
	if err != nil {
		return nil, err
	}
	st, err := e.load()
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", trialPrefix)
	if err != nil {
		return nil, nil
	}
	t := &trial{program, dir, data}
	altered, _ := os.ReadFile(filepath.Join(data, autoName))
	if errors.Join(t.write(configName, e.configuration(st, data, parameters, nil)),
		t.write(autoName, without(altered, e.managed(st, parameters)))) != nil {
		t.close()
		return nil, nil
	}
	return t, nil
}

func (t *trial) close() { _ = os.RemoveAll(t.dir) }

func (t *trial) write(name string, text []byte) error {
	return os.WriteFile(filepath.Join(t.dir, name), text, 0o600)
}

// show returns the value that the named setting would have, with the overrides in over.
func (t *trial) show(ctx context.Context, name string, over ...setting) (string, error) {
	args := []string{"-C", name, "-D", t.dir}
	for _, s := range append(over, setting{"data_directory", t.dir},
		setting{"config_file", filepath.Join(t.dir, configName)}, setting{"lc_messages", "C"}) {
		args = append(args, "-c", s.name+"="+s.value)
	}
	return run(ctx, t.program, nil, args...)
}

// addRequiredFiles adds the files that the server needs to get past reading its configuration.
func (t *trial) addRequiredFiles() (err error) {
	for _, name := range []string{"global", "pg_notify", "pg_dynshmem", "pg_stat_tmp"} {
		err = errors.Join(err, os.Mkdir(filepath.Join(t.dir, name), 0o700))
	}
	for _, name := range []string{"PG_VERSION", "global/pg_control"} {
		raw, failed := os.ReadFile(filepath.Join(t.data, name))
		err = errors.Join(err, failed, t.write(name, raw))
	}
	return err
}

// start returns the output of a server that starts with the given pg_hba.conf and options instead
// of the trial's configuration. It loads the TLS files and the rules, and exits for lack of a
// database.
func (t *trial) start(ctx context.Context, rules []byte, options ...setting) string {
	if errors.Join(t.addRequiredFiles(), t.write("postgresql.conf", nil),
		t.write(autoName, nil), t.write("pg_hba.conf", rules)) != nil {
		return ""
	}
	options = append([]setting{{"listen_addresses", ""}, {"unix_socket_directories", t.dir},
		{"shared_buffers", "128kB"}, {"max_connections", "5"},
		{"dynamic_shared_memory_type", "mmap"}, {"lc_messages", "C"}}, options...)
	cmd := exec.CommandContext(ctx, t.program, append([]string{"-D", t.dir}, asArguments(options)...)...)
	cmd.Env, cmd.SysProcAttr = environment, &syscall.SysProcAttr{Pdeathsig: syscall.SIGQUIT}
	// SIGKILL would leak its shared memory segment.
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGQUIT) }, 100*time.Millisecond
	output, _ := cmd.CombinedOutput() // it always fails
	return string(output)
}

// impossible returns why the server could not start or accept logins even though each value is
// valid by itself, or "". To compute shared_memory_size, PostgreSQL 15 and later check settings
// against each other and load libraries and certificates, as at a start.
func (t *trial) impossible(ctx context.Context, parameters map[string]string) string {
	if t.addRequiredFiles() != nil {
		return ""
	}
	said, err := t.show(ctx, "shared_memory_size", t.certificates(ctx, parameters)...)
	if list, _ := t.show(ctx, "session_preload_libraries"); err == nil && list != "" {
		_, err = t.show(ctx, "shared_memory_size", setting{"ssl", "off"}, setting{"shared_preload_libraries", list})
	}
	if err != nil {
		// Ignore an older PostgreSQL, and files that the server's unit can read but the agent's
		// cannot.
		if text := err.Error(); strings.Contains(text, `"shared_memory_size"`) || strings.Contains(text, "Permission denied") {
			return ""
		}
		return serverComplaint(err.Error())
	}
	var host syscall.Sysinfo_t
	megabytes, _ := strconv.Atoi(said)
	if syscall.Sysinfo(&host) != nil {
		return ""
	}
	if has := ferryman.Bytes(host.Totalram) * ferryman.Bytes(host.Unit) >> 20; ferryman.Bytes(megabytes) > has {
		return fmt.Sprintf("the server would need %d MiB of shared memory, but this host "+
			"has %d MiB of RAM; lower shared_buffers or max_connections", megabytes, has)
	}
	return ""
}

// certificates returns overrides that resolve relative TLS file paths against the real data
// directory. If the parameters do not mention TLS, it turns ssl off instead.
func (t *trial) certificates(ctx context.Context, parameters map[string]string) (over []setting) {
	files := []string{"ssl_cert_file", "ssl_key_file", "ssl_ca_file", "ssl_crl_file", "ssl_dh_params_file"}
	if !sets(parameters, append(files, "ssl")...) {
		return []setting{{"ssl", "off"}}
	}
	for _, name := range files {
		if path, _ := t.show(ctx, name); path != "" && !filepath.IsAbs(path) {
			over = append(over, setting{name, filepath.Join(t.data, path)})
		}
	}
	return over
}

// effective returns the value that a setting would have after a start with the parameters, or "" if
// no trial is possible.
func (e *Engine) effective(ctx context.Context, home string, parameters map[string]string, name string) (string, error) {
	t, err := e.newTrial(ctx, home, parameters)
	if t == nil {
		return "", err
	}
	defer t.close()
	return t.show(ctx, name)
}

// serverComplaint extracts the configuration errors from a server's output, without the trial's
// paths.
func serverComplaint(said string) string {
	var all []string
	for line := range strings.Lines(said) {
		for _, mark := range []string{"LOG:  ", "FATAL:  ", "HINT:  ", ": postgres: "} {
			_, text, ok := strings.Cut(line, mark)
			if text = strings.TrimSpace(text); strings.Contains(text, trialPrefix) {
				text, _, _ = strings.Cut(text, " in file \"")
			}
			if ok && !strings.HasPrefix(text, "skipping missing") && !strings.HasSuffix(text, "contains errors") {
				all = append(all, text)
				break
			}
		}
	}
	if len(all) == 0 {
		return said
	}
	return strings.Join(all, "; ")
}
