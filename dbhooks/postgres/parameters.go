package postgres

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"ferryman"
	"ferryman/dbhooks"
)

const parametersName = "ferryman-parameters.json"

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
		return nil, fmt.Errorf("cannot read the parameters in %s: %w", path, err)
	}
	return p, nil
}

func (e *Engine) saveParameters(parameters map[string]string) error {
	raw, err := json.Marshal(parameters)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(e.cfg.Dir, 0o700); err != nil {
		return err
	}
	return keepFile(filepath.Join(e.cfg.Dir, parametersName), raw)
}

// configure stores the parameters and applies those that a running server can reload. The others
// take effect at its next start.
func (e *Engine) configure(ctx context.Context, args ferryman.Args) (ferryman.Result, error) {
	var result ferryman.Result
	old, err := e.parameters()
	if err != nil {
		return result, err
	}
	// Unchanged parameters were already checked, and checking them again would delay a start.
	if !maps.Equal(old, args.Parameters) {
		wrong, err := e.check(ctx, args)
		if err == nil && len(wrong) == 0 { // a slot may have been created since the preflight
			if c, down := e.dial(ctx); down == nil {
				wrong, err = e.checkAgainstData(ctx, c, args)
				c.Close()
			}
		}
		if err != nil {
			return result, err
		}
		if len(wrong) > 0 {
			return result, fmt.Errorf("%w: %s", ferryman.ErrInvalid, strings.Join(wrong, "; "))
		}
	}
	if err := e.saveParameters(args.Parameters); err != nil {
		return result, err
	}
	st, err := e.load()
	if err != nil {
		return result, err
	}
	next, err := st.tell(args.Sync)
	if err == nil {
		err = e.replace(&st, next)
	}
	if err != nil {
		return result, err
	}
	c, err := e.dial(ctx)
	// The next start writes the configuration.
	if isNotListening(err) || isStartingOrStopping(err) {
		_, err = e.fixed(ctx) // fill the cache for the upcoming promotion
		return result, err
	}
	if err != nil {
		return result, err
	}
	defer c.Close()
	data, err := e.data(ctx)
	if err != nil {
		return result, err
	}
	if err := e.writeConfig(ctx, st, data); err != nil {
		return result, err
	}
	if err := e.admitNow(ctx, st, c, args.Parameters); err != nil {
		return result, errors.Join(err, e.saveParameters(old), e.writeConfig(ctx, st, data))
	}
	if err := e.reload(ctx, st, c, args.Parameters); err != nil {
		return result, err
	}
	// pg_file_settings shows an error for each setting that needs a restart. A server started
	// outside Ferryman reads another file, so compare the running values too.
	err = c.ask(ctx, "select to_json(exists(select from pg_file_settings where error is not null"+
		" and setting is distinct from "+quote(interlockValue)+"))", &result.RestartNeeded)
	result.RestartNeeded = result.RestartNeeded || e.runsWith(ctx, c, args.Parameters) != nil
	return result, err
}

// reload reloads the configuration and waits for it. It first resets the managed settings in
// postgresql.auto.conf, which would take precedence.
func (e *Engine) reload(ctx context.Context, st state, c *client, parameters map[string]string) error {
	reads, err := c.settings(ctx, []string{"config_file"})
	switch {
	case err != nil:
	case e.generated(reads["config_file"]):
		err = c.reset(ctx, e.managed(st, parameters))
	case st.Primary || st.From != "": // leave the server alone until it has a role
		err = c.alter(ctx, e.ours(st))
	}
	var before, now string
	if err == nil {
		err = c.ask(ctx, "select to_json(pg_conf_load_time()::text), pg_reload_conf()", &before)
	}
	if err != nil {
		return err
	}
	return dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		err := c.ask(ctx, "select to_json(pg_conf_load_time()::text)", &now)
		return now != before, "the server has not reloaded its configuration yet", err
	})
}

// generated reports whether path is the generated configuration. A server that reads another file
// was started outside Ferryman.
func (e *Engine) generated(path string) bool { return path == filepath.Join(e.cfg.Dir, configName) }

func identifier(name string) string {
	var words []string
	for word := range strings.SplitSeq(name, ".") {
		words = append(words, `"`+strings.ReplaceAll(word, `"`, `""`)+`"`)
	}
	return strings.Join(words, ".")
}

func literals(all []string) string {
	var quoted []string
	for _, s := range all {
		quoted = append(quoted, "'"+strings.ReplaceAll(strings.ToLower(s), "'", "''")+"'")
	}
	return strings.Join(quoted, ", ")
}

// runsWith returns an error if the server's current settings differ from parameters.
func (e *Engine) runsWith(ctx context.Context, c *client, parameters map[string]string) error {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(parameters)), isPseudoParameter)
	if len(names) == 0 {
		return nil
	}
	var now map[string]value
	// reset_val is the configured value, whereas setting may be "(disabled)" or read from the
	// socket.
	err := c.ask(ctx, `select json_object_agg(n, json_build_object('setting', coalesce(s.reset_val, current_setting(n, true)), `+
		`'unit', s.unit, 'kind', s.vartype,
			'applied', case when s.source is distinct from 'command line' then f.setting end))
		from unnest(array[`+literals(names)+`]) n left join pg_settings s on lower(s.name) = n
			left join pg_file_settings f on lower(f.name) = n and f.applied`, &now)
	if err != nil {
		return err
	}
	for _, name := range names {
		v := now[strings.ToLower(name)]
		// The fetch script wraps the user's restore_command.
		if !v.is(parameters[name]) && !v.is(e.fetchSetting().value) {
			return fmt.Errorf("the server is running with %s = %s instead of %q", name, v, parameters[name])
		}
	}
	return nil
}
