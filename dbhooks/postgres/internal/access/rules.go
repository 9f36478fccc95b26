package access

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/internal/host/atomicfile"
	"ferryman/model"
)

const rulesMark = "# From database.access"

// ManagedQuery returns whether a server's pg_hba.conf has the rules of the desired state.
const ManagedQuery = `select to_json(position('` + rulesMark + `'::bytea in
	pg_read_binary_file(current_setting('hba_file'), 0, 100)) = 1)`

const rulesHead = rulesMark + ` of the desired state: changes here are lost. What was here before is in
# the file beside this with ` + datadir.OwnerSuffix + ` in its name.
`

// WithoutNotice returns pg_hba.conf without the comment that says that Ferryman manages it.
func WithoutNotice(rules []byte) []byte { return bytes.TrimPrefix(rules, []byte(rulesHead)) }

// render returns pg_hba.conf with the lines of the desired state. The members come first, so that
// no line can lock them out.
func (m *Manager) render(lines string) []byte {
	return []byte(rulesHead + memberRulesHead + m.memberRules() + "\n" + m.admitPoolers(lines+"\n"))
}

// SplitRules returns the rules of a pg_hba.conf, each on one line.
func SplitRules(text string) (rules []string) {
	for line := range strings.Lines(strings.NewReplacer("\\\r\n", "", "\\\n", "").Replace(text)) {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		if !strings.Contains(line, `"`) { // otherwise the spaces may matter
			line = strings.Join(strings.Fields(line), " ")
		}
		rules = append(rules, line)
	}
	return rules
}

// findEdit returns a warning if the file at path has other rules than those of the desired state.
func (m *Manager) findEdit(path string) []string {
	text, err := os.ReadFile(path)
	if lines := m.data.AccessLines(); err != nil || lines == "" || slices.Equal(SplitRules(string(text)), SplitRules(string(m.render(lines)))) {
		return nil // Tend reports a file that it cannot read
	}
	return []string{"the rules of database.access have been edited by hand in " + path + "; undo the edit and reload, or make it in the desired state"}
}

// writeRules writes the pg_hba.conf rules of the desired state to path, or restores the host's own
// rules if the desired state has none. It returns the previous content.
func (m *Manager) writeRules(path string, parameters map[string]string) (before []byte, changed bool, err error) {
	before, err = os.ReadFile(path)
	if err = fsutil.Ignore(err, fs.ErrNotExist); err != nil {
		return nil, false, err
	}
	ours, link := bytes.HasPrefix(before, []byte(rulesHead)), filepath.Join(m.cfg.Dir, rulesName)
	lines, managed := parameters[model.ParameterAccess]
	if to, _ := os.Readlink(link); managed && to != path {
		err = errors.Join(atomicfile.Remove(link), atomicfile.Symlink(path, link))
	} else if !managed {
		err = atomicfile.Remove(link)
	}
	if err != nil {
		return nil, false, err
	}
	switch next := m.render(lines); {
	case managed && bytes.Equal(before, next), !managed && !ours:
		return before, false, nil
	case managed:
		if !ours && before != nil {
			if err := fsutil.ReplaceConfig(path+datadir.OwnerSuffix, before); err != nil {
				return nil, false, err
			}
		}
		return before, true, fsutil.ReplaceConfig(path, next)
	}
	own, err := os.ReadFile(path + datadir.OwnerSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		return before, false, nil
	}
	if err == nil {
		err = fsutil.ReplaceConfig(path, own)
	}
	return before, true, err
}

// rulesName is a symbolic link to the pg_hba.conf that contains the rules of the desired state.
const rulesName = "ferryman-pg_hba.conf"

// PrepareStart writes pg_hba.conf for the next start. A full disk must not prevent that start.
func (m *Manager) PrepareStart(ctx context.Context, data string) error {
	parameters, err := m.data.Parameters()
	if err != nil {
		return err
	}
	_, managed := parameters[model.ParameterAccess]
	if _, err := os.Readlink(filepath.Join(m.cfg.Dir, rulesName)); err != nil && !managed {
		return nil
	}
	path, err := m.rulesPath(ctx, parameters, data)
	if err != nil {
		return err
	}
	m.rulesMu.Lock()
	defer m.rulesMu.Unlock()
	if managed && len(m.loadAdmission().Resolved) == 0 {
		_, _ = m.updateAdmission(ctx, nil, session.Info{}) // Tend retries, and reports a failure
	}
	if _, _, err = m.writeRules(path, parameters); errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return nil
	}
	return err
}

// rulesPath returns the pg_hba.conf of a server that starts with these parameters. The link dangles
// once the configuration has been moved, as by `ferryman relocate`.
func (m *Manager) rulesPath(ctx context.Context, parameters map[string]string, data string) (string, error) {
	if path, err := os.Readlink(filepath.Join(m.cfg.Dir, rulesName)); err == nil && fsutil.Exists(path) {
		return path, nil
	}
	path, err := m.settings.EffectiveValue(ctx, "", parameters, "hba_file")
	// By default, pg_hba.conf is in the data directory.
	if strings.HasPrefix(filepath.Base(filepath.Dir(path)), serverconf.TrialPrefix) {
		path = filepath.Join(data, "pg_hba.conf")
	}
	return path, err
}

// Apply loads the rules into a running server, and rolls them back if they lock the agent out.
func (m *Manager) Apply(ctx context.Context, st datadir.State, c *session.Client, parameters map[string]string) error {
	m.rulesMu.Lock()
	defer m.rulesMu.Unlock()
	if _, managed := parameters[model.ParameterAccess]; managed {
		in, err := c.QueryInfo(ctx)
		if err == nil {
			_, err = m.updateAdmission(ctx, c, in)
		}
		if err != nil {
			return err
		}
	}
	var path string
	if err := c.Query(ctx, "select to_json(current_setting('hba_file'))", &path); err != nil {
		return err
	}
	before, changed, err := m.writeRules(path, parameters)
	if err != nil || !changed {
		return err
	}
	var wrong string
	err = c.Query(ctx, "select to_json(coalesce(string_agg(format('line %s: %s', line_number, error), '; '), '')) "+
		"from pg_hba_file_rules where error is not null and type is null", &wrong)
	if err == nil && wrong != "" {
		err = fmt.Errorf("%w: database.access: %s", model.ErrInvalid, wrong)
	}
	if err == nil {
		err = m.settings.Reload(ctx, st, c, nil)
	}
	if err == nil {
		err = m.checkLogin(ctx)
	}
	if err != nil {
		err = errors.Join(err, fsutil.ReplaceConfig(path, before), m.settings.Reload(ctx, st, c, nil))
	}
	return err
}

// checkLogin fails if the agent or the standbys can no longer log in.
func (m *Manager) checkLogin(ctx context.Context) error {
	for _, addr := range []string{m.cfg.Address, m.cfg.Extra[conf.OptionConnect]} {
		if addr == "" {
			continue
		}
		c, err := m.dialer.Dial(ctx, addr)
		if err != nil && !session.IsNotListening(err) && !session.IsOutOfConnections(err) {
			return fmt.Errorf("%w: database.access would lock the agent out of the server at %s: %w",
				model.ErrInvalid, addr, err)
		}
		if err == nil {
			c.Close()
		}
	}
	return nil
}

// CheckRules returns why the rules of the desired state cannot be applied, or "". It changes
// nothing.
func (m *Manager) CheckRules(ctx context.Context, parameters map[string]string) string {
	if why := m.tryRules(ctx, parameters[model.ParameterAccess]); why != "" {
		return why
	}
	if err := m.checkPoolers(ctx, parameters[model.ParameterAccess]); err != nil {
		return err.Error()
	}
	data, err := m.data.Path()
	if err != nil {
		return ""
	}
	path, err := m.rulesPath(ctx, parameters, data)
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
func (m *Manager) tryRules(ctx context.Context, lines string) (wrong string) {
	t, _ := m.settings.NewTrial("", nil)
	if t == nil {
		return "" // the rules could not be tested, so assume they are valid
	}
	defer t.Close()
	text := m.render(lines)
	output := t.Start(ctx, text)
	if !strings.Contains(output, "could not load ") {
		return ""
	}
	return serverconf.DescribeHBAErrors(output, strings.Split(string(text), "\n"))
}
