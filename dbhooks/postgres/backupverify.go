package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"

	"ferryman"
	"ferryman/dbhooks"
)

// VerifyBackup implements dbhooks.BackupEngine.
func (e *Engine) VerifyBackup(ctx context.Context, job dbhooks.BackupJob) (point ferryman.RestorePoint, err error) {
	err = e.runJob(ctx, job, func(ctx context.Context, j *backupJob) (err error) {
		point, err = j.verify(ctx)
		return errors.Join(err, e.removeCopies(context.WithoutCancel(ctx), j.data, verifySuffix))
	})
	return point, err
}

func (j *backupJob) verify(ctx context.Context) (point ferryman.RestorePoint, err error) {
	if err := j.engine.removeCopies(ctx, j.data, verifySuffix); err != nil {
		return point, err
	}
	listed, err := j.readCatalog(ctx)
	if err != nil {
		return point, err
	}
	plan, err := listed.planFrom(j.Backup.ID)
	if err != nil {
		return point, err
	}
	if plan.gap != "" { // recovery would end there, and prove nothing about later changes
		return point, fmt.Errorf("the backup cannot be recovered to the end of the WAL archive: %s", plan.gap)
	}
	c, err := j.newCopy(ctx, plan)
	if err != nil {
		return point, err
	}
	here, err := c.finalVolumes()
	if err == nil {
		err = c.download(ctx, here.spare(verifySuffix))
	}
	if err != nil {
		return point, err
	}
	s, session, err := c.pauseAtTarget(ctx)
	if err != nil {
		return point, err
	}
	defer s.stop()
	defer session.Close()
	if point, err = c.reached(ctx, session); err != nil {
		return point, err
	}
	return point, c.checkData(ctx, s, session)
}

// pauseAtTarget recovers the copy and leaves it paused and readable. If the WAL raises a limit such
// as max_connections, PostgreSQL records that and stops or pauses, and has to be started again.
func (c *restoredCopy) pauseAtTarget(ctx context.Context) (*scratchServer, *client, error) {
	var used []int
	var failure error
	for {
		needed, _, err := recordedSettings(ctx, c.program, c.dirs.data())
		if err != nil {
			return nil, nil, cmp.Or(failure, fmt.Errorf("%w: %w", dbhooks.ErrDamagedBackup, err))
		}
		for i := range used {
			needed[i] = max(needed[i], used[i])
		}
		if slices.Equal(needed, used) {
			return nil, nil, failure
		}
		used = needed
		s, err := c.replay(append(limitSettings(used), setting{"recovery_target_action", "pause"},
			setting{"fsync", "off"}, setting{"max_standby_archive_delay", "0"})...)
		if err != nil {
			return nil, nil, err
		}
		var session *client
		if session, failure = c.awaitPause(ctx, s); failure == nil {
			return s, session, nil
		}
		s.stop()
	}
}

func (c *restoredCopy) awaitPause(ctx context.Context, s *scratchServer) (*client, error) {
	session, err := s.session(ctx)
	if err != nil {
		return nil, err
	}
	var replayed lsn
	err = s.await(ctx, func() (bool, error) {
		// PostgreSQL cannot pause, and ends recovery, if it has not accepted connections by then.
		err := session.ask(ctx, `select to_json(case when not pg_is_in_recovery() then pg_last_wal_replay_lsn()
			when pg_is_wal_replay_paused() then pg_last_wal_replay_lsn() else '0/0' end)`, &replayed)
		return replayed != 0, err
	})
	if err == nil && replayed <= c.plan.lastRecord {
		err = fmt.Errorf("recovery paused at LSN %s, before its target %s", replayed, c.plan.lastRecord)
	}
	if err != nil {
		session.Close()
		return nil, err
	}
	return session, nil
}

// checkData runs amcheck in the databases that have the extension, which a standby cannot install.
// It then verifies the page checksums or, if there are none, reads every table.
func (c *restoredCopy) checkData(ctx context.Context, s *scratchServer, session *client) error {
	var server struct {
		Checksums bool
		Databases []string
	}
	err := session.ask(ctx, `select json_build_object('checksums', current_setting('data_checksums')::bool,
		'databases', (select json_agg(datname) from pg_database where datallowconn and datconnlimit <> -2))`, &server)
	if err != nil {
		return err
	}
	for _, database := range server.Databases {
		if err := c.amcheck(ctx, s, database); err != nil {
			return err
		}
	}
	if !server.Checksums {
		c.begin("is reading all tables of backup "+c.base.Label, 0)
		return c.runCheck(ctx, s, s.tool("pg_dumpall"), "--file="+os.DevNull, "--no-sync")
	}
	if err := s.shutDown(ctx); err != nil {
		return err
	}
	c.begin("is verifying the page checksums of backup "+c.base.Label, c.base.Info.Size)
	return c.runCheck(ctx, nil, s.tool("pg_checksums"), "--check", "--pgdata="+s.data)
}

func (c *restoredCopy) amcheck(ctx context.Context, s *scratchServer, database string) error {
	if !exists(s.tool("pg_amcheck")) { // before PostgreSQL 14
		return nil
	}
	session, err := s.connect(ctx, database)
	if err != nil {
		return err
	}
	var installed bool
	err = session.ask(ctx, "select to_json(exists(select from pg_extension where extname = 'amcheck'))", &installed)
	if session.Close(); err != nil || !installed {
		return err
	}
	c.begin("is checking database "+database+" of backup "+c.base.Label, 0)
	return c.runCheck(ctx, s, s.tool("pg_amcheck"), "--maintenance-db="+words(setting{"dbname", database}),
		"--database="+quoted(database))
}

// runCheck runs a program that fails on damaged data. s is the server that it queries, or nil.
func (c *restoredCopy) runCheck(ctx context.Context, s *scratchServer, program string, args ...string) error {
	var output transcript
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env, cmd.Dir, cmd.Stdout, cmd.Stderr = environment, "/", &output, &output
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	if s != nil {
		cmd.Env = slices.Concat(environment, []string{"PGHOST=" + s.private, "PGPORT=" + scratchPort,
			"PGUSER=" + s.role, sessionOptions(c.plan.database.Major())})
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	if c.watch(cmd.Process.Pid); s != nil {
		c.watch(s.Pid)
	}
	err := cmd.Wait()
	if err == nil || ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return fmt.Errorf("%w: %s: %w: %s", dbhooks.ErrDamagedBackup, cmd.Args[0], err,
		strings.Join(strings.Fields(output.String()), " "))
}
