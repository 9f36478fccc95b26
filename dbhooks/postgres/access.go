package postgres

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"

	"ferryman"
	"ferryman/internal/atomicfile"
)

// ownerSuffix is appended to the name of the host's own pg_hba.conf while database.access replaces
// it.
const ownerSuffix = ".before-ferryman"

const rulesHead = `# From database.access of the desired state: changes here are lost. What was here before is in
# the file beside this with ` + ownerSuffix + ` in its name.
`

// quoted returns name in the quoted form of pg_hba.conf, in which it is never a keyword.
func quoted(name string) string { return `"` + strings.ReplaceAll(name, `"`, `""`) + `"` }

// rules returns pg_hba.conf with the lines of the desired state. The members come first, so that
// no line can lock them out.
func (e *Engine) rules(lines string) []byte {
	return []byte(rulesHead + memberRulesHead + e.memberRules() + "\n" + lines + "\n")
}

// admit writes the pg_hba.conf rules of the desired state to path, or restores the host's own rules
// if the desired state has none. It returns the previous content.
func (e *Engine) admit(path string, parameters map[string]string) (before []byte, changed bool, err error) {
	before, err = os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, false, err
	}
	ours, link := bytes.HasPrefix(before, []byte(rulesHead)), filepath.Join(e.cfg.Dir, rulesName)
	lines, said := parameters[ferryman.ParameterAccess]
	if to, _ := os.Readlink(link); said && to != path {
		err = errors.Join(ignore(os.Remove(link), fs.ErrNotExist), os.Symlink(path, link))
	} else if !said {
		err = ignore(os.Remove(link), fs.ErrNotExist)
	}
	if err != nil {
		return nil, false, err
	}
	switch next := e.rules(lines); {
	case said && bytes.Equal(before, next), !said && !ours:
		return before, false, nil
	case said:
		if !ours && before != nil {
			if err := replaceConfig(path+ownerSuffix, before); err != nil {
				return nil, false, err
			}
		}
		return before, true, replaceConfig(path, next)
	}
	own, err := os.ReadFile(path + ownerSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		return before, false, nil
	}
	if err == nil {
		err = replaceConfig(path, own)
	}
	return before, true, err
}

// replaceConfig replaces a file that the server may read at any moment.
func replaceConfig(path string, text []byte) error {
	mode := fs.FileMode(0o640)
	if info, err := os.Stat(path); err == nil {
		mode = info.Mode().Perm()
	}
	if real, err := filepath.EvalSymlinks(path); err == nil {
		path = real
	}
	return atomicfile.Write(path, text, mode)
}

// rulesName is a symbolic link to the pg_hba.conf that contains the rules of the desired state.
const rulesName = "ferryman-pg_hba.conf"

// admitNext writes pg_hba.conf for the next start. A full disk must not prevent that start.
func (e *Engine) admitNext(ctx context.Context, data string) error {
	parameters, err := e.parameters()
	if err != nil {
		return err
	}
	_, said := parameters[ferryman.ParameterAccess]
	if _, err := os.Readlink(filepath.Join(e.cfg.Dir, rulesName)); err != nil && !said {
		return nil
	}
	path, err := e.rulesPath(ctx, parameters, data)
	if err != nil {
		return err
	}
	e.rulesMu.Lock()
	defer e.rulesMu.Unlock()
	if said && len(e.loadAdmission().Resolved) == 0 {
		_, _ = e.updateAdmission(ctx, nil, info{}) // Tend retries, and reports a failure
	}
	if _, _, err = e.admit(path, parameters); errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return nil
	}
	return err
}

// rulesPath returns the pg_hba.conf of a server that starts with these parameters.
func (e *Engine) rulesPath(ctx context.Context, parameters map[string]string, data string) (string, error) {
	if path, err := os.Readlink(filepath.Join(e.cfg.Dir, rulesName)); err == nil {
		return path, nil
	}
	path, err := e.effective(ctx, "", parameters, "hba_file")
	// By default, pg_hba.conf is in the data directory.
	if strings.HasPrefix(filepath.Base(filepath.Dir(path)), trialPrefix) {
		path = filepath.Join(data, "pg_hba.conf")
	}
	return path, err
}

// admitNow loads the rules into a running server, and rolls them back if they lock the agent out.
func (e *Engine) admitNow(ctx context.Context, st state, c *client, parameters map[string]string) error {
	e.rulesMu.Lock()
	defer e.rulesMu.Unlock()
	if _, managed := parameters[ferryman.ParameterAccess]; managed {
		in, err := c.look(ctx)
		if err == nil {
			_, err = e.updateAdmission(ctx, c, in)
		}
		if err != nil {
			return err
		}
	}
	var path string
	if err := c.ask(ctx, "select to_json(current_setting('hba_file'))", &path); err != nil {
		return err
	}
	before, changed, err := e.admit(path, parameters)
	if err != nil || !changed {
		return err
	}
	var wrong string
	err = c.ask(ctx, "select to_json(coalesce(string_agg(format('line %s: %s', line_number, error), '; '), '')) "+
		"from pg_hba_file_rules where error is not null and type is null", &wrong)
	if err == nil && wrong != "" {
		err = fmt.Errorf("%w: database.access: %s", ferryman.ErrInvalid, wrong)
	}
	if err == nil {
		err = e.reload(ctx, st, c, nil)
	}
	if err == nil {
		err = e.checkLogin(ctx)
	}
	if err != nil {
		err = errors.Join(err, replaceConfig(path, before), e.reload(ctx, st, c, nil))
	}
	return err
}

// checkLogin fails if the agent or the standbys can no longer log in.
func (e *Engine) checkLogin(ctx context.Context) error {
	for _, addr := range []string{e.cfg.Address, e.cfg.Extra[Connect]} {
		if addr == "" {
			continue
		}
		c, err := e.reach(ctx, addr)
		if err != nil && !isNotListening(err) && !full(err) {
			return fmt.Errorf("%w: database.access would lock the agent out of the server at %s: %w",
				ferryman.ErrInvalid, addr, err)
		}
		if err == nil {
			c.Close()
		}
	}
	return nil
}

// checkRules returns why the rules of the desired state cannot be applied, or "". It changes
// nothing.
func (e *Engine) checkRules(ctx context.Context, parameters map[string]string) string {
	if why := e.tryRules(ctx, parameters[ferryman.ParameterAccess]); why != "" {
		return why
	}
	data, err := e.data(ctx)
	if err != nil {
		return ""
	}
	path, err := e.rulesPath(ctx, parameters, data)
	if err != nil || path == "" {
		return ""
	}
	trial, err := os.CreateTemp(filepath.Dir(path), ".ferryman-trial-*")
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS) {
		return fmt.Sprintf("the agent has no permission to write %s; run `sudo ferryman "+
			"setup` on this host, then restart the agent", path)
	} else if err != nil { // the directory may not exist yet, or the disk is full
		return ""
	}
	_, _ = trial.Close(), os.Remove(trial.Name())
	return ""
}

// tryRules returns PostgreSQL's errors for the rules.
func (e *Engine) tryRules(ctx context.Context, lines string) (wrong string) {
	t, _ := e.newTrial(ctx, "", nil)
	if t == nil {
		return "" // the rules could not be tested, so assume they are valid
	}
	defer t.close()
	text := e.rules(lines)
	output := t.start(ctx, text)
	if !strings.Contains(output, "could not load ") {
		return ""
	}
	return refusals(output, strings.Split(string(text), "\n"))
}

var (
	refusal = regexp.MustCompile(`LOG:  (.*)\n(?:.*HINT:  .*\n)?.*CONTEXT:  line (\d+) of configuration file`)
	off     = "because SSL is disabled" // only a warning; the trial runs without SSL
)

// refusals extracts the errors about lines of pg_hba.conf from a server's output.
func refusals(said string, lines []string) string {
	var all []string
	for _, m := range refusal.FindAllStringSubmatch(said, -1) {
		var n int
		fmt.Sscan(m[2], &n)
		if n < 1 || n > len(lines) || strings.Contains(m[1], off) {
			continue
		}
		all = append(all, fmt.Sprintf("%q: %s", lines[n-1], m[1]))
	}
	if len(all) == 0 {
		return serverComplaint(said)
	}
	return strings.Join(all, "; ")
}
