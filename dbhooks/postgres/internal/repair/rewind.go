package repair

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/subprocess"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

// rewind stops the server, preserves the diverged WAL and runs pg_rewind.
func (m *Manager) rewind(
	ctx context.Context, st datadir.State, own wal.Lineage, args model.Args,
) (model.Result, error) {
	source, err := m.dialer.OpenSource(ctx, args.From)
	if err != nil { // a base backup would fail too
		return model.Result{Blockers: []string{err.Error()}}, err
	}
	defer source.Close()
	result, err := m.rewindFrom(ctx, st, own, source, true)
	return source.Blame(ctx, result, err)
}

// rewindFrom preserves the diverged WAL unless the caller knows that it exists elsewhere.
func (m *Manager) rewindFrom(
	ctx context.Context, st datadir.State, own wal.Lineage, source *session.Source, preserve bool,
) (model.Result, error) {
	data, err := m.data.Path()
	if err != nil {
		return model.Result{}, err
	}
	if source.Lineage.Contains(own.History(), own.LSN) {
		sends, err := source.HasWALFrom(ctx, own.LSN)
		if err == nil && !sends {
			err = fmt.Errorf("this standby has not diverged, but primary %s has already removed the "+
				"WAL that the standby needs; a new base backup is required", source.Addr)
		}
		return model.Result{History: own.History(), Position: uint64(own.LSN)}, err
	}
	if why := datadir.DescribeFullDisk(data); why != "" { // a base backup would fail too
		return model.Result{Blockers: []string{why}}, errors.New(why)
	}
	from, err := divergencePoint(source, own)
	if err == nil && fsutil.Exists(filepath.Join(data, "backup_label")) {
		err = errors.New("the data directory has a backup_label, so it may not be consistent")
	}
	var here datadir.Volumes
	if err == nil {
		if err := ensureCheckpoint(ctx, source); err != nil {
			return model.Result{}, err
		}
		here, err = datadir.VolumesOf(data)
	}
	if err == nil {
		if err := m.data.UseVolumes(here); err != nil { // a base backup would fail too
			return model.Result{Blockers: []string{err.Error()}}, err
		}
		err = here.CheckRewindable(m.data.Major())
	}
	if err != nil {
		return model.Result{}, fmt.Errorf("%w; a new base backup is required", err)
	}
	if err := postmaster.StopOrKill(ctx, data); err != nil {
		return model.Result{}, err
	}
	// The slot retains the WAL that the source writes from now on. A standby cluster uses the
	// archive.
	usesSlots := !st.FollowsRemote()
	if usesSlots {
		if err := source.EnsureSlot(ctx, replslot.Name(m.cfg.Address)); err != nil {
			return model.Result{}, err
		}
	}
	aside := ""
	if preserve {
		if aside, err = m.preserveWAL(here, from, own.LSN); err != nil {
			return model.Result{}, fmt.Errorf("cannot save a copy of the diverged WAL before pg_rewind: %w", err)
		}
	}
	if err = checkSpaceForWAL(ctx, source, data, from, own.LSN); err == nil {
		// Under load, the source writes more than a member's slot retains before this server
		// streams.
		c := &Clone{Manager: m, Primary: source}
		if usesSlots {
			c.createCloneSlot(ctx, false)
		}
		if err = m.rewindTo(ctx, &st, source, data); err != nil && usesSlots {
			c.dropCloneSlot(ctx)
		}
	}
	switch {
	case err == nil:
		m.condition.SetDiverged("")
	case !st.Torn && st.Rewound == "": // nothing was rewound
		return model.Result{}, errors.Join(err, os.RemoveAll(aside))
	}
	return model.Result{SetAside: aside}, err
}

// preserveWAL copies the WAL from an LSN to its end, and returns the directory of the copy.
func (m *Manager) preserveWAL(here datadir.Volumes, from, known wal.LSN) (string, error) {
	kept := here.Spare(datadir.NewSuffix(datadir.CopyPrefix)).Data()
	defer m.data.RemoveTemporary(here.Data()) // the next clone reports any failure
	end, err := m.data.EndOfWAL()
	if err == nil {
		err = copyWAL(here.Data(), kept, from, max(end.LSN, known))
	}
	if err != nil {
		return "", err
	}
	aside := here.Spare(datadir.NewSuffix(datadir.AsidePrefix)).Data()
	return aside, atomicfile.Rename(kept, aside)
}

// walToCopy returns the size of the files in the source's pg_wal that the local one lacks.
func walToCopy(ctx context.Context, source *session.Source, data string) (need model.Bytes, _ error) {
	var sizes map[string]int64
	if err := source.Query(ctx, "select json_object_agg(name, size) from pg_ls_waldir()", &sizes); err != nil {
		return 0, err
	}
	for name, size := range sizes {
		if !fsutil.Exists(filepath.Join(data, wal.DirName, name)) {
			need += model.Bytes(size)
		}
	}
	return need, nil
}

// checkSpaceForWAL fails if the source's pg_wal, and the diverged WAL that must be fetched from the
// archive, do not fit beside the local WAL. pg_rewind copies every file before it removes any, and
// a rewind that fails leaves unusable data.
func checkSpaceForWAL(ctx context.Context, source *session.Source, data string, fork, end wal.LSN) error {
	need, err := walToCopy(ctx, source, data)
	if err != nil {
		return err
	}
	dir := filepath.Join(data, wal.DirName)
	need += max(0, model.Bytes(max(end, fork)-fork)-files.SizeOf(dir+"/"))
	if _, free, known := datadir.FreeSpace(dir); known && need > free {
		return fmt.Errorf("pg_rewind would copy %s of WAL from %s, but only %s is free in %s; a new base backup is required",
			need.Human(), source.Addr, free.Human(), dir)
	}
	return nil
}

// rewindTo runs pg_rewind in spare directories. That keeps it away from the host's own files, which
// it would replace, remove or fail on, and no server can start on a half-finished result.
func (m *Manager) rewindTo(ctx context.Context, st *datadir.State, source *session.Source, data string) error {
	program, err := m.programs.Tool("pg_rewind")
	if err != nil {
		return err
	}
	fetch, err := m.settings.RestoreCommand(ctx, data)
	if err != nil {
		return err
	}
	altered, err := os.ReadFile(filepath.Join(data, conf.AutoName))
	if err = fsutil.Ignore(err, fs.ErrNotExist); err != nil {
		return err
	}
	unlock, err := m.data.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	here, err := m.data.VacateForRewind(ctx, st, data, datadir.NewSuffix(datadir.AsidePrefix), source.Addr)
	if err != nil {
		return err
	}
	target, next := here.Spare(st.Spare), *st
	next.Spared = 0
	if err := m.data.ReplaceState(st, next); err != nil {
		return err
	}
	touched, failed := false, m.finishCrashRecovery(ctx, filepath.Dir(program), target.Data())
	if failed == nil {
		touched, failed = m.pgRewind(ctx, program, source, target, fetch)
	}
	if failed != nil && touched {
		return errors.Join(failed, datadir.MarkHalfRewound(target.Data()))
	}
	if failed != nil {
		next.Rewound = ""
	}
	err = errors.Join(fsutil.RemoveFiles(target.Data(), control.StrayFiles...), control.ForbidWrites(target.Data()),
		atomicfile.Write(filepath.Join(target.Data(), conf.AutoName), altered, 0o600))
	if err != nil {
		return errors.Join(failed, err)
	}
	// Drop the tablespaces that the source does not have.
	here = slices.DeleteFunc(here, func(v datadir.Volume) bool {
		return !fsutil.Exists(filepath.Join(target.Data(), v.Link))
	})
	target.InheritGroup(data)
	if err := here.Spare(st.Spare).MoveTo(here); err != nil {
		return errors.Join(failed, err)
	}
	m.data.RecordLeftoverTargets(data)
	for _, v := range target { // only the source host's own files remain
		failed = errors.Join(failed, os.RemoveAll(v.Dir))
	}
	next.Torn, next.Spare = false, ""
	return errors.Join(failed, m.data.ReplaceState(st, next))
}

// finishCrashRecovery gives crashed data in a spare directory the clean shutdown that pg_rewind
// requires. pg_rewind's own attempt would lack the configuration and recycle the WAL that it needs.
func (m *Manager) finishCrashRecovery(ctx context.Context, bin, data string) error {
	c, err := control.Read(data)
	if err != nil || c.IsClean() {
		return err
	}
	dump, err := control.ReadDump(ctx, filepath.Join(bin, "pg_controldata"), data)
	if err == nil {
		err = errors.Join(fsutil.RemoveFiles(data, control.StrayFiles...), fsutil.RemoveFiles(data, control.StandbySignal))
	}
	config, unwritten := m.data.OfflineConfig()
	if err = errors.Join(err, unwritten); err != nil {
		return err
	}
	defer m.condition.Track("is finishing crash recovery before pg_rewind", func() (_, _ model.Bytes) {
		return bytesReadIn(data), 0
	})()
	err = subprocess.RunLong(ctx, &subprocess.Transcript{}, filepath.Join(bin, "postgres"), m.programs.ToolEnvironment(),
		"--single", "-D", data, "-c", config, "-c", "data_directory="+data,
		"-c", "wal_keep_size=1TB", "-c", "log_destination=stderr",
		// pg_rewind must see the value with which the diverged WAL was written.
		"-c", fmt.Sprint("wal_log_hints=", dump.LogsHints()), "template1")
	if err != nil {
		return fmt.Errorf("crash recovery failed: %w; a new base backup is required", err)
	}
	return nil
}

// bytesReadIn returns how much the single-user server in data has read, or 0 if that is unknown.
func bytesReadIn(data string) model.Bytes {
	var pid int
	lock, _ := os.ReadFile(filepath.Join(data, "postmaster.pid"))
	_, _ = fmt.Sscanf(string(lock), "-%d", &pid) // a single-user server negates its pid
	counters, _ := proc.IO(pid)
	return model.Bytes(counters.RChar)
}

// pgRewind runs pg_rewind and reports whether it may have changed the data. fetch is a
// restore_command, or empty.
func (m *Manager) pgRewind(
	ctx context.Context, program string, from *session.Source, target datadir.Volumes, fetch string,
) (bool, error) {
	host, port, err := net.SplitHostPort(from.Addr)
	if err != nil {
		return false, err
	}
	args := []string{"--progress", "--target-pgdata=" + target.Data(), "--source-server=" + conf.ConnString(
		append(session.HostOptions(ctx, host), conf.Set("port", port), conf.Set("user", m.dialer.User()),
			conf.Set("dbname", from.Database))...)}
	fetch, env := serverconf.FetchingFor(fetch, target.Data())
	if fetch != "" {
		// pg_rewind reads the command from the target's configuration, where postgresql.auto.conf
		// wins. The caller restores that file.
		line := conf.Set("restore_command", fetch).String() + "\n"
		err := errors.Join(fsutil.Generate(filepath.Join(target.Data(), "postgresql.conf"), nil),
			fsutil.Generate(filepath.Join(target.Data(), conf.AutoName), []byte(line)))
		if err != nil {
			return false, err
		}
		args = append(args, "--restore-target-wal")
	}
	var output subprocess.Transcript
	walDir := filepath.Join(target.Data(), wal.DirName) + "/"
	before := files.SizeOf(walDir)
	defer m.condition.Track("is running pg_rewind", func() (_, _ model.Bytes) {
		if done, total := output.Progress(); total > 0 {
			return done, total
		}
		return max(files.SizeOf(walDir), before) - before, 0 // WAL fetched from the archive so far
	})()
	err = subprocess.RunLong(ctx, &output, program,
		m.programs.ToolEnvironment(append(m.dialer.EnvironmentFor(from.Addr), env...)...), args...)
	// pg_rewind prints how much it needs to copy before it changes anything.
	touched := output.HasProgress || strings.Contains(output.String(), "need to copy") ||
		len(output.String()) == subprocess.TranscriptLength
	if err == nil && !fsutil.Exists(filepath.Join(target.Data(), "backup_label")) {
		err = errors.New("pg_rewind found nothing to rewind although the servers have " +
			"diverged; a new base backup is required")
	}
	return touched, explainUnreadable(err, from.Addr)
}

// divergencePoint returns the LSN at which the source's history left that of own. pg_rewind
// compares timeline numbers, and would do nothing if both servers had the same.
func divergencePoint(s *session.Source, own wal.Lineage) (wal.LSN, error) {
	if own.System != s.Lineage.System {
		return 0, fmt.Errorf("this node's system identifier differs from that of primary %s", s.Addr)
	}
	if wal.SameHistory(own.History(), s.Lineage.History()) {
		return 0, fmt.Errorf("local WAL ends at LSN %s, beyond the primary's at %s on the same "+
			"timeline (%d), which pg_rewind cannot undo", own.LSN, s.Lineage.LSN, own.Timeline)
	}
	if own.Timeline == s.Lineage.Timeline {
		return 0, fmt.Errorf("this server and the primary each started a different timeline with the "+
			"same ID (%d), and pg_rewind cannot tell them apart", own.Timeline)
	}
	if end, ok := s.Lineage.EndOf(own.History()); ok {
		return end, nil
	}
	for _, b := range slices.Backward(own.Ancestors) {
		if end, ok := s.Lineage.EndOf(own.Names.History(own.System, b.Timeline)); ok {
			return min(end, b.End), nil
		}
	}
	return 0, errors.New("the point at which the servers diverged cannot be determined")
}

// ensureCheckpoint runs a checkpoint on the source. Until the first one after a promotion,
// pg_control has the previous timeline, which pg_rewind would use.
func ensureCheckpoint(ctx context.Context, s *session.Source) error {
	if err := s.Query(ctx, "checkpoint", nil); err != nil {
		return err
	}
	var timeline uint32
	if err := s.Query(ctx, "select timeline_id from pg_control_checkpoint()", &timeline); err != nil {
		return err
	}
	if timeline != s.Lineage.Timeline {
		return fmt.Errorf("pg_rewind cannot run yet: pg_control on primary %s is still on timeline "+
			"%d, but its WAL is on timeline %d", s.Addr, timeline, s.Lineage.Timeline)
	}
	return nil
}

// copyWAL copies the history files and the WAL segments between two LSNs. Later segments are old
// files that are waiting to be reused.
func copyWAL(data, to string, from, end wal.LSN) error {
	l, err := wal.Open(filepath.Join(data, "pg_wal"))
	if err != nil {
		return err
	}
	defer l.Close()
	if err := os.MkdirAll(to, 0o700); err != nil {
		return err
	}
	files, err := os.ReadDir(l.Dir)
	if err != nil {
		return err
	}
	first, last := wal.SegmentName(0, from, l.SegmentSize)[8:], wal.SegmentName(0, end, l.SegmentSize)[8:]
	for _, f := range files {
		if name := f.Name(); wal.IsSegment(name) && name[8:] >= first && name[8:] <= last || filepath.Ext(name) == ".history" {
			if err := fsutil.CopyFile(filepath.Join(l.Dir, name), filepath.Join(to, name)); err != nil {
				return err
			}
		}
	}
	return errors.Join(atomicfile.SyncDir(to), atomicfile.SyncDir(filepath.Dir(to)))
}
