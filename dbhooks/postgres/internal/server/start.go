package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/binaries"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/slotcopy"
)

// Command prepares a start that accepts no writes. An empty directory gets a placeholder database.
// A placeholder or a former primary waits at a gate; all other data start as a standby. During a
// pause, the cluster's data start as the operator left them.
func (c *Controller) Command(ctx context.Context, home string) (dbhooks.Command, error) {
	cmd, err := c.prepareCommand(ctx, home)
	if err != nil {
		err = fmt.Errorf("postgres %s: cannot prepare to start the server: %w", c.cfg.Address, err)
	}
	return cmd, err
}

func (c *Controller) prepareCommand(ctx context.Context, home string) (dbhooks.Command, error) {
	if err := c.data.CheckNotHeld(); err != nil {
		return dbhooks.Command{}, err
	}
	program, err := c.programs.FindServer(home)
	if err != nil {
		return dbhooks.Command{}, err
	}
	c.programs.SetServer(program)
	st, data, err := c.data.Load()
	if err != nil {
		return dbhooks.Command{}, err
	}
	cluster, err := dbhooks.ReadClusterInfo(c.cfg.Dir)
	if err == nil {
		err = c.data.AdmitStart(st)
	}
	if err == nil {
		err = c.removeLeftovers(data)
	}
	c.pinNames(ctx, st)
	var options []conf.Setting
	waits := false
	switch {
	case err != nil:
	case cluster.Paused:
		options, err = c.prepareManualStart(ctx, st, cluster, data)
	default:
		if err = c.prepareData(ctx, &st, data); err == nil {
			options, waits, err = c.prepareRole(ctx, st, data)
		}
	}
	if err != nil {
		return dbhooks.Command{}, err
	}
	options = append(options, conf.Set("config_file", filepath.Join(c.cfg.Dir, conf.GeneratedName)))
	if release, err := binaries.ReadRelease(home); err == nil && release.Version != "" {
		options = append(options, conf.Set(conf.ReleaseSetting, release.Version))
	}
	args := append([]string{program, "-D", data}, conf.AsArguments(options)...)
	// Hold a placeholder back too: libpq would stop at its rejected login and not try the next
	// host.
	if waits || st.IsPlaceholder(data) {
		args = gated(args)
	}
	return dbhooks.Command{Exec: args, Env: c.programs.ServerEnvironment(), Dir: c.cfg.Dir}, nil
}

// pinNames lets the server listen and replicate even if DNS is failing.
func (c *Controller) pinNames(ctx context.Context, st datadir.State) {
	var source sync.WaitGroup // each may wait for DNS
	defer source.Wait()
	source.Go(func() { c.dialer.PinSource(ctx, cmp.Or(st.Upstream(), st.RemoteAddress)) })
	c.dialer.PinListen(ctx)
}

// removeLeftovers removes what a crash or an interrupted operation left for the previous process.
func (c *Controller) removeLeftovers(data string) error {
	if p, err := postmaster.Find(data); err != nil || p != nil || !fsutil.Exists(data) {
		return err
	}
	c.settings.AllowFetch()
	err := fsutil.RemoveFiles(data, pendingPromoteName)
	// PostgreSQL refuses an empty or garbled postmaster.pid, which a power loss can leave. Keep a
	// new file (a server may be starting) and one with a negative ID (single-user mode).
	lock := filepath.Join(data, "postmaster.pid")
	text, unread := os.ReadFile(lock)
	var pid int
	if _, garbled := fmt.Sscan(string(text), &pid); unread == nil && garbled != nil {
		if at, _ := fsutil.ModTime(lock); time.Since(at).Abs() > time.Second {
			err = errors.Join(err, os.Remove(lock))
		}
	}
	return errors.Join(err, serverconf.ResumeDelay(nil, data))
}

// prepareData ensures that data hold a database that this member may start.
func (c *Controller) prepareData(ctx context.Context, st *datadir.State, data string) error {
	err := c.countStart(ctx, st, data)
	if err == nil && st.Torn {
		err = c.data.ClearTorn(ctx, st, data)
	}
	there := false
	if err == nil {
		there, err = control.HasData(data)
	}
	if err == nil && !there {
		err = c.createPlaceholder(ctx, st, data)
	}
	if ctl, unread := control.Read(data); err == nil && unread == nil {
		err = st.CheckSystem(ctl, data)
	}
	if err == nil {
		err = c.data.RefuseRecoveryTarget(data)
	}
	if err == nil {
		_ = fsutil.RemoveFiles(data, datadir.ExpendableName) // if that fails, so does the start
		c.data.RecordLeftoverTargets(data)
		err = c.data.FenceIfPromotedByHand(st, data)
	}
	if err == nil {
		err = c.stopUnmanaged(ctx, *st, data)
	}
	if err == nil {
		err = postmaster.CleanUpAfterCrash(ctx, data)
	}
	if info, unread := os.Stat(data); err == nil && unread == nil && info.Mode().Perm() != 0o750 {
		err = os.Chmod(data, 0o700) // PostgreSQL refuses other modes, which a manual copy may have
	}
	return err
}

// prepareRole writes the configuration and returns the server's options, and whether it must wait
// at a gate. Otherwise it starts as a standby.
func (c *Controller) prepareRole(
	ctx context.Context, st datadir.State, data string,
) (options []conf.Setting, waits bool, err error) {
	if waits = resumable(st, data) && c.data.SetInterlock(data); !waits {
		err = c.prepareStandby(data)
	}
	// Keep recovery.signal only on a primary, where it marks a restore that needs the archive's
	// WAL.
	if p, _ := postmaster.Find(data); err == nil && p == nil && !st.Primary {
		err = fsutil.RemoveFiles(data, control.RecoverySignal)
	}
	if p, _ := postmaster.Find(data); p == nil {
		_ = c.settings.ExcludeSlotSettings(data) // the line is only redundant
	}
	if !waits && !st.IsPlaceholder(data) {
		c.settings.AwaitCAKey(ctx)
	}
	if err == nil {
		err = errors.Join(c.settings.ReleaseConnection(), c.settings.WriteConfig(ctx, st, data))
	}
	if err == nil {
		err = c.access.PrepareStart(ctx, data)
	}
	if err == nil {
		options, err = c.settings.CommandLineSettings(ctx)
	}
	if err != nil || waits {
		return options, waits, err
	}
	c.installSlotCopies(ctx, st, data)
	limits, err := c.settings.FitLimits(ctx, st, data)
	return append(options, limits...), false, err
}

// installSlotCopies lets a standby load the copies of logical slots that its upkeep has fetched. A
// failure does not prevent the start: the upkeep then fetches them again, and reports the delay.
func (c *Controller) installSlotCopies(ctx context.Context, st datadir.State, data string) {
	if p, err := postmaster.Find(data); err != nil || p != nil || st.Primary || len(slotcopy.Staged(data)) == 0 {
		return
	}
	parameters, err := c.data.Parameters()
	if err != nil {
		return
	}
	level, _ := c.settings.EffectiveValue(ctx, "", parameters, "wal_level")
	limit, _ := c.settings.EffectiveValue(ctx, "", parameters, "max_replication_slots")
	if maxSlots, err := strconv.Atoi(limit); err == nil && level == "logical" {
		_ = slotcopy.Install(data, maxSlots)
	}
}

// prepareStandby makes data start as a standby that follows the cluster's timelines.
func (c *Controller) prepareStandby(data string) error {
	if err := control.ForbidWrites(data); err != nil {
		return err
	}
	if p, err := postmaster.Find(data); err != nil || p != nil {
		return err
	}
	return errors.Join(datadir.ClearInterlock(data), datadir.RemoveUnknownHistories(data))
}

// stopUnmanaged stops a standby that was started outside its unit, as by pg_ctlcluster. It leaves a
// primary, and a server that belongs to no cluster yet, running.
func (c *Controller) stopUnmanaged(ctx context.Context, st datadir.State, data string) error {
	p, err := postmaster.Find(data)
	if err != nil || p == nil || st.Epoch == 0 {
		return err
	}
	if c.settings.ReadsGenerated(p) {
		return nil
	}
	if ctl, err := control.Read(data); err != nil || ctl.State != control.InArchiveRecovery {
		return err
	}
	return p.Stop(ctx)
}

// maxFailedStarts is how many starts may fail with rewound or restored data.
const maxFailedStarts = 3

// countStart counts a failed start. After maxFailedStarts it marks the rewound or restored data as
// Torn, so that a clone replaces them. It does so only while their source is a primary, which then
// has every write that this node acknowledged.
func (c *Controller) countStart(ctx context.Context, st *datadir.State, data string) error {
	at, _ := fsutil.ModTime(filepath.Join(data, "postmaster.opts"))
	if p, err := postmaster.Find(data); err != nil || p != nil || st.Rewound == "" || st.Torn ||
		at.IsZero() || at.UnixNano() == st.Tries.Last {
		return nil
	}
	next := *st
	next.Tries = datadir.StartAttempts{N: st.Tries.N + 1, Last: at.UnixNano()}
	if next.Tries.N >= maxFailedStarts {
		if client, err := c.dialer.Dial(ctx, st.Rewound); err == nil {
			defer client.Close()
			// On failure the data are kept.
			_ = client.Query(ctx, "select to_json(not pg_is_in_recovery())", &next.Torn)
		}
	}
	return c.data.ReplaceState(st, next)
}

// Diagnose implements dbhooks.Diagnoser. To compute shared_memory_size, PostgreSQL runs the first
// part of a start: it reads its configuration and control file, and loads its libraries. Later
// failures are taken from the server log.
func (c *Controller) Diagnose(ctx context.Context) string {
	data, err := c.data.Path()
	if err != nil {
		return ""
	}
	if full := datadir.DescribeFullDisk(data); full != "" {
		return full
	}
	const asked = "shared_memory_size" // unknown before PostgreSQL 15
	config, err := c.data.OfflineConfig()
	if err != nil {
		return c.data.LastLoggedError(data)
	}
	_, err = c.programs.Run(ctx, "postgres", "-C", asked, "-D", data, "-c", config)
	if err == nil || ctx.Err() != nil || strings.Contains(err.Error(), asked) {
		return c.data.LastLoggedError(data)
	}
	return serverconf.ConfigErrors(err.Error())
}
