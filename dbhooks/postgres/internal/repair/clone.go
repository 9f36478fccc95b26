package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// clone copies the source's data into spare directories, stops the server, preserves the old data
// and installs the copy; args.Copy allows cheaper ways. own is zero if the local data are missing
// or damaged. Data that can replicate from the source are kept unless args.Force is set.
func (m *Manager) clone(
	ctx context.Context, st datadir.State, own wal.Position, args model.Args,
) (result model.Result, err error) {
	data, err := m.data.Path()
	if err != nil {
		return result, err
	}
	source, err := m.dialer.OpenSource(ctx, args.From)
	if err != nil {
		return result, err
	}
	defer source.Close()
	if st.Torn {
		if err := m.data.ClearTorn(ctx, &st, data); err != nil {
			return result, err
		}
		own = wal.Position{}
	}
	usable := own.System != "" && own.System != st.Blank
	if usable && !args.Force && source.Lineage.Contains(own.History(), own.LSN) {
		if sends, err := source.HasWALFrom(ctx, own.LSN); err != nil || sends {
			return model.Result{History: own.History(), Position: uint64(own.LSN)}, err
		}
		if err := m.checkOutrun(ctx, source); err != nil {
			return result, err
		}
	}
	if err := errors.Join(os.MkdirAll(m.cfg.Dir, 0o700), m.data.RemoveTemporary(data)); err != nil {
		return result, err
	}
	defer m.data.RemoveTemporary(data) // the next clone reports any failure
	c := &Clone{Manager: m, State: st, Primary: source, Args: args.Copy}
	if err := source.Query(ctx, RequirementsQuery, &c.Needs); err != nil {
		return result, err
	}
	c.related = cmp.Or(own.System, st.System) == source.Lineage.System
	if usable && c.related && args.Copy != nil && args.Copy.AfterRestore {
		if rewound, err := c.RewindAfterRestore(ctx, data); rewound || err != nil {
			return result, err
		}
	}
	if c.Volumes, err = m.PlaceCopy(ctx, c.Needs, data, c.related); err != nil && (!errors.Is(err, dbhooks.ErrNoRoom) || !c.mayMakeRoom(data)) {
		return result, err
	}
	// The slot retains the WAL that is written after the copy.
	if err := source.EnsureSlot(ctx, replslot.Name(m.cfg.Address)); err != nil {
		return result, err
	}
	c.mustStop = args.Force || usable && own.System != source.Lineage.System
	if err := c.copy(ctx, own); err != nil {
		c.dropCloneSlot(ctx)
		return result, err
	}
	if err := m.settings.DisableInvalidSettings(ctx, c.Volumes.Spare(c.Suffix).Data()); err != nil {
		return result, err
	}
	// The copy may have taken hours, during which the slot or the primary may have been lost.
	primary, err := m.dialer.OpenSource(ctx, args.From)
	if err != nil {
		return result, err
	}
	defer primary.Close()
	if err := primary.EnsureSlot(ctx, replslot.Name(m.cfg.Address)); err != nil {
		return result, err
	}
	if c.Suffix == datadir.DeltaSuffix {
		if err := c.updateFrom(ctx, primary); err != nil {
			return result, err
		}
	}
	if result.SetAside, err = c.Swap(ctx); err != nil {
		return result, err
	}
	m.condition.SetDiverged("")
	at, err := m.data.EndOfWAL()
	if c.restored { // the rest of its WAL is in the archive
		at.Position, _, err = control.BackupStart(data, source.Lineage.Names)
	}
	c.recordCompletion(ctx, primary, at.LSN)
	result.History, result.Position = at.History(), uint64(at.LSN)
	return result, errors.Join(err, m.settings.WriteConfig(ctx, c.State, data))
}

// recordCompletion does the bookkeeping for a copy that has WAL up to end. The copy is usable even
// if all of it fails.
func (c *Clone) recordCompletion(ctx context.Context, primary *session.Source, end wal.LSN) {
	for _, name := range []string{replslot.Name(c.cfg.Address), c.cloneSlot()} {
		_ = primary.AdvanceSlot(ctx, name, end)
	}
	_, _ = c.archive.TrackPrimary(ctx, primary.Client, primary.Lineage.Position, nil)
	record := c.lastClone()
	record.CatchingUp, record.Fallback = true, ""
	if c.cfg.Extra[conf.OptionCloneCommand] != "" && !c.restored {
		record.Fallback = c.failures[0]
	}
	_ = c.saveClone(record)
}

// Clone is the state of a clone in progress.
type Clone struct {
	*Manager
	State   datadir.State
	Primary *session.Source
	Needs   Requirements
	Volumes datadir.Volumes // final location of the copy
	Suffix  string          // suffix of the spare directories that receive the copy
	// Args is nil if the clone may neither read the repository nor overwrite the old data.
	Args     *model.CopyArgs
	mustStop bool // the old server must not run during the copy
	related  bool // the old data are of the primary's database
	restored bool // the copy was restored from a backup
	failures []string
}

// cloneLog records the source of the last clone, and why other sources failed.
const cloneLog = "ferryman-clone.log"

// copy first tries the sources that put no load on the primary: a backup, then a standby. If the
// previous copy from such a source hung or never caught up, it copies the primary instead.
func (c *Clone) copy(ctx context.Context, own wal.Position) (err error) {
	if c.restored, err = c.copyBackup(ctx, own); c.restored || err != nil {
		return err
	}
	if err := c.stopBeforeCopy(ctx); err != nil {
		return err
	}
	var donor string
	full, err := wouldCrash(ctx, c.Primary)
	if err == nil && (full || !c.prefersPrimary(c.Needs.size())) {
		donor, err = c.donor(ctx, c.Primary)
	}
	if err != nil {
		return err
	}
	archive := c.cfg.Extra[conf.OptionCloneCommand] != ""
	if c.lastCopyFailed(own) && !full {
		archive, donor = false, ""
		c.failures = append(c.failures, "the previous copy of the database on this node, cloned from a backup or "+
			"a standby, never caught up with the primary")
	}
	next := c.State
	if next.Spared = 0; archive || donor != "" {
		next.Spared = math.MaxUint64
	}
	if err := c.data.ReplaceState(&c.State, next); err != nil {
		return err
	}
	restore := func(to datadir.Volumes) error { return c.restore(ctx, c.Primary, c.Volumes.Data(), to) }
	if c.restored = archive && c.Attempt("database.clone_command", restore) == nil; c.restored {
		return nil
	}
	from := func(addr string) error {
		return c.Attempt(addr, func(to datadir.Volumes) error {
			if addr == c.Primary.Addr {
				return c.BaseBackup(ctx, addr, c.createCloneSlot(ctx, true), true, to)
			}
			c.createCloneSlot(ctx, false)
			defer c.advanceCloneSlot(ctx, to)()
			return c.BaseBackup(ctx, addr, "", false, to)
		})
	}
	if donor != "" && from(donor) == nil {
		return nil
	}
	before := c.describeFailures()
	if full {
		return fmt.Errorf("a base backup would crash the primary %s, whose disk is full, and no standby could be "+
			"copied instead%s; free disk space on the primary", c.Primary.Addr, before)
	}
	if err := from(c.Primary.Addr); err != nil {
		return fmt.Errorf("%w%s", err, before)
	}
	return nil
}

// lastCopyFailed reports whether the last copy from the archive or a standby never caught up.
func (c *Clone) lastCopyFailed(own wal.Position) bool {
	if own.System == "" && c.State.From != "" && c.State.Spared != math.MaxUint64 {
		return false // it replicated, and was damaged later
	}
	return c.State.Spared > 0 && (own.System != c.Primary.Lineage.System || uint64(own.LSN) < c.State.Spared)
}

// stopBeforeCopy is called once a copy is known to be possible. A standby that kept streaming would
// acknowledge commits that the copy lacks, and an unrelated database would answer the clients.
func (c *Clone) stopBeforeCopy(ctx context.Context) error {
	if !c.mustStop {
		return nil
	}
	return c.stopServer(ctx, c.Volumes.Data())
}

// stopServer stops the local server, unless its role has changed since the clone began.
func (c *Clone) stopServer(ctx context.Context, data string) error {
	if err := dbhooks.CheckMarker(c.cfg.Dir, c.State); err != nil {
		return err
	}
	return postmaster.StopOrKill(ctx, data)
}

// describeFailures returns the failures so far as a parenthesized suffix for a message, or "".
func (c *Clone) describeFailures() string {
	if len(c.failures) == 0 {
		return ""
	}
	return " (" + strings.Join(c.failures, "; ") + ")"
}

// Attempt calls fill to copy the database into new spare directories. Each attempt gets its own,
// because a program left running by a previous agent may still write to older ones.
func (c *Clone) Attempt(origin string, fill func(datadir.Volumes) error) error {
	c.Suffix = datadir.NewSuffix(datadir.CopyPrefix)
	err := c.data.RemoveTemporary(c.Volumes.Data())
	to := c.Volumes.Spare(c.Suffix)
	for _, v := range to {
		err = errors.Join(err, os.MkdirAll(v.Dir, 0o700))
	}
	what := "is receiving a base backup from " + origin + c.describeFailures()
	err = errors.Join(err, c.log(what))
	defer c.condition.Track(what, func() (_, _ model.Bytes) { return to.Size(), c.Needs.size() })()
	if err == nil {
		err = fill(to)
	}
	if err == nil {
		err = c.Seal()
	}
	if err != nil {
		c.failures = append(c.failures, origin+" failed: "+strings.Join(strings.Fields(err.Error()), " "))
	}
	return err
}

// Seal makes a finished copy start only as a standby, with the group of the old data.
func (c *Clone) Seal() error {
	to := c.Volumes.Spare(c.Suffix)
	defer to.InheritGroup(c.Volumes.Data())
	return errors.Join(fsutil.RemoveFiles(to.Data(), control.StrayFiles...), fsutil.RemoveFiles(to.Data(), datadir.ExpendableName),
		control.ForbidWrites(to.Data()))
}

func (c *Clone) log(what string) error {
	return fsutil.Generate(filepath.Join(c.cfg.Dir, cloneLog), []byte(time.Now().UTC().Format(time.RFC3339)+" "+what+"\n"))
}

// Swap replaces the old data with the copy. It returns the directory in which they are preserved,
// unless they were the placeholder.
func (c *Clone) Swap(ctx context.Context) (aside string, err error) {
	unlock, err := c.data.Lock()
	if err != nil {
		return "", err
	}
	defer unlock()
	if err := c.server.StopGate(ctx); err != nil {
		return "", err
	}
	data := c.Volumes.Data()
	suffix, blank := datadir.NewSuffix(datadir.AsidePrefix), c.State.HasNothingToPreserve(data)
	if blank {
		suffix = datadir.NewSuffix(datadir.CopyPrefix)
	}
	if !datadir.HasVersionFile(data) && len(fsutil.Entries(filepath.Join(data, datadir.TablespaceLinks))) > 0 {
		// Vacate needs PG_VERSION to find the directory to preserve in each tablespace.
		if err := fsutil.EnsureFile(filepath.Join(data, "PG_VERSION"), []byte(c.Needs.Major+"\n")); err != nil {
			return "", err
		}
	}
	old, err := c.data.Vacate(ctx, &c.State, data, suffix)
	if err != nil {
		return "", err
	}
	// Remove succeeds only if there was nothing to preserve.
	if dir := old.Spare(suffix).Data(); !blank && os.Remove(dir) != nil {
		aside = dir
		// Include the configuration, so that an operator can start the preserved data and look for
		// lost writes.
		for _, name := range datadir.InitdbFiles {
			_ = fsutil.CopyFile(filepath.Join(old.Data(), name), filepath.Join(aside, name))
		}
	}
	if err := c.data.Install(&c.State, c.Volumes, c.Suffix); err != nil {
		return aside, err
	}
	_ = c.data.RemoveDelta(ctx, data, nil) // what is left is empty, or the source host's own files
	next := c.State
	next.Initialised, next.Blank, next.Stock, next.System = false, "", false, c.Primary.Lineage.System
	next.Torn, next.Spare, next.Rewound = false, "", ""
	next.Spared = min(next.Spared, uint64(c.Primary.Lineage.LSN))
	if c.restored {
		next.Rewound = c.Primary.Addr
	}
	return aside, c.data.ReplaceState(&c.State, next)
}

// NewClone returns a clone whose caller chooses the source and makes the copy.
func (m *Manager) NewClone(st datadir.State) *Clone { return &Clone{Manager: m, State: st} }
