package serverconf

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"

	"ferryman"
	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/subprocess"
)

// archiveDirName is the directory in Config.Dir from which the server uses the backup repository.
const archiveDirName = "pgbackrest"

// backlogParameter limits the unarchived WAL while archiving fails: a size, or "unlimited".
const backlogParameter = "ferryman.max_unarchived_wal"

// JobsDirName is the directory in Config.Dir with pgBackRest's locks and one directory for each
// running backup.Job.
const JobsDirName = "pgbackrest-jobs"

// ArchiveDir returns the directory from which the server uses the backup repository.
func (m *Manager) ArchiveDir() string { return filepath.Join(m.cfg.Dir, archiveDirName) }

// ParseBacklog returns the parameters' limit on unarchived WAL.
func ParseBacklog(parameters map[string]string) (pgbackrest.Backlog, error) {
	switch text := parameters[backlogParameter]; text {
	case "":
		return pgbackrest.DiskBacklog, nil
	case "unlimited":
		return pgbackrest.UnlimitedBacklog, nil
	default:
		var size ferryman.Bytes
		if err := size.UnmarshalText([]byte(text)); err != nil || size <= 0 {
			return 0, fmt.Errorf(`parameter %s must be a size such as 50GiB, or "unlimited"`, backlogParameter)
		}
		return pgbackrest.Backlog(size), nil
	}
}

// archivePresets returns the defaults that connect the server to the backup repository. The user's
// own settings override them.
func (m *Manager) archivePresets(data string, parameters map[string]string) (all []conf.Setting) {
	if conf.EnablesArchiving(parameters) {
		all = []conf.Setting{conf.Set("archive_mode", "on"), conf.Set("archive_timeout", "60s")}
	} else if !fsutil.Exists(m.ArchiveDir()) { // otherwise archive_mode may be on until the next restart
		return nil
	}
	if command := pgbackrest.RestoreCommand(m.ArchiveDir()); command != "" {
		all = append(all, conf.Set(conf.RestoreSetting, command))
	}
	// PostgreSQL refuses a command together with a library.
	const library = "archive_library"
	if host, _ := m.data.HostSettings(data); host[library] == "" && !conf.Sets(parameters, library) {
		all = append(all, conf.Set("archive_command", pgbackrest.ArchiveCommand(m.ArchiveDir())))
	}
	return all
}

// WriteArchiveFiles keeps the server's scripts and pgBackRest's configuration in step with the
// desired state and the secrets. A failure must not prevent a start or a promotion. The archiver
// then fails or uses the previous files, and Status reports the cause.
func (m *Manager) WriteArchiveFiles(data string, parameters map[string]string) {
	cluster, err := dbhooks.ReadClusterInfo(m.cfg.Dir)
	switch {
	case err != nil:
	case cluster.Backups != nil:
		err = m.WriteArchiveScripts(*cluster.Backups, data, parameters)
	case cluster.Standby != nil && cluster.Standby.Repository != nil:
		tool := m.NewTool(*cluster.Standby.Repository, m.ArchiveDir(), data)
		tool.ReadsAnyOwner = true
		backlog, _ := ParseBacklog(parameters) // the preflight has accepted it
		err = errors.Join(tool.WriteConfig(), tool.WriteScripts(backlog))
	case conf.EnablesArchiving(parameters) || !fsutil.Exists(m.ArchiveDir()): // a missing ClusterInfo must not discard WAL
	default:
		if p, unknown := postmaster.Find(data); p == nil && unknown == nil {
			err = os.RemoveAll(m.ArchiveDir())
		} else {
			err = pgbackrest.Disable(m.ArchiveDir())
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.archiveFilesErr = err
}

// WriteArchiveScripts writes the files with which the server archives to r.
func (m *Manager) WriteArchiveScripts(r dbhooks.Repository, data string, parameters map[string]string) error {
	backlog, _ := ParseBacklog(parameters) // the preflight has accepted it
	tool := m.NewTool(r, m.ArchiveDir(), data)
	return errors.Join(tool.WriteConfig(), tool.WriteScripts(backlog))
}

// NewTool returns pgBackRest for this node's server, with its files in dir.
func (m *Manager) NewTool(r dbhooks.Repository, dir, data string) *pgbackrest.Tool {
	host, port, _ := session.SplitAddress(m.dialer.LocalAddress(), m.cfg.Bind()) // the configuration was validated
	if ip := net.ParseIP(host); ip != nil && ip.IsUnspecified() {
		host = "localhost"
	}
	return &pgbackrest.Tool{
		Repository: r, Dir: dir, LockDir: filepath.Join(m.cfg.Dir, JobsDirName, "locks"),
		Server: pgbackrest.Server{Data: data, Port: port, User: m.dialer.User()}, Reserve: m.data.Reserve,
		Env: slices.Concat(subprocess.Environment, m.dialer.LoginEnvironment(), []string{"PGHOST=" + host}),
	}
}

// ArchiveFilesError returns why pgBackRest's files are out of date, or nil.
func (m *Manager) ArchiveFilesError() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.archiveFilesErr
}
