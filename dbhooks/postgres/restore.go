package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"ferryman/internal/atomicfile"
)

// CloneCommand is the key in dbhooks.Config.Extra for a shell command that restores the latest
// backup into $PGDATA, and each tablespace as given by the words OID=DIRECTORY in $TABLESPACES.
const CloneCommand = "clone_command"

const shell = "/bin/sh"

// restore runs clone_command to make the copy, and fails unless the result can replicate from the
// primary.
func (e *Engine) restore(ctx context.Context, primary *source, data string, to volumes) error {
	command := e.cfg.Extra[CloneCommand]
	var spaces []string
	for _, v := range to {
		if v.oid() != "" {
			spaces = append(spaces, v.oid()+"="+v.dir)
		}
	}
	if len(spaces) > 0 && !strings.Contains(command, "TABLESPACES") {
		return errors.New("clone_command does not use $TABLESPACES, so it would overwrite the existing tablespaces")
	}
	env := e.toolEnvironment("PGDATA="+to.data(), "TABLESPACES="+strings.Join(spaces, " "))
	if err := runLong(ctx, &transcript{}, shell, env, "-c", command); err != nil {
		if strings.Contains(err.Error(), "unable to set ownership") { // pgBackRest's wording
			err = fmt.Errorf("%w; run `sudo ferryman setup` and restart the agent", err)
		}
		return err
	}
	begins, segment, err := backupStart(to.data(), primary.past.names)
	if err != nil {
		return fmt.Errorf("clone_command did not restore a backup into $PGDATA: %w", err)
	}
	if !primary.past.contains(begins.history(), begins.at) {
		return fmt.Errorf("the restored backup starts at %s, which is not in the timeline history of primary %s",
			begins, primary.addr)
	}
	if err := errors.Join(relink(to), e.fetchFirst(ctx, to.data(), segment)); err != nil {
		return err
	}
	err = errors.Join(forgetRecovery(to.data(), data), primary.past.names.save(to.data()))
	if err == nil { // not every backup tool calls fsync
		_, err = e.run(ctx, "initdb", "--sync-only", "--pgdata="+to.data())
	}
	return err
}

var backupLabel = regexp.MustCompile(`^START WAL LOCATION: (\S+) \(file ([0-9A-F]{24})\)`)

// backupStart returns the position and the WAL segment at which replay of a backup begins.
func backupStart(data string, known names) (at place, segment string, err error) {
	c, err := readControl(data)
	if err != nil {
		return at, "", err
	}
	label, err := os.ReadFile(filepath.Join(data, "backup_label"))
	m := backupLabel.FindStringSubmatch(string(label))
	if m == nil {
		return at, "", errors.Join(errors.New("backup_label is missing or has no start LSN"), err)
	}
	timeline, _ := strconv.ParseUint(m[2][:8], 16, 32)
	raw, _ := os.ReadFile(filepath.Join(data, timelinesName))
	if own := parseNames(raw); own[uint32(timeline)] != "" {
		known = own
	}
	position, err := parseLSN(m[1])
	return place{c.system, uint32(timeline), position, known}, m[2], err
}

// relink checks that a restored data directory links to the given volumes and no others, and moves
// pg_wal to its volume if it has one.
func relink(to volumes) error {
	found, err := volumesOf(to.data())
	if err != nil {
		return err
	}
	for _, v := range slices.Concat(found[1:], to[1:]) {
		got, want := found.behind(v.link), to.behind(v.link)
		if !sameFile(got, want) && (v.link != walDir || got != "") {
			return fmt.Errorf("clone_command restored the data directory's %s link to directory %q "+
				"instead of %q", v.link, got, want)
		}
	}
	wal, elsewhere := filepath.Join(to.data(), walDir), to.behind(walDir)
	if err := os.MkdirAll(wal, 0o700); err != nil || elsewhere == "" {
		return err
	}
	if err := os.CopyFS(elsewhere, os.DirFS(wal)); err != nil {
		return err
	}
	return errors.Join(os.RemoveAll(wal), os.Symlink(elsewhere, wal))
}

// fetchFirst fetches the backup's first WAL segment, to prove that the archive has it. The server
// cannot start without it.
func (e *Engine) fetchFirst(ctx context.Context, data, segment string) error {
	path := filepath.Join(data, walDir, segment)
	if exists(path) {
		return nil
	}
	command, err := e.restoreCommand(ctx, data)
	if err != nil {
		return err
	}
	if command == "" {
		return errors.New("the restored backup contains no WAL, and restore_command is not set")
	}
	if err := e.fetchSegment(ctx, command, data, segment, path); err != nil {
		return fmt.Errorf("restore_command cannot fetch WAL segment %s, which the restored backup needs: %w", segment, err)
	}
	return nil
}

// fetchSegment runs a restore_command for the database in data, to copy a WAL segment to path.
func (e *Engine) fetchSegment(ctx context.Context, command, data, segment, path string) error {
	command = strings.NewReplacer("%%", "%", "%f", segment, "%p", path,
		"%r", strings.Repeat("0", len(segment))).Replace(command)
	command, env := fetchingFor(command, data)
	return runLong(ctx, &transcript{}, shell, e.toolEnvironment(env...), "-c", command)
}

var pgBackRestPath = regexp.MustCompile(`--pg1-path[= ]("[^"]*"|'[^']*'|\S+)`)

// fetchingFor adapts a restore_command to data in a spare directory, and returns it with its
// environment. pgBackRest reads the control file there to find the matching archive. Its
// asynchronous mode would share the server's spool directory without sharing its locks.
func fetchingFor(command, data string) (_ string, env []string) {
	env = []string{"PGBACKREST_PG1_PATH=" + data, "PGBACKREST_ARCHIVE_ASYNC=n"}
	return pgBackRestPath.ReplaceAllString(command, ""), env
}

// restoreCommand returns the restore_command of a server with these data, or "" if it has none.
func (e *Engine) restoreCommand(ctx context.Context, data string) (string, error) {
	const name = "restore_command"
	parameters, err := e.parameters()
	if err != nil || parameters[name] != "" {
		return parameters[name], err
	}
	said, err := configured(filepath.Join(data, autoName), name)
	if err = ignore(err, fs.ErrNotExist); err != nil || said != "" {
		return said, err
	}
	return e.effective(ctx, "", parameters, name)
}

// forgetRecovery removes tablespace_map and the settings with which a backup tool makes the server
// finish recovery and accept writes. It keeps restore_command, rewritten for the final data
// directory.
func forgetRecovery(restored, data string) error {
	if err := removeFiles(restored, "tablespace_map"); err != nil {
		return err
	}
	path := filepath.Join(restored, autoName)
	raw, err := os.ReadFile(path)
	if err != nil {
		return ignore(err, fs.ErrNotExist)
	}
	var kept strings.Builder
	for line := range strings.Lines(string(raw)) {
		switch s := parseSetting(line); {
		case strings.HasPrefix(s.name, "recovery_target"), s.name == "recovery_end_command":
		case s.name == "restore_command":
			fmt.Fprintln(&kept, setting{s.name, strings.ReplaceAll(s.value, restored, data)})
		default:
			kept.WriteString(line)
		}
	}
	return atomicfile.Write(path, []byte(kept.String()), 0o600)
}
