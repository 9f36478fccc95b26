package serverconf

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/subprocess"
	"ferryman/internal/host/child"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

// TrialPrefix is the name prefix of the temporary directories for dry runs.
const TrialPrefix = "ferryman-trial-"

// Trial is a temporary directory with the configuration of the next start and no database, in which
// the server program can check that configuration.
type Trial struct{ program, dir, data, control string }

// NewTrial prepares a trial. It returns nil and no error if no trial is possible because the
// program is not installed yet or the disk is full; that does not make the parameters invalid.
func (m *Manager) NewTrial(home string, parameters map[string]string) (*Trial, error) {
	program, err := m.programs.FindServer(home)
	if home == "" {
		program, err = m.programs.Tool("postgres")
	}
	if err != nil {
		return nil, nil
	}
	return m.NewTrialOf(program, parameters)
}

// NewTrialOf is NewTrial with a given server program, which may be of another major version.
func (m *Manager) NewTrialOf(program string, parameters map[string]string) (*Trial, error) {
	st, data, err := m.data.Load()
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", TrialPrefix)
	if err != nil {
		return nil, nil
	}
	t := &Trial{program, dir, data, data}
	altered, _ := os.ReadFile(filepath.Join(data, conf.AutoName))
	tls, _ := m.certificateSettings(parameters)
	if current, _ := m.data.Parameters(); replacesCertificate(parameters) && !maps.Equal(parameters, current) {
		tls = nil // a desired state with these parameters also turns database.tls.managed off
	}
	generated := m.generatedSettings(st, data, m.parametersOfProgram(program, parameters), tls)
	if errors.Join(t.write(conf.GeneratedName, conf.Append(nil, generated...)),
		t.write(conf.AutoName, conf.Without(altered, m.managedNames(st, parameters)))) != nil {
		t.Close()
		return nil, nil
	}
	return t, nil
}

// UseControlFileOf has the trial check its configuration against another data directory, whose
// version must be that of its program.
func (t *Trial) UseControlFileOf(data string) { t.control = data }

func (t *Trial) Close() { _ = os.RemoveAll(t.dir) }

func (t *Trial) write(name string, text []byte) error {
	return os.WriteFile(filepath.Join(t.dir, name), text, 0o600)
}

// Show returns the value that the named setting would have, with the overrides in over.
func (t *Trial) Show(ctx context.Context, name string, over ...conf.Setting) (string, error) {
	args := append([]string{"-C", name, "-D", t.dir}, conf.AsArguments(t.withOwnFiles(over))...)
	return subprocess.Run(ctx, t.program, nil, args...)
}

func (t *Trial) withOwnFiles(over []conf.Setting) []conf.Setting {
	return append(over, conf.Set("data_directory", t.dir),
		conf.Set("config_file", filepath.Join(t.dir, conf.GeneratedName)), conf.Set("lc_messages", "C"))
}

// addRequiredFiles adds the files that the server needs to get past reading its configuration.
func (t *Trial) addRequiredFiles() (err error) {
	for _, name := range []string{"global", "pg_notify", "pg_dynshmem", "pg_stat_tmp"} {
		err = errors.Join(err, os.Mkdir(filepath.Join(t.dir, name), 0o700))
	}
	for _, name := range []string{"PG_VERSION", "global/pg_control"} {
		raw, failed := os.ReadFile(filepath.Join(t.control, name))
		err = errors.Join(err, failed, t.write(name, raw))
	}
	return err
}

// Start returns the output of a server that starts with the given pg_hba.conf and options instead
// of the trial's configuration. It loads the TLS files and the rules, and exits for lack of a
// database.
func (t *Trial) Start(ctx context.Context, rules []byte, options ...conf.Setting) string {
	if errors.Join(t.addRequiredFiles(), t.write("postgresql.conf", nil),
		t.write(conf.AutoName, nil), t.write("pg_hba.conf", rules)) != nil {
		return ""
	}
	options = append([]conf.Setting{conf.Set("listen_addresses", ""), conf.Set("unix_socket_directories", t.dir),
		conf.Set("shared_buffers", "128kB"), conf.Set("max_connections", "5"),
		conf.Set("dynamic_shared_memory_type", "mmap"), conf.Set("lc_messages", "C")}, options...)
	return t.run(ctx, options)
}

// run returns the output of a server that cannot complete its start.
func (t *Trial) run(ctx context.Context, options []conf.Setting) string {
	// SIGKILL would leak its shared memory segment.
	quit := child.Options{OnParentDeath: syscall.SIGQUIT, OnCancel: syscall.SIGQUIT, WaitDelay: 100 * time.Millisecond}
	cmd := child.Command(ctx, quit, t.program, append([]string{"-D", t.dir}, conf.AsArguments(options)...)...)
	cmd.Env = subprocess.Environment
	output, _ := cmd.CombinedOutput() // it always fails
	return string(output)
}

// sharedMemory returns how many MiB the server would need, after it has checked settings against
// each other and loaded libraries and certificates. PostgreSQL 15 and later do that to compute
// shared_memory_size. An older server is started without sockets, so that it exits at that point,
// and only its shared_buffers count.
func (t *Trial) sharedMemory(ctx context.Context, over ...conf.Setting) (int, error) {
	size, err := t.Show(ctx, "shared_memory_size", over...)
	if err == nil || !strings.Contains(err.Error(), `"shared_memory_size"`) {
		megabytes, _ := strconv.Atoi(size)
		return megabytes, err
	}
	output := t.run(ctx, t.withOwnFiles(append(over, conf.Set("listen_addresses", ""), conf.Set("unix_socket_directories", ""),
		conf.Set("shared_buffers", "128kB"), conf.Set("huge_pages", "off"), conf.Set("dynamic_shared_memory_type", "mmap"),
		conf.Set("logging_collector", "off"), conf.Set("log_destination", "stderr"), conf.Set("log_min_messages", "warning"))))
	if output != "" && ctx.Err() == nil && !strings.Contains(output, "no socket created for listening") {
		return 0, errors.New(output)
	}
	const pagesPerMiB = 128
	size, err = t.Show(ctx, "shared_buffers")
	pages, _ := strconv.Atoi(size)
	return pages / pagesPerMiB, err
}

// DescribeConflict returns why the server could not start or accept logins even though each value
// is valid by itself, or "".
func (t *Trial) DescribeConflict(ctx context.Context, parameters map[string]string) string {
	if t.addRequiredFiles() != nil {
		return ""
	}
	megabytes, err := t.sharedMemory(ctx, t.certificates(ctx, parameters)...)
	if list, _ := t.Show(ctx, "session_preload_libraries"); err == nil && list != "" {
		_, err = t.sharedMemory(ctx, conf.Set("ssl", "off"), conf.Set("shared_preload_libraries", list))
	}
	if list, _ := t.Show(ctx, "local_preload_libraries"); err == nil && list != "" {
		_, err = t.sharedMemory(ctx, conf.Set("ssl", "off"), conf.Set("shared_preload_libraries", inPluginsDir(list)))
	}
	if err != nil {
		if why := t.describeOtherMajor(ctx); why != "" {
			return why
		}
		if strings.Contains(err.Error(), "Permission denied") { // the server's unit may have the right
			return ""
		}
		return blame(ConfigErrors(err.Error()), parameters)
	}
	var host syscall.Sysinfo_t
	if syscall.Sysinfo(&host) != nil {
		return ""
	}
	has := model.Bytes(host.Totalram) * model.Bytes(host.Unit) >> 20
	if limit := t.memoryLimit(); limit > 0 && lacksHugePages(hugePagePools) { // the limit excludes those
		has = min(has, model.Bytes(limit>>20))
	}
	if model.Bytes(megabytes) > has {
		return fmt.Sprintf("the server would need %d MiB of shared memory, but its host, container or "+
			"unit allows %d MiB of RAM; lower shared_buffers or max_connections, or raise any MemoryMax "+
			"of its unit or slice", megabytes, has)
	}
	return ""
}

// inPluginsDir returns a value of local_preload_libraries with the paths that a session would load.
func inPluginsDir(list string) string {
	var paths []string
	for name := range strings.SplitSeq(list, ",") {
		if name = strings.Trim(name, ` "`); !strings.Contains(name, "/") {
			name = "$libdir/plugins/" + name
		}
		paths = append(paths, `"`+name+`"`)
	}
	return strings.Join(paths, ",")
}

// describeOtherMajor returns a problem if the program is of another major version than the data.
func (t *Trial) describeOtherMajor(ctx context.Context) string {
	banner, _ := subprocess.Run(ctx, t.program, nil, "--version")
	text, err := os.ReadFile(filepath.Join(t.control, "PG_VERSION"))
	m, data := subprocess.ProgramMajor.FindStringSubmatch(banner), strings.TrimSpace(string(text))
	if err != nil || m == nil || m[1] == data {
		return ""
	}
	return fmt.Sprintf("%s is PostgreSQL %s, which cannot open a data directory of version %s; correct the release, "+
		"or its version in the desired state", t.program, m[1], data)
}

// memoryLimit returns the limit of the running server, or else that of the host.
func (t *Trial) memoryLimit() uint64 {
	if p, _ := postmaster.Find(t.data); p != nil {
		return proc.MemoryLimitOf(p.Pid)
	}
	return proc.MemoryLimit()
}

// blame prefixes a message that quotes a missing library or file, but names no parameter, with the
// parameter that refers to it.
func blame(message string, parameters map[string]string) string {
	for _, name := range slices.Sorted(maps.Keys(parameters)) {
		for item := range strings.SplitSeq(parameters[name], ",") {
			quoted := `"` + strings.Trim(item, ` "`) + `"`
			if quoted != `""` && strings.Contains(message, quoted) && !strings.Contains(message, name) {
				return name + ": " + message
			}
		}
	}
	return message
}

// certificates returns overrides that resolve relative TLS file paths against the real data
// directory. If the parameters do not mention TLS, it turns ssl off instead.
func (t *Trial) certificates(ctx context.Context, parameters map[string]string) (over []conf.Setting) {
	files := []string{"ssl_cert_file", "ssl_key_file", "ssl_ca_file", "ssl_crl_file", "ssl_dh_params_file"}
	if !conf.Sets(parameters, append(files, "ssl")...) {
		return []conf.Setting{conf.Set("ssl", "off")}
	}
	for _, name := range files {
		if path, _ := t.Show(ctx, name); path != "" && !filepath.IsAbs(path) {
			over = append(over, conf.Set(name, filepath.Join(t.data, path)))
		}
	}
	return over
}

// EffectiveValue returns the value that a setting would have after a start with the parameters, or
// "" if no trial is possible.
func (m *Manager) EffectiveValue(
	ctx context.Context, home string, parameters map[string]string, name string,
) (string, error) {
	t, err := m.NewTrial(home, parameters)
	if t == nil {
		return "", err
	}
	defer t.Close()
	return t.Show(ctx, name)
}

// ConfigErrors extracts the configuration errors from a server's output, without the trial's
// paths.
func ConfigErrors(output string) string {
	var all []string
	for line := range strings.Lines(output) {
		for _, mark := range []string{"LOG:  ", "FATAL:  ", "HINT:  ", ": postgres: "} {
			_, text, ok := strings.Cut(line, mark)
			if text = strings.TrimSpace(text); strings.Contains(text, TrialPrefix) {
				text, _, _ = strings.Cut(text, " in file \"")
			}
			if ok && !strings.HasPrefix(text, "skipping missing") && !strings.HasSuffix(text, "contains errors") {
				all = append(all, text)
				break
			}
		}
	}
	if len(all) == 0 {
		return output
	}
	return strings.Join(all, "; ")
}
