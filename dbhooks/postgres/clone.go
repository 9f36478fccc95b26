package postgres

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

	"ferryman"
	"ferryman/dbhooks"
)

// clone copies the source's data into spare directories, stops the server, preserves the old data
// and installs the copy. own is zero if the local data are missing or damaged. Data that can
// replicate from the source are kept unless args.Force is set.
func (e *Engine) clone(ctx context.Context, st state, own place, args ferryman.Args) (ferryman.Result, error) {
	var result ferryman.Result
	data, err := e.data(ctx)
	if err != nil {
		return result, err
	}
	source, err := e.source(ctx, args.From)
	if err != nil {
		return result, err
	}
	defer source.Close()
	if st.Torn {
		if err := e.clear(ctx, &st, data); err != nil {
			return result, err
		}
		own = place{}
	}
	usable := own.system != "" && own.system != st.Blank
	if usable && !args.Force && source.past.contains(own.history(), own.at) {
		if sends, err := source.sends(ctx, own.at); err != nil || sends {
			return ferryman.Result{History: own.history(), Position: uint64(own.at)}, err
		}
		if err := e.checkOutrun(ctx, source); err != nil {
			return result, err
		}
	}
	if err := errors.Join(os.MkdirAll(e.cfg.Dir, 0o700), e.sweep(data)); err != nil {
		return result, err
	}
	defer e.sweep(data) // the next clone reports any failure
	c := &cloning{Engine: e, st: st, primary: source}
	if err := source.ask(ctx, requirementsQuery, &c.needs); err != nil {
		return result, err
	}
	related := cmp.Or(own.system, st.System) == source.past.system
	if c.here, err = e.placeCopy(ctx, c.needs, data, related); err != nil {
		return result, err
	}
	// The slot retains the WAL that is written after the copy.
	if err := source.keeps(ctx, slot(e.cfg.Address)); err != nil {
		return result, err
	}
	if args.Force {
		// A standby that kept streaming would acknowledge commits that the copy lacks.
		if err := c.stopServer(ctx); err != nil {
			return result, err
		}
	}
	if err := c.copy(ctx, own); err != nil {
		c.dropCloneSlot(ctx)
		return result, err
	}
	if err := e.disableInvalidSettings(ctx, c.here.spare(c.suffix).data()); err != nil {
		return result, err
	}
	// The copy may have taken hours, during which the slot or the primary may have been lost.
	primary, err := e.source(ctx, args.From)
	if err != nil {
		return result, err
	}
	defer primary.Close()
	if err := primary.keeps(ctx, slot(e.cfg.Address)); err != nil {
		return result, err
	}
	if result.SetAside, err = c.swap(ctx, own.system != "" && own.system == st.Blank); err != nil {
		return result, err
	}
	e.setDiverged("")
	at, err := e.held(ctx)
	if c.restored { // the rest of its WAL is in the archive
		at.place, _, err = backupStart(data, source.past.names)
	}
	c.recordCompletion(ctx, primary, at.at)
	result.History, result.Position = at.history(), uint64(at.at)
	return result, errors.Join(err, e.writeConfig(ctx, c.st, data))
}

// recordCompletion does the bookkeeping for a copy that has WAL up to end. The copy is usable even
// if all of it fails.
func (c *cloning) recordCompletion(ctx context.Context, primary *source, end lsn) {
	for _, name := range []string{slot(c.cfg.Address), c.cloneSlot()} {
		_ = primary.advanceSlot(ctx, name, end)
	}
	_, _ = c.trackArchive(ctx, primary.client, primary.past.place, nil)
	record := c.lastClone()
	record.CatchingUp, record.Fallback = true, ""
	if c.cfg.Extra[CloneCommand] != "" && !c.restored {
		record.Fallback = c.failures[0]
	}
	_ = c.saveClone(record)
}

// cloning is the state of a clone in progress.
type cloning struct {
	*Engine
	st       state
	primary  *source
	needs    needs
	here     volumes // final location of the copy
	suffix   string  // suffix of the spare directories that receive the copy
	restored bool    // the copy was restored by clone_command
	failures []string
}

// cloneLog records the source of the last clone, and why other sources failed.
const cloneLog = "ferryman-clone.log"

// copy first tries the sources that put no load on the primary: the archive, then a standby. If the
// previous copy from such a source hung or never caught up, it copies the primary instead.
func (c *cloning) copy(ctx context.Context, own place) error {
	donor, err := c.donor(ctx, c.primary, c.needs.size())
	if err != nil {
		return err
	}
	archive := c.cfg.Extra[CloneCommand] != ""
	if c.lastCopyFailed(own) {
		archive, donor = false, ""
		c.failures = []string{"the previous copy of the database on this node, cloned from a backup or " +
			"a standby, never caught up with the primary"}
	}
	next := c.st
	if next.Spared = 0; archive || donor != "" {
		next.Spared = math.MaxUint64
	}
	if err := c.replace(&c.st, next); err != nil {
		return err
	}
	restore := func(to volumes) error { return c.restore(ctx, c.primary, c.here.data(), to) }
	if c.restored = archive && c.attempt("database.clone_command", restore) == nil; c.restored {
		return nil
	}
	from := func(addr string) error {
		return c.attempt(addr, func(to volumes) error {
			return c.baseBackup(ctx, addr, c.createCloneSlot(ctx, addr), to)
		})
	}
	if donor != "" && from(donor) == nil {
		return nil
	}
	before := c.why()
	if err := from(c.primary.addr); err != nil {
		return fmt.Errorf("%w%s", err, before)
	}
	return nil
}

// lastCopyFailed reports whether the last copy from the archive or a standby never caught up.
func (c *cloning) lastCopyFailed(own place) bool {
	if own.system == "" && c.st.From != "" && c.st.Spared != math.MaxUint64 {
		return false // it replicated, and was damaged later
	}
	return c.st.Spared > 0 && (own.system != c.primary.past.system || uint64(own.at) < c.st.Spared)
}

// stopServer stops the local server, unless its role has changed since the clone began.
func (c *cloning) stopServer(ctx context.Context) error {
	if err := dbhooks.CheckMarker(c.cfg.Dir, c.st); err != nil {
		return err
	}
	return c.shut(ctx, c.here.data())
}

// why returns the failures so far as a parenthesized suffix for a message, or "".
func (c *cloning) why() string {
	if len(c.failures) == 0 {
		return ""
	}
	return " (" + strings.Join(c.failures, "; ") + ")"
}

// attempt calls fill to copy the database into new spare directories. Each attempt gets its own,
// because a program left running by a previous agent may still write to older ones.
func (c *cloning) attempt(origin string, fill func(volumes) error) error {
	c.suffix = stamped(copyPrefix)
	err := c.sweep(c.here.data())
	to := c.here.spare(c.suffix)
	for _, v := range to {
		err = errors.Join(err, os.MkdirAll(v.dir, 0o700))
	}
	what := "is receiving a base backup from " + origin + c.why()
	entry := time.Now().UTC().Format(time.RFC3339) + " " + what + "\n"
	err = errors.Join(err, generate(filepath.Join(c.cfg.Dir, cloneLog), []byte(entry)))
	defer c.report(what, func() (_, _ ferryman.Bytes) { return to.size(), c.needs.size() })()
	if err == nil {
		err = fill(to)
	}
	if err == nil {
		err = errors.Join(removeFiles(to.data(), strayFiles...), c.forbidWrites(to.data()))
	}
	if err == nil {
		to.inheritGroup(c.here.data())
	} else {
		c.failures = append(c.failures, origin+" failed: "+strings.Join(strings.Fields(err.Error()), " "))
	}
	return err
}

// swap replaces the old data with the copy. It returns the directory in which they are preserved,
// unless they were the placeholder.
func (c *cloning) swap(ctx context.Context, blank bool) (aside string, err error) {
	unlock, err := c.lockData()
	if err != nil {
		return "", err
	}
	defer unlock()
	suffix := stamped(asidePrefix)
	if blank {
		suffix = stamped(copyPrefix)
	}
	data := c.here.data()
	if !hasVersionFile(data) && len(entries(filepath.Join(data, tablespaceLinks))) > 0 {
		// The version selects the directory to preserve in each tablespace.
		if err := generate(filepath.Join(data, "PG_VERSION"), []byte(c.needs.Major+"\n")); err != nil {
			return "", err
		}
	}
	old, err := c.vacate(ctx, &c.st, data, suffix)
	if err != nil {
		return "", err
	}
	// Remove succeeds only if there was nothing to preserve.
	if dir := old.spare(suffix).data(); !blank && os.Remove(dir) != nil {
		aside = dir
		// Include the configuration, so that an operator can start the preserved data and look for
		// lost writes.
		for _, name := range stock {
			_ = copyFile(filepath.Join(old.data(), name), filepath.Join(aside, name))
		}
	}
	if err := c.install(&c.st, c.here, c.suffix); err != nil {
		return aside, err
	}
	next := c.st
	next.Initialised, next.Blank, next.Stock, next.System = false, "", false, c.primary.past.system
	next.Torn, next.Spare, next.Rewound = false, "", ""
	next.Spared = min(next.Spared, uint64(c.primary.past.at))
	if c.restored {
		next.Rewound = c.primary.addr
	}
	return aside, c.replace(&c.st, next)
}
