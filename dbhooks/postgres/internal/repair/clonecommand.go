package repair

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/subprocess"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/internal/host/atomicfile"
)

// restore runs clone_command to make the copy, and fails unless the result can replicate from the
// primary.
func (m *Manager) restore(ctx context.Context, primary *session.Source, data string, to datadir.Volumes) error {
	command := m.cfg.Extra[conf.OptionCloneCommand]
	var spaces []string
	for _, v := range to {
		if v.OID() != "" {
			spaces = append(spaces, v.OID()+"="+v.Dir)
		}
	}
	if len(spaces) > 0 && !strings.Contains(command, "TABLESPACES") {
		return errors.New("clone_command does not use $TABLESPACES, so it would overwrite the existing tablespaces")
	}
	env := m.programs.ToolEnvironment("PGDATA="+to.Data(), "TABLESPACES="+strings.Join(spaces, " "))
	if err := subprocess.RunLong(ctx, &subprocess.Transcript{}, subprocess.Shell, env, "-c", command); err != nil {
		if strings.Contains(err.Error(), "unable to set ownership") { // pgBackRest's wording
			err = fmt.Errorf("%w; run `sudo ferryman setup` and restart the agent", err)
		}
		return err
	}
	if _, _, err := control.BackupStart(to.Data(), primary.Lineage.Names); err != nil {
		return fmt.Errorf("clone_command did not restore a backup into $PGDATA: %w", err)
	}
	if err := Relink(to); err != nil {
		return err
	}
	if err := m.acceptRestored(ctx, primary, data, to); err != nil {
		return err
	}
	_, err := m.programs.Run(ctx, "initdb", "--sync-only", "--pgdata="+to.Data()) // not every backup tool calls fsync
	return err
}

// acceptRestored returns an error that wraps ErrNoBackup unless the backup in to can replicate from
// the primary.
func (m *Manager) acceptRestored(ctx context.Context, primary *session.Source, data string, to datadir.Volumes) error {
	begins, segment, err := control.BackupStart(to.Data(), primary.Lineage.Names)
	if err == nil && !primary.Lineage.Contains(begins.History(), begins.LSN) {
		err = fmt.Errorf("the restored backup starts at %s, which is not in the timeline history of primary %s",
			begins, primary.Addr)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNoBackup, err)
	}
	if err := m.fetchFirst(ctx, to.Data(), segment); err != nil {
		return err
	}
	return errors.Join(forgetRecovery(to.Data(), data), primary.Lineage.Names.Save(to.Data()))
}

// Relink checks that a restored data directory links to the given volumes and no others, and moves
// pg_wal to its volume if it has one.
func Relink(to datadir.Volumes) error {
	found, err := datadir.VolumesOf(to.Data())
	if err != nil {
		return err
	}
	for _, v := range slices.Concat(found[1:], to[1:]) {
		got, want := found.DirOf(v.Link), to.DirOf(v.Link)
		if !files.Same(got, want) && (v.Link != wal.DirName || got != "") {
			return fmt.Errorf("clone_command restored the data directory's %s link to directory %q "+
				"instead of %q", v.Link, got, want)
		}
	}
	walDir, elsewhere := filepath.Join(to.Data(), wal.DirName), to.DirOf(wal.DirName)
	if err := os.MkdirAll(walDir, 0o700); err != nil || elsewhere == "" {
		return err
	}
	if err := os.CopyFS(elsewhere, os.DirFS(walDir)); err != nil {
		return err
	}
	return errors.Join(atomicfile.SyncTree(elsewhere), os.RemoveAll(walDir), atomicfile.Symlink(elsewhere, walDir))
}

// fetchFirst fetches the backup's first WAL segment, to prove that the archive has it. The server
// cannot start without it.
func (m *Manager) fetchFirst(ctx context.Context, data, segment string) error {
	path := filepath.Join(data, wal.DirName, segment)
	if fsutil.Exists(path) {
		return nil
	}
	command, err := m.settings.RestoreCommand(ctx, data)
	if err != nil {
		return err
	}
	if command == "" {
		return errors.New("the restored backup contains no WAL, and restore_command is not set")
	}
	if err := m.settings.FetchSegment(ctx, command, data, segment, path); err != nil {
		return fmt.Errorf("restore_command cannot fetch WAL segment %s, which the restored backup needs: %w", segment, err)
	}
	return nil
}

// forgetRecovery removes tablespace_map and the settings with which a backup tool makes the server
// finish recovery and accept writes. It keeps restore_command, rewritten for the final data
// directory.
func forgetRecovery(restored, data string) error {
	if err := fsutil.RemoveFiles(restored, "tablespace_map"); err != nil {
		return err
	}
	path := filepath.Join(restored, conf.AutoName)
	raw, err := os.ReadFile(path)
	if err != nil {
		return fsutil.Ignore(err, fs.ErrNotExist)
	}
	var kept strings.Builder
	for line := range strings.Lines(string(raw)) {
		switch s := conf.ParseSetting(line); {
		case strings.HasPrefix(s.Name, "recovery_target"), s.Name == "recovery_end_command":
		case s.Name == "restore_command":
			fmt.Fprintln(&kept, conf.Set(s.Name, strings.ReplaceAll(s.Value, restored, data)))
		default:
			kept.WriteString(line)
		}
	}
	return atomicfile.Write(path, []byte(kept.String()), 0o600)
}
