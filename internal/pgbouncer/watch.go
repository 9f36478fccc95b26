package pgbouncer

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/model"
)

// The keeper has one session on the primary. Through it, the poolers tell each other their demand,
// and each learns of the changes that PgBouncer does not notice.

const (
	watchInterval = time.Second / 2
	// usageName is the application_name of that session, with the pooler's usage.
	usageName = "ferryman pooler has %d wants %d"
)

// watchQuery takes the usageName. settings changes with all that a pool remembers of its first
// login, or that a server connection keeps from its own. It also ends failed resets, for which
// PgBouncer would keep its clients waiting.
const watchQuery = `SELECT set_config('application_name', '%s', false),
	(SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE state = 'idle in transaction (aborted)'
		AND starts_with(query, '` + beginReset + `;')) AS ended,
	concat(version(), pg_is_in_recovery(), pg_conf_load_time(),
		(SELECT sum(hashtextextended(s::text, 0)) FROM pg_db_role_setting s)) AS settings,
	current_setting('default_transaction_read_only') AS read_only, current_database() AS database,
	(SELECT string_agg(application_name, ',') FROM pg_stat_activity WHERE usename = current_user
		AND pid <> pg_backend_pid() AND starts_with(application_name, 'ferryman pooler has ')) AS others`

// watcher is what the keeper knows through its session.
type watcher struct {
	// Only keeper.watch uses conn and address.
	conn    *pgconn.PgConn
	address string

	settings, readOnly string
	// stale reports that the pools must be renewed, and flipped that readOnly has changed since the
	// clients logged in.
	stale, flipped bool
}

func (w *watcher) close() {
	if w.conn != nil {
		ctx, cancel := context.WithTimeout(context.Background(), consoleTimeout)
		defer cancel()
		w.conn.Close(ctx)
	}
	w.conn = nil
}

// watch asks the primary once. A pause ends the session, like PgBouncer's.
func (k *keeper) watch(ctx context.Context) {
	w := &k.watcher
	k.mu.Lock()
	d, running, own := k.directive, k.process != nil, k.budget.usage
	k.mu.Unlock()
	if !running || d.Pause != 0 || d.Target != w.address {
		w.close()
	}
	if !running || d.Pause != 0 {
		return
	}
	found, err := w.ask(ctx, *d, own)
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.budget.others = nil; err != nil { // the agents report what is wrong with a server
		w.close()
		return
	}
	for name := range strings.SplitSeq(found["others"], ",") {
		var other usage
		if _, err := fmt.Sscanf(name, usageName, &other.has, &other.wants); err == nil {
			k.budget.others = append(k.budget.others, other)
		}
	}
	w.stale = w.stale || w.settings != "" && w.settings != found["settings"]
	w.flipped = w.flipped || w.readOnly != "" && w.readOnly != found["read_only"]
	w.settings, w.readOnly = found["settings"], found["read_only"]
}

func (w *watcher) ask(ctx context.Context, d Directive, own usage) (_ row, err error) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	if w.conn == nil {
		if w.conn, err = d.connectAsAgent(ctx, d.Target); err != nil {
			return nil, err
		}
		w.address = d.Target
	}
	rows, err := query(ctx, w.conn, fmt.Sprintf(watchQuery, fmt.Sprintf(usageName, own.has, own.wants)))
	if err != nil {
		return nil, err
	}
	if rows[0]["database"] == "template1" { // a lasting session would block CREATE DATABASE
		w.close()
	}
	return rows[0], nil
}

// renewPools replaces the server connections after their transactions, if the server's settings
// have changed. The next call tries again if a login is in progress.
func (k *keeper) renewPools(ctx context.Context) error {
	w := &k.watcher
	if !w.stale {
		return nil
	}
	if ended, err := k.awaitLogins(ctx); !ended {
		return err
	}
	if _, err := k.process.run(ctx, k.dir, "RECONNECT"); err != nil {
		return err
	}
	// From 1.26 on, each client keeps the default_transaction_read_only of its login. It would
	// write to a full disk, or stay read-only afterwards.
	if w.flipped && !model.PoolerIsBefore(k.process.version, 26, 0) {
		clients, err := k.process.run(ctx, k.dir, "SHOW CLIENTS")
		if err != nil {
			return err
		}
		for _, c := range clients {
			if c["database"] != "pgbouncer" {
				_, _ = k.process.run(ctx, k.dir, "KILL_CLIENT "+c["id"]) // it may have left
			}
		}
	}
	if ctx.Err() == nil { // otherwise the next call finishes the work
		w.stale, w.flipped = false, false
	}
	return nil
}
