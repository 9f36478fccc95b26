package postgres

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// autoName is the file that ALTER SYSTEM writes. It overrides all other configuration files, and
// base backups and pg_rewind copy it from their source.
const autoName = "postgresql.auto.conf"

// managed returns the names of the settings that the cluster controls, regardless of ALTER SYSTEM.
func (e *Engine) managed(st state, parameters map[string]string) []string {
	names := slices.Collect(maps.Keys(parameters))
	for _, s := range e.ours(st) {
		names = append(names, s.name)
	}
	return names
}

// without returns the configuration text without the lines that set any of names.
func without(text []byte, names []string) (rest []byte) {
	for line := range strings.Lines(string(text)) {
		words := strings.FieldsFunc(line, func(r rune) bool { return strings.ContainsRune(" \t='", r) })
		if len(words) == 0 || !slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(name, words[0]) }) {
			rest = append(rest, line...)
		}
	}
	return rest
}

// resetOnDisk is ALTER SYSTEM RESET for a server that is down. It leaves a running one alone.
func resetOnDisk(data string, names []string) error {
	if p, err := server(data); err != nil || p != nil {
		return err
	}
	return editAuto(data, names)
}

// editAuto removes settings from postgresql.auto.conf and appends others. It writes only if that
// changes the file, because it cannot lock out a concurrent ALTER SYSTEM.
func editAuto(data string, remove []string, add ...setting) error {
	path := filepath.Join(data, autoName)
	text, err := os.ReadFile(path)
	if err = ignore(err, fs.ErrNotExist); err != nil {
		return err
	}
	next := without(text, remove)
	for _, s := range add {
		if len(next) > 0 && next[len(next)-1] != '\n' {
			next = append(next, '\n')
		}
		next = fmt.Appendln(next, s)
	}
	if bytes.Equal(next, text) {
		return nil
	}
	return replaceConfig(path, next)
}

// signalReload makes p apply the replication settings, without a session and without waiting. An
// adopted server does not read the generated configuration, and gets them as by ALTER SYSTEM.
func (e *Engine) signalReload(st state, p *process) error {
	var add []setting
	if !e.readsGenerated(p) {
		add = slices.DeleteFunc(e.ours(st), func(s setting) bool {
			return slices.Contains(recoveryTargets, s.name) // these need a restart
		})
	}
	if err := editAuto(p.data, e.managed(st, nil), add...); err != nil {
		return err
	}
	return p.Signal(syscall.SIGHUP)
}

// readsGenerated reports whether p was started with the generated configuration.
func (e *Engine) readsGenerated(p *process) bool {
	return slices.Contains(commandLine(p.Pid), "config_file="+filepath.Join(e.cfg.Dir, configName))
}

// reset runs ALTER SYSTEM RESET for those of the named settings that are in postgresql.auto.conf.
func (c *client) reset(ctx context.Context, names []string) error {
	var said []string
	err := c.ask(ctx, `select coalesce(json_agg(distinct name), '[]') from pg_file_settings
		where sourcefile like '%/`+autoName+`' and lower(name) in (`+literals(names)+`)`, &said)
	for _, name := range said {
		if err == nil {
			err = c.ask(ctx, "alter system reset "+identifier(name), nil)
		}
	}
	return err
}

// alter applies settings with ALTER SYSTEM. It is for a server that was adopted while running,
// which does not read the generated configuration until it restarts.
func (c *client) alter(ctx context.Context, settings []setting) error {
	for _, s := range settings {
		var differs bool
		err := c.ask(ctx, "select to_json(context <> 'postmaster' and setting <> "+quote(s.value)+
			") from pg_settings where name = "+quote(s.name), &differs)
		if err == nil && differs {
			err = c.ask(ctx, "alter system set "+identifier(s.name)+" = "+quote(s.value), nil)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// alteredStandbyNames returns the value that an operator has given to synchronous_standby_names
// with ALTER SYSTEM, if it is not the one that the cluster has set.
func (e *Engine) alteredStandbyNames() (value string, altered bool) {
	for line := range strings.Lines(e.dataFile(autoName)) {
		if s := parseSetting(line); s.name == standbyNames {
			value, altered = s.value, true
		}
	}
	if !altered {
		return "", false
	}
	st, err := e.load()
	return value, err == nil && (!st.Sync.By || value != st.Sync.Names)
}

// noteRevert adds a note if the running operation has reverted an ALTER SYSTEM to that value.
func (e *Engine) noteRevert(ctx context.Context, value string) {
	st, err := e.load()
	if _, altered := e.alteredStandbyNames(); altered || err != nil || !st.Sync.By || st.Sync.Names == value {
		return
	}
	note(ctx, "reverted ALTER SYSTEM SET %s, because Ferryman manages that setting; change "+
		"database.durability or database.syncReplicas instead", setting{standbyNames, value})
}

// disableInvalidSettings comments out the lines of a new copy's postgresql.auto.conf that would
// keep it from starting. The source can be running with such a file, which it has never loaded.
func (e *Engine) disableInvalidSettings(ctx context.Context, data string) error {
	path := filepath.Join(data, autoName)
	text, err := os.ReadFile(path)
	if err != nil {
		return ignore(err, fs.ErrNotExist)
	}
	t, err := e.newTrial(ctx, "", nil)
	if t == nil {
		return err
	}
	defer t.close()
	rejects := func(config string) bool {
		if errors.Join(t.write(configName, nil), t.write(autoName, []byte(config))) != nil {
			return false
		}
		_, err := t.show(ctx, "max_connections")
		return err != nil && strings.Contains(err.Error(), "contains errors")
	}
	if !rejects(string(text)) {
		return nil
	}
	var fixed []byte
	var numbers []string
	for i, line := range strings.SplitAfter(string(text), "\n") {
		if rejects(line) {
			line, numbers = "# Invalid, disabled by Ferryman: "+line, append(numbers, strconv.Itoa(i+1))
		}
		fixed = append(fixed, line...)
	}
	if len(numbers) == 0 {
		return nil
	}
	note(ctx, "disabled invalid lines (%s) in this node's copy of %s; also correct the "+
		"file on the source node, or that node's next start will fail", strings.Join(numbers, ", "), autoName)
	return replaceConfig(path, fixed)
}
