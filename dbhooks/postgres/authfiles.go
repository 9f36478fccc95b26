package postgres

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

	"ferryman"
)

// authFiles are pg_hba.conf and the TLS files. A running server keeps their old contents if a
// reload finds them invalid, but it cannot start with them.
type authFiles struct {
	rules string    // empty if Ferryman writes the file at each start
	tls   []setting // the ssl settings, with absolute paths
	paths []string
}

func (e *Engine) findAuthFiles(data string) (f authFiles) {
	parameters, err := e.parameters()
	host, unread := e.hostSettings(data)
	if err != nil || unread != nil {
		return f
	}
	all := map[string]string{
		"hba_file": "pg_hba.conf", "ssl_cert_file": "server.crt", "ssl_key_file": "server.key",
	}
	maps.Copy(all, host)
	for name, value := range parameters {
		all[strings.ToLower(name)] = value
	}
	absolute := func(path string) string {
		if filepath.IsAbs(path) {
			return path
		}
		return filepath.Join(data, path)
	}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		s := setting{name, all[name]}
		if all["ssl"] == "" || name != "ssl" && !strings.HasPrefix(name, "ssl_") {
			continue
		}
		if strings.HasSuffix(name, "_file") && s.value != "" {
			s.value = absolute(s.value)
			f.paths = append(f.paths, s.value)
		}
		f.tls = append(f.tls, s)
	}
	if _, managed := parameters[ferryman.ParameterAccess]; !managed {
		f.rules = absolute(all["hba_file"])
		f.paths = appendConfigFiles(f.paths, f.rules, 0)
	}
	return f
}

// startProblem returns why the server would not start again, or "". Unlike configProblem, such a
// problem need not keep a reload from taking effect.
func (e *Engine) startProblem(ctx context.Context, data string) string {
	if problem := e.configProblem(ctx, data); problem != "" {
		return problem
	}
	check := &e.configCheck
	check.mu.Lock()
	f, last := check.last.auth, check.lastAuth
	check.mu.Unlock()
	next := configVerdict{stamp: fmt.Sprint(f.tls, stampFiles(f.paths)), at: time.Now()}
	expired := last.problem != "" && time.Since(last.at) > overridesEvery
	if len(f.paths) == 0 {
		return ""
	} else if next.stamp == last.stamp && !expired {
		return last.problem
	}
	cause := e.tryAuthFiles(ctx, f)
	if ctx.Err() != nil {
		return last.problem
	}
	if cause != "" {
		next.problem = describeInvalidConfig(cause)
	}
	check.mu.Lock()
	defer check.mu.Unlock()
	check.lastAuth = next
	return next.problem
}

var tlsFailure = regexp.MustCompile(`FATAL:  (.*(certificate|private key|cipher|SSL|DH).*)`)

// tryAuthFiles returns PostgreSQL's error for the files, or "". It leaves out those that only the
// server's unit may be able to read.
func (e *Engine) tryAuthFiles(ctx context.Context, f authFiles) string {
	t, _ := e.newTrial(ctx, "", nil)
	if t == nil {
		return ""
	}
	defer t.close()
	options := f.tls
	if slices.ContainsFunc(f.tls, onlyServerMayLoad) {
		options = nil
	}
	rules, err := os.ReadFile(f.rules)
	if err == nil || f.rules != "" && !mayBeHidden(f.rules) {
		options = append(slices.Clone(options), setting{"hba_file", f.rules})
	}
	output := t.start(ctx, []byte("local all all reject\n"), options...)
	if m := tlsFailure.FindStringSubmatch(output); m != nil {
		return m[1]
	}
	// The rules can include further files, which the agent may be unable to read.
	if !strings.Contains(output, "could not load ") || strings.Contains(output, "Permission denied") {
		return ""
	}
	return f.rules + ": " + refusals(output, strings.Split(string(rules), "\n"))
}

// onlyServerMayLoad reports whether s names a file that is hidden or needs a passphrase.
func onlyServerMayLoad(s setting) bool {
	if !strings.HasSuffix(s.name, "_file") || s.value == "" {
		return false
	}
	text, err := os.ReadFile(s.value)
	return err != nil && mayBeHidden(s.value) || bytes.Contains(text, []byte("ENCRYPTED"))
}

// mayBeHidden reports whether the server might read a file that the agent cannot: its unit has
// other groups and another view of the file system.
func mayBeHidden(path string) bool {
	file, err := os.Stat(path)
	if err != nil {
		return !os.IsNotExist(err) || isLink(path) || len(entries(filepath.Dir(path))) == 0
	}
	owner, ok := file.Sys().(*syscall.Stat_t)
	return !ok || int(owner.Uid) != os.Geteuid() && file.Mode().Perm()&0o040 != 0
}
