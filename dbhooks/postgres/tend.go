package postgres

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"ferryman/dbhooks"
)

const (
	// slotsEvery is how often a standby queries its primary's slots, over a new connection.
	slotsEvery = 10 * time.Second
	// idleEvery replaces slotsEvery while no WAL arrives.
	idleEvery = 30 * time.Second
	// slotsTime bounds that check, because the disk is not probed in the meantime.
	slotsTime = 5 * time.Second
)

// upkeep is the state that one round of Tend passes to the next. Only Tend uses it.
type upkeep struct {
	of        dbhooks.Marker       // the role to which the other fields apply
	idle      map[string]time.Time // since when each member slot has been inactive
	asked     time.Time            // when the slots were last checked
	surveyed  time.Time            // when the databases were last surveyed
	ofSlots   []string             // what would differ after a switchover
	ofCatalog []string
	timeline  uint32 // last timeline for which a checkpoint was requested
	stuck     stragglers

	askedAt     string // the server's activity when its slots were last checked
	started     string // the start time of the server that was checked
	suspect     stallSuspect
	loggedIn    time.Time // when the login was last tested
	admitted    time.Time // when the members' rules were last checked
	admittedFor string    // and their inputs at that time
	audited     time.Time // when ofOverrides was last updated
	ofOverrides []string
	ofAccess    []string
	ofStranded  []string
	archive     archiveUpkeep

	brokenConfig bool // the configuration was invalid in the last round
}

// Tend implements dbhooks.Tender. It probes the disks, creates and advances replication slots, and
// finds destructive tasks and the differences that would matter after a switchover.
func (e *Engine) Tend(ctx context.Context) (err error) {
	st, err := e.load()
	if err != nil || st.Epoch == 0 { // leave a server alone until it joins a cluster
		return err
	}
	data, err := e.data(ctx)
	if err != nil {
		return err
	}
	p, err := server(data)
	if err != nil || p == nil {
		return err
	}
	e.upkeep.stuck.dismiss(p)
	if p.lingers() {
		return e.abandonBacklog(ctx, p)
	}
	e.probe.try(data)
	if e.upkeep.of != st.Marker {
		e.upkeep = upkeep{of: st.Marker}
		e.setDiffers(nil)
		e.setPending(pendingUpkeep{})
		return nil // the role change may still be in progress, and clients may be waiting
	}
	defer func() { err = errors.Join(err, e.tendRole(ctx, st, data)) }()
	defer e.publishWarnings()
	loginErr := e.tendLogin(ctx, st)
	in, err := e.tendServer(ctx, st, p)
	if isNotListening(err) || isStartingOrStopping(err) {
		return loginErr
	}
	if in.system != "" {
		err = errors.Join(err, e.tendArchive(ctx, in, p))
	}
	if in.system != "" && time.Since(e.upkeep.surveyed) >= surveyEvery {
		var failed error
		e.upkeep.ofCatalog, failed = e.survey(ctx, in, func() { e.probe.try(data) })
		e.upkeep.surveyed, err = time.Now(), errors.Join(err, failed)
	}
	e.setDiffers(e.upkeep.ofSlots, e.upkeep.ofCatalog)
	return errors.Join(loginErr, err)
}

// tendServer does the upkeep that uses the monitoring session.
func (e *Engine) tendServer(ctx context.Context, st state, p *process) (info, error) {
	ctx, cancel := context.WithTimeout(ctx, slotsTime)
	defer cancel()
	c, in, err := e.watch(ctx, p)
	if err != nil {
		if hasCode(err, notAuthorized, invalidPassword) {
			err = errors.Join(err, e.tendAccess(ctx, nil, info{}, p))
		}
		return info{}, err
	}
	defer e.keep(c)
	err = errors.Join(e.tendAccess(ctx, c, in, p), e.repeatRejectedReload(ctx, in, p),
		e.tendArchiveStatus(ctx, c, in, p.data))
	if in.Replica {
		e.unreplicated.forget()
	} else if e.unreplicated.isDue() {
		err = errors.Join(err, e.findUnreplicated(ctx, c, slotsTime/3))
	}
	if time.Since(e.upkeep.audited) >= overridesEvery {
		e.startProblem(ctx, p.data) // Status may have had no time left for it
		found, failed := e.findOverrides(ctx, st, c, in)
		if failed == nil {
			e.upkeep.ofOverrides = slices.Concat(found, e.targetWarnings(in, p.data), volumeWarnings(p.data),
				connectionWarnings(ctx, c),
				e.versionWarnings(ctx, in)) // which also caches the version for the next start
			e.upkeep.audited = time.Now()
		}
		err = errors.Join(err, failed)
	}
	if e.upkeep.started != in.Started { // a restart may have changed the settings that differed
		e.upkeep.started, e.upkeep.asked, e.upkeep.ofSlots = in.Started, time.Time{}, nil
		e.setDiffers(e.upkeep.ofCatalog)
	}
	if !e.upkeep.slotsDue(in) {
		return info{}, err
	}
	in, failed := e.tendSlots(ctx, st, c, in, p)
	return in, errors.Join(err, failed)
}

// activity returns a value that stays the same while the server is idle.
func (in info) activity() string {
	return fmt.Sprint(in.at, in.Loaded, in.Paused, in.streams(), len(in.Replicas))
}

// slotsDue reports whether to check the slots in this round. An idle server is checked less often.
func (u *upkeep) slotsDue(in info) bool {
	busy, age := in.activity() != u.askedAt || u.suspect != stallSuspect{}, time.Since(u.asked)
	if in.Replica {
		return busy && age >= slotsEvery || age >= idleEvery
	}
	return busy || age >= slotsEvery
}

// tendSlots maintains the slots and publishes the tasks that it finds.
func (e *Engine) tendSlots(ctx context.Context, st state, c *client, in info, p *process) (_ info, err error) {
	var tasks []task
	defer func() { e.setPending(pendingUpkeep{tasks, e.upkeep.idle}) }()
	switch {
	case st.Primary && !in.Replica:
		e.upkeep.asked, e.upkeep.askedAt = time.Now(), in.activity()
		tasks, err = e.tendPrimary(ctx, c, in, p.data)
		return in, errors.Join(err, e.firstCheckpoint(ctx, in, p.data))
	case in.connectedTo(st.From):
		e.upkeep.asked, e.upkeep.askedAt = time.Now(), in.activity()
		tasks, err = e.tendStandby(ctx, c, in, p, st.From)
		return in, err
	case in.held() && !in.streams() && st.From != "":
		return info{}, e.reconnect(ctx, c, st.From)
	}
	return info{}, nil
}

// connectedTo reports whether the standby streams from addr, or has a stalled connection.
func (in info) connectedTo(addr string) bool { return in.follows(addr) || in.stalled() && addr != "" }

// firstCheckpoint forces the checkpoint after a promotion, which PostgreSQL spreads over minutes.
// Until then pg_control has the previous timeline, where pg_rewind before 16 would look for WAL if
// this primary failed.
func (e *Engine) firstCheckpoint(ctx context.Context, in info, data string) error {
	held, err := readControl(data)
	if err != nil || held.timeline == in.timeline || e.upkeep.timeline == in.timeline ||
		describeFullDisk(data) != "" {
		return err
	}
	c, err := e.dial(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	e.upkeep.timeline = in.timeline // the checkpoint continues even if the query times out
	return c.ask(ctx, "checkpoint", nil)
}

func (e *Engine) tendPrimary(ctx context.Context, c *client, in info, data string) ([]task, error) {
	all, err := c.slots(ctx)
	if err != nil {
		return nil, err
	}
	e.upkeep.ofSlots = unsyncedLogicalSlots(all, in.major())
	e.upkeep.idle = idleSince(all, e.upkeep.idle, time.Now())
	tasks := e.primaryTasks(all, e.upkeep.idle, in.at, disk(data))
	// The settings must stop naming a slot before it is dropped.
	kept := slices.DeleteFunc(slices.Clone(all), func(s slotInfo) bool {
		return slices.ContainsFunc(tasks, func(t task) bool { return t.slot.Name == s.Name })
	})
	waitsFor, _ := parseStandbyNames(in.Sync)
	return tasks, e.setSlotSettings(ctx, c, standbysFirst(kept, waitsFor > 0),
		cloneRetention(kept, in.at, disk(data)), liftLimitForUserSlots(all))
}

func (e *Engine) tendStandby(ctx context.Context, c *client, in info, p *process, from string) ([]task, error) {
	primary, err := e.loginAnyDatabase(ctx, from, e.user())
	if err != nil {
		var unreachable *net.OpError
		e.noteStall(in, errors.As(err, &unreachable) && in.Receiver.Silence > maxSilence)
		return nil, err
	}
	defer primary.Close()
	if err := e.checkStream(ctx, in, primary); err != nil {
		return nil, err
	}
	s, err := e.readStandby(ctx, c, primary, in, p.data)
	if err != nil {
		return nil, err
	}
	e.upkeep.ofSlots = append(notSynced(s.slots, s.primarySlots),
		differingSettings(s.settings, s.primarySettings)...)
	e.upkeep.ofStranded = strandedSlotWarnings(s.slots, s.primarySlots)
	unarchived, err := e.trackArchive(ctx, primary, in.place(), s.space)
	wanted := s.wantedSlots()
	wanted[slot(from)] = min(in.Replayed, unarchived)
	return s.tasks(), errors.Join(err, e.finishClone(ctx, primary, s.primarySlots, in.at),
		c.mirrorSlots(ctx, s.slots, wanted),
		e.setSlotSettings(ctx, c, syncsSlots(s.primarySlots), liftLimitForUserSlots(s.slots)))
}

var _ dbhooks.Tender = (*Engine)(nil)
