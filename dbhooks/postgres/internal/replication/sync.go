package replication

import (
	"context"
	"fmt"

	"ferryman"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/session"
)

// Sync sets the number of synchronous standbys and waits until that is in effect. Without a session
// it only signals a reload, because commits may be waiting for a standby that is gone.
func (m *Manager) Sync(ctx context.Context, args ferryman.Args) (ferryman.Result, error) {
	if args.Sync == nil {
		return ferryman.Result{}, fmt.Errorf("%w: the request does not specify the number of synchronous standbys",
			ferryman.ErrInvalid)
	}
	p, err := m.data.Postmaster()
	if err == nil && p == nil {
		err = postmaster.ErrNotRunning
	}
	if err != nil {
		return ferryman.Result{}, err
	}
	c, _, err := m.monitor.TrySession(ctx, session.QueryTimeout)
	if err == nil {
		defer c.Close()
	} else if ctx.Err() != nil || !m.monitor.IsAlive(ctx, p, err) {
		return ferryman.Result{}, err
	}
	st, err := m.data.LoadState()
	if err != nil {
		return ferryman.Result{}, err
	}
	next, err := st.WithSync(args.Sync)
	if err != nil {
		return ferryman.Result{}, err
	}
	if err := m.data.ReplaceState(&st, next); err != nil {
		return ferryman.Result{}, err
	}
	if err := m.settings.WriteConfig(ctx, st, p.Data); err != nil {
		return ferryman.Result{}, err
	}
	if c == nil {
		return ferryman.Result{}, m.settings.SignalReload(st, p)
	}
	if err := m.settings.ApplyStandbyNames(ctx, st, c); err != nil {
		return ferryman.Result{}, err
	}
	var commit string
	err = c.Query(ctx, "select to_json(case when "+session.CommitWaits+
		" then 'on' else current_setting('synchronous_commit') end)", &commit)
	if err == nil && st.Sync.Names != "" && (commit == "off" || commit == "local") {
		err = fmt.Errorf("%w: synchronous_commit is %s, so commits do not wait for a "+
			"standby; remove it from database.parameters and postgresql.conf and run ALTER SYSTEM "+
			"RESET synchronous_commit, or set database.durability to local", ferryman.ErrInvalid, commit)
	}
	return ferryman.Result{}, err
}
