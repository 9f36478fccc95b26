package agent

import (
	"context"
	"errors"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/database"
	"ferryman/agent/internal/desired"
	"ferryman/agent/source"
	"ferryman/agent/state/recovery"
	"ferryman/dbhooks"
	"ferryman/dbhooks/nativebackup"
	"ferryman/model"
)

// lookTimeout limits each request of a Lookout.
const lookTimeout = 5 * time.Second

// Lookout watches the api-server and the backup repository for hosts that run behind a network
// partition, on behalf of a stopped agent.
type Lookout struct {
	state   model.State
	began   time.Time
	server  *source.Client // nil without source.url
	last    model.Report
	keeper  heartbeatKeeper
	call    rollCall
	engines []dbhooks.Engine
	// noEngine says why the keeper lacks an engine, if it does.
	noEngine error
}

// Sighting is what a Lookout has seen so far.
type Sighting struct {
	Signs []recovery.Sign
	// Silent is as in recovery.Proposal. A place that does not respond is tried for just as long.
	Silent time.Duration
	// Last is the cluster's last report, or the zero value.
	Last model.Report
	// Problems say where the Lookout cannot look.
	Problems []string
}

// NewLookout returns a lookout for the cluster with state s. The caller must close it.
func NewLookout(ctx context.Context, cfg config.Config, s model.State) (_ *Lookout, err error) {
	trust, err := desired.OpenVerifier(cfg.Source, cfg.DataDir, s.Cluster)
	if err != nil {
		return nil, err
	}
	l := &Lookout{state: s, began: time.Now(), noEngine: errors.New("this host has no database that uses it")}
	l.keeper.Node, l.keeper.SecretsDir, l.keeper.Trusts = cfg.Node.Name, cfg.Backups.SecretsDir, trust.Trusts
	if cfg.Source.URL != "" {
		if l.server, err = source.NewClient(desired.Remote(cfg.Source)); err != nil {
			return nil, err
		}
	}
	if s.BackupSet(false) == nil {
		return l, nil
	}
	for _, db := range cfg.All() {
		e, err := database.OpenEngine(ctx, db)
		if err != nil { // it must not prevent the recovery
			l.noEngine = err
			continue
		}
		l.engines = append(l.engines, e)
		if backups := nativebackup.For(e, db.Engine, database.BackupWorkDir(cfg, db)); backups != nil {
			l.keeper.Engine = backups
		}
	}
	return l, nil
}

// Close releases the engines.
func (l *Lookout) Close() {
	for _, e := range l.engines {
		database.CloseEngine(e)
	}
}

// Look asks the api-server, and continues a roll call in the repository.
func (l *Lookout) Look(ctx context.Context) Sighting {
	seen := Sighting{Silent: recovery.Silence}
	for _, place := range []struct {
		name string
		look func(context.Context, *Sighting) error
	}{{"the api-server", l.askServer}, {"the backup repository", l.callRoll}} {
		attempt, cancel := context.WithTimeout(ctx, lookTimeout)
		if err := place.look(attempt, &seen); err != nil {
			seen.Problems = append(seen.Problems, "cannot look for the other hosts in "+place.name+": "+err.Error())
			seen.Silent = min(seen.Silent, time.Since(l.began))
		}
		cancel()
	}
	seen.Last = l.last
	return seen
}

func (l *Lookout) askServer(ctx context.Context, seen *Sighting) error {
	if l.server == nil {
		return nil
	}
	r, age, err := l.server.LastReport(ctx)
	switch {
	case errors.Is(err, model.ErrUnsupported), errors.Is(err, source.ErrNoReport), err == nil && r.State.Cluster != l.state.Cluster:
		return nil
	case err != nil:
		return err
	}
	if !l.last.Time.IsZero() && !r.Time.Equal(l.last.Time) {
		seen.Signs = append(seen.Signs, recovery.LeaderReports(r.State.NodeName(r.View.Self)))
	}
	l.last, seen.Silent = r, min(seen.Silent, age)
	names, err := l.server.Leaderless(ctx)
	for _, name := range names {
		seen.Signs = append(seen.Signs, recovery.Reports(name))
	}
	return err
}

func (l *Lookout) callRoll(ctx context.Context, seen *Sighting) error {
	b := l.state.BackupSet(false)
	if b == nil {
		return nil
	} else if l.keeper.Engine == nil {
		return l.noEngine
	}
	next := l.call
	if err := abandonable(ctx, func() error { return l.keeper.listen(ctx, l.state, b, &next) }); err != nil {
		return err // the next reading still shows who has answered meanwhile
	}
	l.call, seen.Silent = next, min(seen.Silent, next.read.Sub(next.began))
	for _, name := range next.running() {
		seen.Signs = append(seen.Signs, recovery.RenewsHeartbeat(name))
	}
	return nil
}
