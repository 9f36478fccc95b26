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
	defer e.sweep(data) // what it cannot remove, the next one tells
	c := &cloning{Engine: e, st: st, primary: source}
	if err := source.ask(ctx, requirementsQuery, &c.needs); err != nil {
		return result, err
	}
	related := cmp.Or(own.system, st.System) == source.past.system
	if c.here, err = e.placeCopy(ctx, c.needs, data, related); err != nil {
		return result, err
	}
	if err := source.keeps(ctx, slot(e.cfg.Address)); err != nil { // what comes after the copy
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
	// Hours may have passed, in which the slot was lost, or the primary.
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

// cloning is one clone that is under way.
type cloning struct {
	*Engine
	st       state
	primary  *source
	needs    needs
	here     volumes // where the copy goes in the end
	suffix   string  // of the spare directories in which it is made
	restored bool    // it is from the archive
	failures []string
}

// cloneLog records the source of the last clone, and why other sources failed.
const cloneLog = "ferryman-clone.log"

// copy tries what spares the primary first: the archive, then a standby. Where such a copy hung, or
// could not follow, the next one is from the primary.
func (c *cloning) copy(ctx context.Context, own place) error {
	donor, err := c.donor(ctx, c.primary, c.needs.size())
	if err != nil {
		return err
	}
	archive := c.cfg.Extra[CloneCommand] != ""
	if c.lastCopyFailed(own) {
		archive, donor = false, ""
		c.failures = []string{"the previous copy from a backup or standby never caught up with the primary"}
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

// why is what failed so far.
func (c *cloning) why() string {
	if len(c.failures) == 0 {
		return ""
	}
	return " (" + strings.Join(c.failures, "; ") + ")"
}

// attempt has one method fill spare directories. Each has its own: a program that an agent left
// behind may still write to earlier ones.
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
	if dir := old.spare(suffix).data(); !blank && os.Remove(dir) != nil { // unless it is empty
		aside = dir
		for _, name := range stock { // for whoever starts them, to look for what was lost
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
