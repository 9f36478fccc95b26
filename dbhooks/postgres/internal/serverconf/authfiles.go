package serverconf

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/model"
)

// authFiles are pg_hba.conf and the TLS files. A running server keeps their old contents if a
// reload finds them invalid, but it cannot start with them.
type authFiles struct {
	rules string         // empty if Ferryman writes the file at each start
	tls   []conf.Setting // the ssl settings, with absolute paths
	paths []string
}

func (m *Manager) findAuthFiles(data string) authFiles {
	parameters, err := m.data.Parameters()
	if err != nil {
		return authFiles{}
	}
	return m.authFilesWith(data, parameters)
}

func (m *Manager) authFilesWith(data string, parameters map[string]string) (f authFiles) {
	host, err := m.data.HostSettings(data)
	if err != nil {
		return f
	}
	all := map[string]string{
		"hba_file": "pg_hba.conf", "ssl_cert_file": "server.crt", "ssl_key_file": "server.key",
	}
	maps.Copy(all, host)
	for name, value := range parameters {
		all[strings.ToLower(name)] = value
	}
	issued, _ := m.certificateSettings(parameters)
	for _, s := range issued {
		all[s.Name] = s.Value
	}
	absolute := func(path string) string {
		if filepath.IsAbs(path) {
			return path
		}
		return filepath.Join(data, path)
	}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		s := conf.Set(name, all[name])
		if all["ssl"] == "" || name != "ssl" && !strings.HasPrefix(name, "ssl_") {
			continue
		}
		if strings.HasSuffix(name, "_file") && s.Value != "" {
			s.Value = absolute(s.Value)
			f.paths = append(f.paths, s.Value)
		}
		f.tls = append(f.tls, s)
	}
	if _, managed := parameters[model.ParameterAccess]; !managed {
		f.rules = absolute(all["hba_file"])
		f.paths = appendConfigFiles(f.paths, f.rules, 0)
	}
	return f
}

// StartProblem returns why the server would not start again, or "". Unlike ConfigProblem, such a
// problem need not keep a reload from taking effect.
func (m *Manager) StartProblem(ctx context.Context, data string) string {
	if problem := m.ConfigProblem(ctx, data); problem != "" {
		return problem
	}
	f, last := m.configCheck.last.Load().auth, m.configCheck.lastAuth.Load()
	next := configVerdict{stamp: fmt.Sprint(f.tls, files.Stamp(f.paths...)), at: time.Now()}
	expired := last.problem != "" && time.Since(last.at) > RecheckInterval
	if len(f.paths) == 0 {
		return ""
	} else if next.stamp == last.stamp && !expired {
		return last.problem
	}
	cause := m.tryAuthFiles(ctx, f)
	if ctx.Err() != nil {
		return last.problem
	}
	if cause != "" {
		next.problem = describeInvalidConfig(cause)
	}
	m.configCheck.lastAuth.Store(next)
	return next.problem
}

var tlsFailure = regexp.MustCompile(`FATAL:  (.*(certificate|private key|cipher|SSL|DH).*)`)

// tryAuthFiles returns PostgreSQL's error for the files, or "". It leaves out those that only the
// server's unit may be able to read.
func (m *Manager) tryAuthFiles(ctx context.Context, f authFiles) string {
	t, _ := m.NewTrial("", nil)
	if t == nil {
		return ""
	}
	defer t.Close()
	options := f.tls
	if slices.ContainsFunc(f.tls, onlyServerMayLoad) {
		options = nil
	}
	rules, err := os.ReadFile(f.rules)
	if err == nil || f.rules != "" && !mayBeHidden(f.rules) {
		options = append(slices.Clone(options), conf.Set("hba_file", f.rules))
	}
	output := t.Start(ctx, []byte("local all all reject\n"), options...)
	if match := tlsFailure.FindStringSubmatch(output); match != nil {
		return match[1]
	}
	// The rules can include further files, which the agent may be unable to read.
	if !strings.Contains(output, "could not load ") || strings.Contains(output, "Permission denied") {
		return ""
	}
	return f.rules + ": " + DescribeHBAErrors(output, strings.Split(string(rules), "\n"))
}

// onlyServerMayLoad reports whether s names a file that is hidden or needs a passphrase.
func onlyServerMayLoad(s conf.Setting) bool {
	if !strings.HasSuffix(s.Name, "_file") || s.Value == "" {
		return false
	}
	text, err := os.ReadFile(s.Value)
	return err != nil && mayBeHidden(s.Value) || bytes.Contains(text, []byte("ENCRYPTED"))
}

// mayBeHidden reports whether the server might read a file that the agent cannot: its unit has
// other groups and another view of the file system.
func mayBeHidden(path string) bool {
	file, err := os.Stat(path)
	if err != nil {
		return !os.IsNotExist(err) || fsutil.IsLink(path) || len(fsutil.Entries(filepath.Dir(path))) == 0
	}
	owner, ok := file.Sys().(*syscall.Stat_t)
	return !ok || int(owner.Uid) != os.Geteuid() && file.Mode().Perm()&0o040 != 0
}

var (
	hbaError    = regexp.MustCompile(`LOG:  (.*)\n(?:.*HINT:  .*\n)?.*CONTEXT:  line (\d+) of configuration file`)
	sslDisabled = "because SSL is disabled" // only a warning; the trial runs without SSL
)

// DescribeHBAErrors extracts the errors about lines of pg_hba.conf from a server's output.
func DescribeHBAErrors(output string, lines []string) string {
	var all []string
	for _, m := range hbaError.FindAllStringSubmatch(output, -1) {
		var n int
		fmt.Sscan(m[2], &n)
		if n < 1 || n > len(lines) || strings.Contains(m[1], sslDisabled) {
			continue
		}
		all = append(all, fmt.Sprintf("%q: %s", lines[n-1], m[1]))
	}
	if len(all) == 0 {
		return ConfigErrors(output)
	}
	return strings.Join(all, "; ")
}
