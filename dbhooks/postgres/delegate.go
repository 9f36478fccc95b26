package postgres

import (
	"context"
	"io"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/binaries"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/internal/backupstore"
	"ferryman/model"
)

var (
	_ dbhooks.Engine       = (*Engine)(nil)
	_ dbhooks.BackupEngine = (*Engine)(nil)
	_ dbhooks.BackupServer = (*Engine)(nil)
	_ dbhooks.Detailer     = (*Engine)(nil)
	_ dbhooks.Diagnoser    = (*Engine)(nil)
	_ dbhooks.ForkFinder   = (*Engine)(nil)
	_ dbhooks.MajorEngine  = (*Engine)(nil)
	_ dbhooks.Tender       = (*Engine)(nil)
)

// backupMethods are the methods that Engine takes unchanged from its backup.Manager.
type backupMethods interface {
	dbhooks.BackupEngine
	dbhooks.BackupServer
}

// CheckRepository fails if this cluster could not move its backups to r. It writes nothing there.
func (e *Engine) CheckRepository(ctx context.Context, r dbhooks.Repository) error {
	return e.backups.CheckRepository(ctx, r)
}

// CheckBackup checks the files of job.Backup and of the WAL archive without restoring them.
func (e *Engine) CheckBackup(ctx context.Context, job dbhooks.BackupJob) error {
	return e.backups.CheckBackup(ctx, job)
}

// UseStores sets how the engine opens a repository to access its owner record, which pgBackRest has
// no supported command for. It must be called before any method of dbhooks.BackupEngine. The caller
// supplies open so that this package does not link an S3 client.
func (e *Engine) UseStores(open func(dbhooks.Repository) (backupstore.Store, func(), error)) {
	e.backups.UseStores(open)
}

// OwnerFolder returns the folder of the record that names the cluster that owns repository r.
func (e *Engine) OwnerFolder(r dbhooks.Repository) string { return e.backups.OwnerFolder(r) }

// PlanRestore returns job with the backup from which RestoreBackup would start, or the error that
// it would fail with. It only reads. The returned job also fixes the LSN found for job.Target.
func (e *Engine) PlanRestore(ctx context.Context, job dbhooks.BackupJob) (dbhooks.BackupJob, error) {
	return e.backups.PlanRestore(ctx, job)
}

// DoMajor implements dbhooks.MajorEngine.
func (e *Engine) DoMajor(ctx context.Context, op model.Op, job dbhooks.MajorJob) (model.Result, error) {
	var notes []string
	result, err := e.major.Do(report.WithNotes(ctx, &notes), op, job)
	result.Notes = notes
	return result, err
}

// ServeMajor implements dbhooks.MajorEngine.
func (e *Engine) ServeMajor(ctx context.Context, op model.Op, args model.MajorArgs, to io.Writer) error {
	return e.major.Serve(ctx, op, args, to)
}

// Diagnose implements dbhooks.Diagnoser.
func (e *Engine) Diagnose(ctx context.Context) string {
	return e.server.Diagnose(ctx)
}

// ForkPosition implements dbhooks.ForkFinder.
func (e *Engine) ForkPosition(ctx context.Context) (uint64, error) {
	return e.data.ForkPosition(ctx)
}

// Timelines returns the promotions that led to this node's data, oldest first, from the timeline
// history files.
func (e *Engine) Timelines(ctx context.Context) ([]model.Branch, error) {
	return e.data.Timelines(ctx)
}

// ClusterInfoChanged applies a new dbhooks.ClusterInfo: it permits manual starts during a pause,
// forbids them afterwards, and sets the node's apply delay.
func (e *Engine) ClusterInfoChanged(ctx context.Context) error {
	cluster, err := dbhooks.ReadClusterInfo(e.cfg.Dir)
	if err != nil {
		return err
	}
	e.cloneCheck.Require(cluster.RestoreNeeds)
	return e.server.ClusterInfoChanged(ctx, cluster)
}

// Command prepares a start that accepts no writes. An empty directory gets a placeholder database.
// A placeholder or a former primary waits at a gate; all other data start as a standby. During a
// pause, the cluster's data start as the operator left them.
func (e *Engine) Command(ctx context.Context, home string) (dbhooks.Command, error) {
	if u, _ := e.data.LoadUpgrade(); u.Stage == datadir.UpgradeReserve {
		return e.reserve.Command(ctx, u, home)
	}
	return e.server.Command(ctx, home)
}

// RemoveInterlock lets the server start without Ferryman. A primary that was fenced or replaced
// will start as a standby. The caller may be root.
func (e *Engine) RemoveInterlock(ctx context.Context) error {
	return e.server.RemoveInterlock(ctx)
}

// Release is the content of release.json at the top of an unpacked release.
type Release struct {
	Version string `json:"version"`
}

// ReadRelease reads release.json in home.
func ReadRelease(home string) (Release, error) {
	r, err := binaries.ReadRelease(home)
	return Release(r), err
}

// SaveEnvironment records the environment of the database's unit in dir. The agent runs
// clone_command and restore_command in another unit, where they need the same credentials.
func SaveEnvironment(dir string, environ []string) error {
	return binaries.SaveEnvironment(dir, environ)
}

// DebianLogFile returns the file to which pg_ctlcluster sends the output of the cluster with the
// given postgresql.conf, or "" if that is not a Debian cluster.
func DebianLogFile(configFile string) string { return conf.DebianLogFile(configFile) }

// LastError returns the last FATAL or PANIC message in the text of a server log, or "" if there is
// none or the server has since recovered. It understands the stderr, CSV and JSON formats.
func (*Engine) LastError(text string) string { return datadir.LastError(text) }
