package postgres_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"ferryman/dbhooks"
	"ferryman/model"
)

// bootstrapFrom returns a started server of another cluster, which has restored c's backups.
func (c *backupCluster) bootstrapFrom(adjust func(*dbhooks.BackupJob)) *instance {
	c.t.Helper()
	c.repository.Cluster, c.epoch = "shop-2", 0
	n, job := c.configure(newInstance(c.t, server(c.t), nil)), c.job()
	n.start()
	job.Restore = 1
	adjust(&job)
	_, err := n.RestoreBackup(c.context(), job)
	succeed(c.t, err)
	n.stopWith(syscall.SIGINT)
	_, err = n.ActivateRestore(c.context(), job)
	succeed(c.t, err)
	n.start()
	return n
}

func TestManagedBackupCopiesAreIsolated(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	const secret = "the-password-of-production"
	// The other server is an empty socket directory: only the catalogs matter.
	c.primary.ask("create subscription orders connection 'host=" + shortTempDir(t) + " password=" + secret + "' publication p with (connect = false)")
	c.primary.ask(`alter subscription orders enable; create extension postgres_fdw; create role shop; create role reports;
		create server live foreign data wrapper postgres_fdw options (host '/nowhere', passfile '` + secret + `');
		create user mapping for shop server live options (password '` + secret + `');
		create user mapping for reports server live options (password '` + secret + `');
		create foreign table queue (n int) server live; analyze pg_user_mapping`)
	c.primary.ask("create database closed")
	conn, err := client(t.Context(), c.primary.cfg, "closed")
	succeed(t, err)
	succeed(t, conn.Exec(t.Context(), `create extension postgres_fdw; create server live foreign data wrapper postgres_fdw;
		create user mapping for public server live options (password '`+secret+`');
		create function refuse() returns event_trigger language plpgsql as $$ begin raise 'no'; end $$;
		create event trigger refuse on ddl_command_start execute function refuse(); alter event trigger refuse enable always`).Close())
	succeed(t, conn.Close(t.Context()))
	c.primary.ask("alter database closed allow_connections false")
	backup := c.backUp(c.primary, true)
	const outlets = `select concat_ws(' ', (select concat(subenabled, ':', subslotname, ':', subconninfo like '%password%') from pg_subscription),
		(select count(*) from pg_user_mapping), (select fdwhandler <> 0 from pg_foreign_data_wrapper),
		(select datallowconn from pg_database where datname = 'closed'))`

	_, err = c.verify(c.primary, backup)
	succeed(t, err)
	dir, err := c.restoreInto(model.RestoreTarget{})
	succeed(t, err)
	for _, pattern := range []string{"base/*/*", "global/*"} {
		files, _ := filepath.Glob(filepath.Join(dir, pattern))
		for _, path := range files {
			if content, _ := os.ReadFile(path); strings.Contains(string(content), secret) {
				t.Errorf("%s has the password", path)
			}
		}
	}
	if got, want := c.askCopy(dir, outlets), "f::f 0 f f"; got != want {
		t.Errorf("side copy: got %q, want %q", got, want)
	}
	c.askCopy(dir, "drop role shop; alter foreign data wrapper postgres_fdw handler postgres_fdw_handler; drop extension postgres_fdw cascade")

	c.bootstrapFrom(func(*dbhooks.BackupJob) {}).answers(outlets, "f::f 0 f f")
	c.bootstrapFrom(func(job *dbhooks.BackupJob) { job.Keep = model.Outlets }).answers(outlets, "f::t 2 t f")
	c.bootstrapFrom(func(job *dbhooks.BackupJob) { job.TakeOver = true }).answers(outlets, "t:orders:t 2 t f")
}

func TestCopiesRunNoScheduledJob(t *testing.T) {
	t.Parallel()
	if _, err := os.Stat(filepath.Join(filepath.Dir(server(t)), "../lib/pg_cron.so")); err != nil {
		t.Skip("needs pg_cron; scripts/lab/test installs it and runs this")
	}
	c := startBackupCluster(t, map[string]string{"shared_preload_libraries": "pg_cron"})
	c.primary.ask("create extension pg_cron; select cron.schedule('0 0 29 2 *', 'select') from generate_series(1, 3)")
	c.primary.ask("select cron.alter_job(2, active := false)")
	c.backUp(c.primary, true)
	const active = "select bool_or(active) from cron.job"
	var said string
	c.bootstrapFrom(func(job *dbhooks.BackupJob) { job.Note = func(note string) { said += note } }).answers(active, "f")
	if !strings.Contains(said, "jobid in (1, 3)") {
		t.Errorf("the notes do not name the jobs that were active: %q", said)
	}
	c.bootstrapFrom(func(job *dbhooks.BackupJob) { job.Keep = []model.Outlet{model.OutletSchedulers} }).answers(active, "t")
	c.bootstrapFrom(func(job *dbhooks.BackupJob) { job.TakeOver = true }).answers(active, "t")
}

func TestManagedBackupCloneLeavesTheSourcesArchive(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	// Put the source's archive_command into postgresql.auto.conf, which the backup includes.
	own := c.primary.ask("show archive_command")
	c.primary.ask("alter system set archive_command = $$" + own + "$$")
	c.primary.ask("alter system set work_mem = '5MB'")
	c.backUp(c.primary, true)

	n := c.bootstrapFrom(func(*dbhooks.BackupJob) {})
	n.answers("show work_mem", "5MB")
	n.answers("select current_setting('archive_command') = $$"+own+"$$", "f")
}
