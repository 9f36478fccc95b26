package postgres

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/monitor"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

// upkeep is the state that one round of Tend passes to the next. Only Tend uses it.
type upkeep struct {
	of           dbhooks.Marker // the role to which the other fields apply
	stuck        postmaster.Stragglers
	surveyed     time.Time // when the databases were last surveyed
	differences  []string  // what would differ after a switchover
	staleIndexes bool      // among them is a collation version
	audited      time.Time // when overrides was last updated
	overrides    []string
	altered      []string  // those of overrides that are due to ALTER SYSTEM
	asynchronous string    // the one of overrides that keeps commits from waiting as desired
	counted      time.Time // when the obstacles were last updated
	tlsInputs    string    // for which tendTLS has last looked
	tlsWarnings  []string
	copyFailed   time.Time // when the archive scripts' program could not be copied
	advisedAt    string    // the start of the server for which advice was last updated
}

// ProbeDisk checks that the disks accept writes and could hold a clone, for Status to report. The
// agent calls it once a second, apart from Tend, which may itself be stuck on the disk.
func (e *Engine) ProbeDisk() {
	if !e.probe.IsDue(time.Now()) {
		return
	}
	st, stateErr := e.data.LoadState()
	u, upgradeErr := e.data.LoadUpgrade()
	data, err := e.data.Path()
	if err == nil {
		defer e.data.MeasureSize(data)
		defer e.cloneCheck.Run(data, time.Now()) // last, so that a hung disk is still reported
	}
	if cmp.Or(stateErr, upgradeErr, err) != nil || st.Epoch == 0 || u.Holds() || u.Stage == datadir.UpgradeReserve {
		e.probe.Forget()
		return
	}
	// The directory of a stopped server may be the target of a clone, which must stay empty.
	if p, _ := postmaster.Find(data); p != nil || st.Primary {
		e.probe.Run(data, p != nil)
	} else {
		e.probe.Forget()
	}
}

// Tend implements dbhooks.Tender. It creates and advances replication slots, and finds destructive
// tasks and the differences that would matter after a switchover.
func (e *Engine) Tend(ctx context.Context) (err error) {
	st, err := e.data.LoadState()
	if err != nil || st.Epoch == 0 { // leave a server alone until it joins a cluster
		return err
	}
	data, err := e.data.Path()
	if err != nil {
		return err
	}
	if u, err := e.data.LoadUpgrade(); u.Stage == datadir.UpgradeReserve {
		return e.reserve.Tend(ctx)
	} else if err != nil || u.Holds() || u.Stage == datadir.UpgradeStopping {
		return err
	}
	p, err := postmaster.Find(data)
	if err != nil || p == nil {
		return err
	}
	e.upkeep.stuck.Dismiss(p)
	if p.IsLingering() {
		return e.archive.AbandonBacklog(ctx, p)
	}
	if e.upkeep.of != st.Marker {
		e.resetUpkeep(st.Marker)
		return nil // the role change may still be in progress, and clients may be waiting
	}
	steady := false
	defer func() { err = errors.Join(err, e.tendRole(ctx, st, data, steady)) }()
	defer e.publishWarnings()
	loginErr := e.dialer.TendLogin(ctx, st)
	in, inService, err := e.tendServer(ctx, st, p)
	if session.IsNotListening(err) || session.IsStartingOrStopping(err) {
		return loginErr
	}
	if in.System != "" {
		if in.Replica {
			e.backups.TendKey(ctx)
		}
		if in.Replica && !in.IsStreaming() { // tendRole updates the configuration
			e.dialer.PinSource(ctx, cmp.Or(st.Upstream(), st.RemoteAddress))
		} else if in.Replica {
			e.dialer.UnpinMovedSource(cmp.Or(st.Upstream(), st.RemoteAddress))
		}
		err = errors.Join(err, e.archive.TendQueue(ctx, in, p))
	}
	if in.System != "" && inService {
		err = errors.Join(err, e.data.RemoveAbandonedDelta(ctx, data))
	}
	// A survey is rare, and a good moment to look at everything.
	steady = err == nil && inService && !e.isSurveyDue()
	if in.System != "" && e.isSurveyDue() {
		var failed error
		e.upkeep.differences, failed = e.survey(ctx, in)
		e.upkeep.surveyed, err = time.Now(), errors.Join(err, failed)
	}
	e.setDiffers(e.slots.Differences(), e.upkeep.differences)
	return errors.Join(loginErr, err)
}

// tendServer does the upkeep that uses the monitoring session. checked is zero unless the slots
// were due in this round. inService reports that the server is a primary or is streaming.
func (e *Engine) tendServer(
	ctx context.Context, st datadir.State, p *postmaster.Process,
) (checked session.Info, inService bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, session.UpkeepTimeout)
	defer cancel()
	c, in, err := e.monitor.Watch(ctx, p)
	if err != nil {
		if session.HasCode(err, session.NotAuthorized, session.InvalidPassword) {
			err = errors.Join(err, e.access.Tend(ctx, nil, session.Info{}, p))
		}
		return session.Info{}, false, err
	}
	defer e.monitor.Release(c)
	e.tendObstacles(ctx, c, in)
	err = errors.Join(e.endWriters(ctx, c, in, p.Data), e.data.RecordWALSpace(p.Data), e.access.Tend(ctx, c, in, p),
		e.settings.RepeatRejectedReload(ctx, in, p), e.settings.HoldConnection(ctx, c, in), e.archive.TendStatus(ctx, c, in, p.Data))
	err = errors.Join(err, e.slots.TendUnreplicated(ctx, c, in), e.collations.Tend(ctx, st, c, in), e.tendTLS(ctx, c, in),
		e.access.DemandTLS(ctx, c, in, p, e.slots.PrimaryRules()))
	if in.Started != e.upkeep.advisedAt {
		if now, failed := c.Settings(ctx, []string{"shared_buffers"}); failed == nil {
			e.upkeep.advisedAt = in.Started
			e.advice.Store(adviseOnSize(now["shared_buffers"], model.Bytes(proc.MemoryLimitOf(p.Pid))))
		}
	}
	if time.Since(e.upkeep.audited) >= serverconf.RecheckInterval {
		e.settings.StartProblem(ctx, p.Data)           // Status may have had no time left for it
		unrecorded := e.data.RecordTablespaces(p.Data) // VolumeWarnings reads the record
		found, failed := e.findOverrides(ctx, st, c, in)
		if failed == nil {
			e.upkeep.overrides = slices.Concat(found, e.targetWarnings(in, p.Data), e.data.VolumeWarnings(p.Data),
				monitor.MultixactWarnings(in, p.Data), e.versionWarnings(ctx, in)) // the last also caches the version for the next start
			e.upkeep.audited = time.Now()
		}
		err = errors.Join(err, failed, unrecorded)
	}
	checked, failed := e.slots.Tend(ctx, st, c, in, p)
	if e.slots.FeedsReserve() {
		e.sentinel.Keep(e.dialer)
	}
	e.setDiffers(e.slots.Differences(), e.upkeep.differences) // the rest of the round can be slow
	return checked, !in.Replica || in.IsStreaming(), errors.Join(err, failed)
}

// resetUpkeep forgets what Tend has found in the previous role.
func (e *Engine) resetUpkeep(role dbhooks.Marker) {
	e.upkeep = upkeep{of: role}
	e.setDiffers(nil)
	e.obstacles.Store(monitor.Obstacles{})
	e.dialer.ResetUpkeep()
	e.monitor.ResetUpkeep()
	e.settings.ResetUpkeep()
	e.access.ResetUpkeep()
	e.archive.ResetUpkeep()
	e.slots.ResetUpkeep()
	e.backups.ResetUpkeep()
}

// tendRole is the part of Tend that needs no session.
func (e *Engine) tendRole(ctx context.Context, st datadir.State, data string, steady bool) error {
	err := errors.Join(e.standby.Tend(ctx, st, data), e.server.RefreshFiles(ctx, steady))
	// Only upkeep copies the program, because that would delay a start or a promotion.
	if time.Since(e.upkeep.copyFailed) >= time.Minute {
		if failed := pgbackrest.CopyProgram(e.settings.ArchiveDir()); failed != nil {
			e.upkeep.copyFailed, err = time.Now(), errors.Join(err, failed)
		}
	}
	if err != nil || st.From == "" && !st.FollowsRemote() {
		return err
	}
	return e.settings.CheckArchivedTimelines(ctx, data)
}
