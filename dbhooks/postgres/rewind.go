package postgres

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"ferryman"
	"ferryman/internal/atomicfile"
	"ferryman/internal/proc"
)

// rewind stops the server, preserves the diverged WAL and runs pg_rewind.
func (e *Engine) rewind(ctx context.Context, st state, own past, args ferryman.Args) (ferryman.Result, error) {
	data, err := e.data(ctx)
	if err != nil {
		return ferryman.Result{}, err
	}
	source, err := e.source(ctx, args.From)
	if err != nil {
		return ferryman.Result{}, err
	}
	defer source.Close()
	if source.past.contains(own.history(), own.at) {
		sends, err := source.sends(ctx, own.at)
		if err == nil && !sends {
			err = fmt.Errorf("this standby has not diverged, but primary %s has already removed the "+
				"WAL that the standby needs; a new base backup is required", source.addr)
		}
		return ferryman.Result{History: own.history(), Position: uint64(own.at)}, err
	}
	from, err := source.divergencePoint(own)
	if err == nil && exists(filepath.Join(data, "backup_label")) {
		err = errors.New("the data directory has a backup_label, so it may not be consistent")
	}
	if err == nil {
		err = source.ensureCheckpoint(ctx)
	}
	var here volumes
	if err == nil {
		here, err = volumesOf(data)
	}
	if err == nil {
		err = errors.Join(e.use(here), here.changeable(e.major()))
	}
	if err != nil {
		return ferryman.Result{}, fmt.Errorf("%w; a new base backup is required", err)
	}
	if err := e.shut(ctx, data); err != nil {
		return ferryman.Result{}, err
	}
	// The slot retains the WAL that the source writes from now on.
	if err := source.keeps(ctx, slot(e.cfg.Address)); err != nil {
		return ferryman.Result{}, err
	}
	kept := here.spare(stamped(copyPrefix)).data()
	defer e.sweep(data) // the next clone reports any failure
	end, err := e.held(ctx)
	if err == nil {
		err = copyWAL(data, kept, from, max(end.at, own.at))
	}
	if err != nil {
		return ferryman.Result{}, fmt.Errorf("cannot save a copy of the diverged WAL before pg_rewind: %w", err)
	}
	aside := here.spare(stamped(asidePrefix)).data()
	if err := errors.Join(os.Rename(kept, aside), atomicfile.SyncDir(filepath.Dir(aside))); err != nil {
		return ferryman.Result{}, err
	}
	if err := e.rewindTo(ctx, &st, source, data); err != nil {
		if !st.Torn && st.Rewound == "" { // nothing was rewound
			return ferryman.Result{}, errors.Join(err, os.RemoveAll(aside))
		}
		return ferryman.Result{SetAside: aside}, err
	}
	e.setDiverged("")
	return ferryman.Result{SetAside: aside}, nil
}

// rewindTo runs pg_rewind in spare directories. That keeps it away from the host's own files, which
// it would replace, remove or fail on, and no server can start on a half-finished result.
func (e *Engine) rewindTo(ctx context.Context, st *state, source *source, data string) error {
	program, err := e.tool("pg_rewind")
	if err != nil {
		return err
	}
	fetch, err := e.restoreCommand(ctx, data)
	if err != nil {
		return err
	}
	altered, err := os.ReadFile(filepath.Join(data, autoName))
	if err = ignore(err, fs.ErrNotExist); err != nil {
		return err
	}
	unlock, err := e.lockData()
	if err != nil {
		return err
	}
	defer unlock()
	here, err := e.vacate(ctx, st, data, stamped(asidePrefix))
	if err != nil {
		return err
	}
	target, next := here.spare(st.Spare), *st
	next.Rewound, next.Spared = source.addr, 0
	if err := e.replace(st, next); err != nil {
		return err
	}
	touched, failed := false, e.finishCrashRecovery(ctx, filepath.Dir(program), target.data())
	if failed == nil {
		touched, failed = e.pgRewind(ctx, program, source, target, fetch)
	}
	if failed != nil && touched {
		return errors.Join(failed, markHalfRewound(target.data()))
	}
	if failed != nil {
		next.Rewound = ""
	}
	err = errors.Join(removeFiles(target.data(), strayFiles...), e.forbidWrites(target.data()),
		atomicfile.Write(filepath.Join(target.data(), autoName), altered, 0o600))
	if err != nil {
		return errors.Join(failed, err)
	}
	// Drop the tablespaces that the source does not have.
	here = slices.DeleteFunc(here, func(v volume) bool {
		return !exists(filepath.Join(target.data(), v.link))
	})
	target.inheritGroup(data)
	if err := here.spare(st.Spare).moveTo(here); err != nil {
		return errors.Join(failed, err)
	}
	e.recordLeftoverTargets(data)
	for _, v := range target { // only the source host's own files remain
		failed = errors.Join(failed, os.RemoveAll(v.dir))
	}
	next.Torn, next.Spare = false, ""
	return errors.Join(failed, e.replace(st, next))
}

var loggedHints = regexp.MustCompile(`(?m)^wal_log_hints setting: +on$`)

// finishCrashRecovery gives crashed data in a spare directory the clean shutdown that pg_rewind
// requires. pg_rewind's own attempt would lack the configuration and recycle the WAL that it needs.
func (e *Engine) finishCrashRecovery(ctx context.Context, bin, data string) error {
	c, err := readControl(data)
	if err != nil || c.clean() {
		return err
	}
	controlData, err := run(ctx, filepath.Join(bin, "pg_controldata"), nil, "-D", data)
	if err == nil {
		err = errors.Join(removeFiles(data, strayFiles...), removeFiles(data, signalName))
	}
	config, unwritten := e.offlineConfig()
	if err = errors.Join(err, unwritten); err != nil {
		return err
	}
	defer e.report("is finishing crash recovery before pg_rewind", func() (_, _ ferryman.Bytes) {
		return bytesReadIn(data), 0
	})()
	err = runLong(ctx, &transcript{}, filepath.Join(bin, "postgres"), e.toolEnvironment(),
		"--single", "-D", data, "-c", config, "-c", "data_directory="+data,
		"-c", "wal_keep_size=1TB", "-c", "log_destination=stderr",
		// pg_rewind must see the value with which the diverged WAL was written.
		"-c", fmt.Sprint("wal_log_hints=", loggedHints.MatchString(controlData)), "template1")
	if err != nil {
		return fmt.Errorf("crash recovery failed: %w; a new base backup is required", err)
	}
	return nil
}

// bytesReadIn returns how much the single-user server in data has read, or 0 if that is unknown.
func bytesReadIn(data string) ferryman.Bytes {
	var pid int
	lock, _ := os.ReadFile(filepath.Join(data, "postmaster.pid"))
	_, _ = fmt.Sscanf(string(lock), "-%d", &pid) // a single-user server negates its pid
	counters, _ := proc.IO(pid)
	return ferryman.Bytes(counters.RChar)
}

// pgRewind runs pg_rewind and reports whether it may have changed the data. fetch is a
// restore_command, or empty.
func (e *Engine) pgRewind(
	ctx context.Context, program string, from *source, target volumes, fetch string,
) (bool, error) {
	host, port, err := net.SplitHostPort(from.addr)
	if err != nil {
		return false, err
	}
	args := []string{"--progress", "--target-pgdata=" + target.data(), "--source-server=" + words(
		setting{"host", host}, setting{"port", port}, setting{"user", e.user()},
		setting{"dbname", from.database})}
	fetch, env := fetchingFor(fetch, target.data())
	if fetch != "" {
		// pg_rewind reads the command from the target's configuration, where postgresql.auto.conf
		// wins. The caller restores that file.
		line := setting{"restore_command", fetch}.String() + "\n"
		err := errors.Join(generate(filepath.Join(target.data(), "postgresql.conf"), nil),
			generate(filepath.Join(target.data(), autoName), []byte(line)))
		if err != nil {
			return false, err
		}
		args = append(args, "--restore-target-wal")
	}
	var said transcript
	wal := filepath.Join(target.data(), walDir) + "/"
	before := sizeOf(wal)
	defer e.report("is running pg_rewind", func() (_, _ ferryman.Bytes) {
		if done, total := said.progress(); total > 0 {
			return done, total
		}
		return max(sizeOf(wal), before) - before, 0 // WAL fetched from the archive so far
	})()
	err = runLong(ctx, &said, program, e.toolEnvironment(append(e.login(), env...)...), args...)
	// pg_rewind prints how much it needs to copy before it changes anything.
	touched := said.counts || strings.Contains(said.String(), "need to copy") ||
		len(said.String()) == transcriptLength
	if err == nil && !exists(filepath.Join(target.data(), "backup_label")) {
		err = errors.New("pg_rewind found nothing to rewind although the servers have " +
			"diverged; a new base backup is required")
	}
	return touched, unreadable(err, from.addr)
}

// divergencePoint returns the LSN at which the source's history left that of own. pg_rewind
// compares timeline numbers, and would do nothing if both servers had the same.
func (s *source) divergencePoint(own past) (lsn, error) {
	if own.system != s.past.system {
		return 0, fmt.Errorf("this node's system identifier differs from that of primary %s", s.addr)
	}
	if same(own.history(), s.past.history()) {
		return 0, fmt.Errorf("local WAL ends at LSN %s, beyond the primary's at %s on the same "+
			"timeline (%d), which pg_rewind cannot undo", own.at, s.past.at, own.timeline)
	}
	if own.timeline == s.past.timeline {
		return 0, fmt.Errorf("this server and the primary each started a different timeline with the "+
			"same ID (%d), and pg_rewind cannot tell them apart", own.timeline)
	}
	if end, ok := s.past.end(own.history()); ok {
		return end, nil
	}
	for i := len(own.before) - 1; i >= 0; i-- {
		b := own.before[i]
		if end, ok := s.past.end(own.names.history(own.system, b.timeline)); ok {
			return min(end, b.end), nil
		}
	}
	return 0, errors.New("the point at which the servers diverged cannot be determined")
}

// ensureCheckpoint runs a checkpoint on the source. Until the first one after a promotion,
// pg_control has the previous timeline, which pg_rewind would use.
func (s *source) ensureCheckpoint(ctx context.Context) error {
	if err := s.ask(ctx, "checkpoint", nil); err != nil {
		return err
	}
	var timeline uint32
	if err := s.ask(ctx, "select timeline_id from pg_control_checkpoint()", &timeline); err != nil {
		return err
	}
	if timeline != s.past.timeline {
		return fmt.Errorf("pg_rewind cannot run yet: pg_control on primary %s is still on timeline "+
			"%d, but its WAL is on timeline %d", s.addr, timeline, s.past.timeline)
	}
	return nil
}

// changeable fails if the database contains a file at which pg_rewind would fail halfway.
func (vs volumes) changeable(major string) error {
	check := func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return ignore(err, fs.ErrNotExist) // the server still runs
		case filepath.Base(filepath.Dir(path)) == tablespaceLinks:
		case !d.IsDir() && !d.Type().IsRegular():
			return fmt.Errorf("%s is a link or a special file, which pg_rewind cannot handle", path)
		case !mayWrite(path) && exists(path):
			return fmt.Errorf("%s is not writable, which pg_rewind requires", path)
		}
		return nil
	}
	for _, v := range vs {
		for _, name := range entries(v.dir) {
			if !vs.holds(v, name, major) {
				continue
			}
			if err := filepath.WalkDir(filepath.Join(v.dir, name), check); err != nil {
				return err
			}
		}
	}
	return nil
}

// copyWAL copies the history files and the WAL segments between two LSNs. Later segments are old
// files that are waiting to be reused.
func copyWAL(data, to string, from, end lsn) error {
	l, err := openWAL(filepath.Join(data, "pg_wal"))
	if err != nil {
		return err
	}
	defer l.Close()
	if err := os.MkdirAll(to, 0o700); err != nil {
		return err
	}
	files, err := os.ReadDir(l.dir)
	if err != nil {
		return err
	}
	first, last := segmentName(0, from, l.segment)[8:], segmentName(0, end, l.segment)[8:]
	for _, f := range files {
		if name := f.Name(); len(name) == 24 && name[8:] >= first && name[8:] <= last || filepath.Ext(name) == ".history" {
			if err := copyFile(filepath.Join(l.dir, name), filepath.Join(to, name)); err != nil {
				return err
			}
		}
	}
	return errors.Join(atomicfile.SyncDir(to), atomicfile.SyncDir(filepath.Dir(to)))
}

func copyFile(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Sync(), out.Close())
}
