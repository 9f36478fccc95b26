package serverconf

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/session"
)

// Reload reloads the configuration and waits for it. It first resets the managed settings in
// postgresql.auto.conf, which would take precedence.
func (m *Manager) Reload(ctx context.Context, st datadir.State, c *session.Client, parameters map[string]string) error {
	reads, err := c.Settings(ctx, []string{"config_file"})
	switch {
	case err != nil:
	case m.isGenerated(reads["config_file"]):
		err = resetAltered(ctx, c, m.managedNames(st, parameters))
	case st.Primary || st.From != "": // leave the server alone until it has a role
		err = setAltered(ctx, c, m.replicationSettings(st))
	}
	var before, now string
	if err == nil {
		err = c.Query(ctx, "select to_json(pg_conf_load_time()::text), pg_reload_conf()", &before)
	}
	if err != nil {
		return err
	}
	return dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		err := c.Query(ctx, "select to_json(pg_conf_load_time()::text)", &now)
		return now != before, "the server has not reloaded its configuration yet", err
	})
}

// isGenerated reports whether path is the generated configuration. A server that reads another file
// was started outside Ferryman.
func (m *Manager) isGenerated(path string) bool {
	return path == filepath.Join(m.cfg.Dir, conf.GeneratedName)
}

// CheckRunning returns an error if the server's current settings differ from parameters.
func (m *Manager) CheckRunning(ctx context.Context, c *session.Client, parameters map[string]string) error {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(parameters)), conf.IsPseudoParameter)
	if len(names) == 0 {
		return nil
	}
	var now map[string]conf.Value
	// reset_val is the configured value, whereas setting may be "(disabled)" or read from the
	// socket.
	err := c.Query(ctx, `select json_object_agg(n, json_build_object('setting', coalesce(s.reset_val, current_setting(n, true)), `+
		`'unit', s.unit, 'kind', s.vartype,
			'applied', case when s.source is distinct from 'command line' then f.setting end))
		from unnest(array[`+session.Literals(names)+`]) n left join pg_settings s on lower(s.name) = n
			left join pg_file_settings f on lower(f.name) = n and f.applied`, &now)
	if err != nil {
		return err
	}
	for _, name := range names {
		v := now[strings.ToLower(name)]
		if v.Kind == "" && strings.EqualFold(name, conf.OutputPlugins) { // the server is too old for it
			continue
		}
		// The fetch script wraps the user's restore_command.
		if !v.Equals(parameters[name]) && !v.Equals(m.FetchSetting().Value) {
			return fmt.Errorf("the server is running with %s = %s instead of %q", name, v, parameters[name])
		}
	}
	return nil
}

// ApplyStandbyNames reloads synchronous_standby_names and waits for the checkpointer, from which
// the sessions learn whether to wait.
func (m *Manager) ApplyStandbyNames(ctx context.Context, st datadir.State, c *session.Client) error {
	if err := m.Reload(ctx, st, c, nil); err != nil {
		return err
	}
	var now struct {
		Names string `json:"names"`
		Idle  bool   `json:"idle"`
	}
	return dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		err := c.Query(ctx, `select json_build_object('names', current_setting('synchronous_standby_names'),
			'idle', exists(select from pg_stat_activity where backend_type = 'checkpointer' `+
			`and wait_event in `+session.CheckpointerReloads+`))`, &now)
		if err == nil && now.Names != st.Sync.Names && m.SyncSetting(st).Managed {
			err = fmt.Errorf("%s is %q instead of %q after a reload; check whether the systemd unit "+
				"starts PostgreSQL with another configuration file", conf.StandbyNames, now.Names, st.Sync.Names)
		}
		return now.Idle, "the checkpointer is busy and has not reloaded the configuration yet", err
	})
}
