package serverconf

import (
	"context"
	"io/fs"
	"path/filepath"
	"regexp"
	"strings"

	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/subprocess"
)

var pgBackRestPath = regexp.MustCompile(`--pg1-path[= ]("[^"]*"|'[^']*'|\S+)`)

// FetchSegment runs a restore_command for the database in data, to copy a WAL segment to path.
func (m *Manager) FetchSegment(ctx context.Context, command, data, segment, path string) error {
	command = strings.NewReplacer("%%", "%", "%f", segment, "%p", path,
		"%r", strings.Repeat("0", len(segment))).Replace(command)
	command, env := FetchingFor(command, data)
	return subprocess.RunLong(ctx, &subprocess.Transcript{}, subprocess.Shell, m.programs.ToolEnvironment(env...),
		"-c", command)
}

// FetchingFor adapts a restore_command to data in a spare directory, and returns it with its
// environment. pgBackRest reads the control file there to find the matching archive. Its
// asynchronous mode would share the server's spool directory without sharing its locks.
func FetchingFor(command, data string) (_ string, env []string) {
	env = []string{"PGBACKREST_PG1_PATH=" + data, "PGBACKREST_ARCHIVE_ASYNC=n"}
	return pgBackRestPath.ReplaceAllString(command, ""), env
}

// RestoreCommand returns the restore_command of a server with these data, or "" if it has none.
func (m *Manager) RestoreCommand(ctx context.Context, data string) (string, error) {
	const name = "restore_command"
	parameters, err := m.data.Parameters()
	if err != nil || parameters[name] != "" {
		return parameters[name], err
	}
	inFile, err := conf.Lookup(filepath.Join(data, conf.AutoName), name)
	if err = fsutil.Ignore(err, fs.ErrNotExist); err != nil || inFile != "" {
		return inFile, err
	}
	return m.EffectiveValue(ctx, "", parameters, name)
}
