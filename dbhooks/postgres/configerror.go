package postgres

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// configCheck caches whether the server could start with the host's configuration.
type configCheck struct {
	mu       sync.Mutex
	last     configVerdict
	lastAuth configVerdict // about last.auth
}

type configVerdict struct {
	files   []string
	stamp   string
	at      time.Time
	problem string
	auth    authFiles
}

// configProblem returns why the server would refuse its configuration at the next start, or "".
// It looks for changed files at each call, because a restart often directly follows an edit.
func (e *Engine) configProblem(ctx context.Context, data string) string {
	e.configCheck.mu.Lock()
	last := e.configCheck.last
	e.configCheck.mu.Unlock()
	expired := last.files == nil || last.problem != "" && time.Since(last.at) > overridesEvery
	if !expired && stampFiles(last.files) == last.stamp {
		return last.problem
	}
	files := appendConfigFiles(
		[]string{filepath.Join(data, autoName), filepath.Join(e.cfg.Dir, parametersName)},
		e.hostConfig(data), 0)
	next := configVerdict{files: files, stamp: stampFiles(files), at: time.Now()}
	next.auth = e.findAuthFiles(data)
	err := e.tryConfig(ctx)
	if ctx.Err() != nil {
		return last.problem
	}
	if err != nil {
		next.problem = describeConfigError(err.Error())
	}
	e.configCheck.mu.Lock()
	defer e.configCheck.mu.Unlock()
	e.configCheck.last = next
	return next.problem
}

// tryConfig makes PostgreSQL read the configuration of the next start. To compute
// shared_memory_size, PostgreSQL 15 and later also check settings against each other and load the
// libraries.
func (e *Engine) tryConfig(ctx context.Context) error {
	parameters, err := e.parameters()
	if err != nil {
		return err
	}
	t, err := e.newTrial(ctx, "", parameters)
	if t == nil {
		return err
	}
	defer t.close()
	if err := t.addRequiredFiles(); err != nil {
		return err
	}
	_, err = t.show(ctx, "shared_memory_size", setting{"ssl", "off"})
	return err
}

// configFailure matches the failures of a trial that a real start would share.
var configFailure = regexp.MustCompile(`contains errors|FATAL:  (\w{5}: )?could not access file|` +
	`must be less than "?max_connections|(requires|cannot be enabled when) "?wal_level`)

// describeConfigError returns "" unless the output of a trial blames the configuration. The
// server's unit may be able to read files that the agent cannot.
func describeConfigError(output string) string {
	if !configFailure.MatchString(output) || strings.Contains(output, "Permission denied") {
		return ""
	}
	cause := serverComplaint(output)
	for line := range strings.Lines(output) {
		if _, text, ok := strings.Cut(line, "LOG:  "); ok && strings.Contains(text, ` in file "`) &&
			!strings.Contains(text, trialPrefix) {
			cause = strings.TrimSpace(text)
			break
		}
	}
	return describeInvalidConfig(cause)
}

func describeInvalidConfig(cause string) string {
	return "the configuration is invalid: " + cause + "; correct it, or the next start will fail"
}

// appendConfigFiles appends path and the files and directories that it includes. It skips the
// interlock, which changes with the role.
func appendConfigFiles(files []string, path string, depth int) []string {
	const maxDepth = 10 // as in PostgreSQL
	if depth > maxDepth || slices.Contains(files, path) || strings.HasSuffix(path, interlockName) {
		return files
	}
	files = append(files, path)
	text, _ := os.ReadFile(path) // the trial reports an unreadable file
	for line := range strings.Lines(string(text)) {
		s := parseSetting(line)
		if !strings.HasPrefix(s.name, "include") {
			continue
		}
		if !filepath.IsAbs(s.value) {
			s.value = filepath.Join(filepath.Dir(path), s.value)
		}
		files = appendConfigFiles(files, s.value, depth+1)
		entries, _ := os.ReadDir(s.value) // none unless it is include_dir
		for _, entry := range entries {
			if strings.HasSuffix(entry.Name(), ".conf") {
				files = appendConfigFiles(files, filepath.Join(s.value, entry.Name()), depth+1)
			}
		}
	}
	return files
}

// stampFiles returns a value that changes when one of the files does.
func stampFiles(files []string) string {
	var stamp []byte
	for _, path := range files {
		if file, err := os.Stat(path); err == nil {
			stamp = fmt.Appendln(stamp, path, file.Size(), file.ModTime().UnixNano(), file.Mode())
			if owner, ok := file.Sys().(*syscall.Stat_t); ok {
				stamp = fmt.Appendln(stamp, owner.Uid, owner.Gid)
			}
		}
	}
	return string(stamp)
}

// repeatRejectedReload reloads a corrected configuration if the server has missed our changes.
func (e *Engine) repeatRejectedReload(ctx context.Context, in info, p *process) error {
	wasBroken := e.upkeep.brokenConfig
	e.upkeep.brokenConfig = e.configProblem(ctx, p.data) != ""
	if !wasBroken || e.upkeep.brokenConfig {
		return nil
	}
	file, err := os.Stat(filepath.Join(e.cfg.Dir, configName))
	if err != nil || file.ModTime().Before(in.Loaded.Time) {
		return ignore(err, os.ErrNotExist)
	}
	return p.Signal(syscall.SIGHUP)
}

var errReloadRejected = errors.New("the standby has not loaded its new primary_conninfo")

// ensureSourceLoaded repeats the reload of a standby that still has its previous source, or returns
// errReloadRejected with the cause. After a syntax error PostgreSQL applies nothing.
func (e *Engine) ensureSourceLoaded(ctx context.Context, p *process, c *client, from string) error {
	if c == nil {
		return nil // explainNoStream names the cause
	}
	var loaded bool
	err := c.ask(ctx, "select to_json(current_setting('primary_conninfo') = "+
		quote(e.conninfo(from))+")", &loaded)
	if err != nil || loaded {
		return err
	}
	if problem := e.configProblem(ctx, p.data); problem != "" {
		return fmt.Errorf("%w: %s", errReloadRejected, problem)
	}
	return p.Signal(syscall.SIGHUP)
}
