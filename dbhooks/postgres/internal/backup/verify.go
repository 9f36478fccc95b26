package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/isolation"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/subprocess"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/internal/host/child"
	"ferryman/model"
)

// connections is max_connections of the server that a verification starts.
const connections = 20

// VerifyBackup implements dbhooks.BackupEngine.
func (m *Manager) VerifyBackup(ctx context.Context, job dbhooks.BackupJob) (point model.RestorePoint, err error) {
	err = m.RunJob(ctx, job, func(ctx context.Context, j *Job) (err error) {
		point, err = j.verify(ctx)
		return errors.Join(err, m.removeCopies(context.WithoutCancel(ctx), j.data, verifySuffix))
	})
	return point, err
}

// CheckBackup checks the files of job.Backup and of the WAL archive without restoring them.
func (m *Manager) CheckBackup(ctx context.Context, job dbhooks.BackupJob) error {
	return m.RunJob(ctx, job, func(ctx context.Context, j *Job) error {
		if _, err := j.planVerification(ctx); err != nil {
			return err
		}
		return j.CheckFiles(j.Backup.ID)(ctx, true)
	})
}

func (j *Job) planVerification(ctx context.Context) (RecoveryPlan, error) {
	listed, err := j.ReadCatalog(ctx)
	if err != nil {
		return RecoveryPlan{}, err
	}
	plan, err := listed.planFrom(j.Backup.ID)
	if err == nil && plan.Gap != "" { // recovery would end there, and prove nothing about later changes
		err = fmt.Errorf("the backup cannot be recovered to the end of the WAL archive: %s", plan.Gap)
	}
	return plan, err
}

// scratchDirs returns the directories for a verification: beside the data if the backup fits there,
// and otherwise in verify_dir.
func (c *RestoredCopy) scratchDirs() (datadir.Volumes, error) {
	here, err := c.FinalVolumes()
	if err != nil {
		return nil, err
	}
	dir := c.manager.verifyDir()
	if _, fits := c.manager.data.Fits(here, nil, c.Base.Info.Size, true); dir == "" || fits && c.manager.data.FitsEach(c.data, nil, c.Base.Info.Size) {
		return here.Spare(verifySuffix), nil
	}
	return c.volumesIn(dir, true), nil
}

// verifyDir returns this server's own directory in verify_dir, or "".
func (m *Manager) verifyDir() string {
	if dir := m.cfg.Extra[conf.OptionVerifyDir]; dir != "" {
		return filepath.Join(dir, strings.ReplaceAll(m.cfg.Address, ":", "-")+verifySuffix)
	}
	return ""
}

func (j *Job) verify(ctx context.Context) (point model.RestorePoint, err error) {
	if err := j.manager.removeCopies(ctx, j.data, verifySuffix); err != nil {
		return point, err
	}
	plan, err := j.planVerification(ctx)
	if err != nil {
		return point, err
	}
	c, err := j.NewCopy(ctx, plan)
	if err != nil {
		return point, err
	}
	dirs, err := c.scratchDirs()
	if err == nil {
		err = c.Download(ctx, dirs)
	}
	if err != nil {
		return point, err
	}
	// pg_dumpall locks all tables of a database at once, and each table has a file.
	locks := (64 + c.countFiles()/connections) * conf.LockFactor(plan.Database.Major())
	s, err := c.replayAndPromote(ctx, conf.Set("max_connections", strconv.Itoa(connections)),
		conf.Set("max_locks_per_transaction", strconv.Itoa(locks)),
		// Reading sets hint bits, which must not fill the disk with images of the pages.
		conf.Set("full_page_writes", "off"), conf.Set("wal_log_hints", "off"), conf.Set("fsync", "off"))
	if err != nil {
		return point, err
	}
	defer s.Close()
	session, err := s.session(ctx)
	if errors.Is(err, dbhooks.ErrDamagedBackup) {
		c.recordDamagedWAL(ctx, s.Output.String())
	}
	if err != nil {
		return point, err
	}
	defer session.Close()
	if point, err = c.reached(ctx, session); err != nil {
		return point, err
	}
	if end := wal.LSN(point.End.Position); end <= plan.LastRecord {
		return point, fmt.Errorf("recovery ended at LSN %s, before its target %s", end, plan.LastRecord)
	}
	return point, c.checkData(ctx, s, session)
}

func (c *RestoredCopy) countFiles() (n int) {
	for _, v := range c.dirs {
		// Errors can be ignored: the server itself fails on an unreadable directory.
		_ = filepath.WalkDir(v.Dir, func(string, fs.DirEntry, error) error { n++; return nil })
	}
	return n
}

// checkData runs amcheck in the databases that have the extension. It then verifies the page
// checksums or, if there are none, reads every table.
func (c *RestoredCopy) checkData(ctx context.Context, s *scratchServer, client *session.Client) error {
	var server struct {
		Checksums bool
		Databases []string
		Prepared  []struct{ Database, GID string }
	}
	err := client.Query(ctx, `select json_build_object('checksums', current_setting('data_checksums')::bool,
		'databases', (select json_agg(datname) from pg_database where datallowconn and datconnlimit <> -2),
		'prepared', (select json_agg(p) from pg_prepared_xacts p join pg_database on datname = database
			where datallowconn))`, &server)
	if err != nil {
		return err
	}
	for _, p := range server.Prepared { // they keep their locks after the recovery
		if err := s.rollBackPrepared(ctx, p.Database, p.GID); err != nil {
			return err
		}
	}
	if err := isolation.Apply(ctx, s.Server, client.Database, nil, func(string, ...any) {}); err != nil {
		return err
	}
	for _, database := range server.Databases {
		if err := c.amcheck(ctx, s, database); err != nil {
			return err
		}
	}
	if !server.Checksums {
		c.begin("is reading all tables of backup "+c.Base.Label, 0)
		return c.runCheck(ctx, s, s.tool("pg_dumpall"), "--file="+os.DevNull, "--no-sync")
	}
	if err := s.shutDownCleanly(ctx); err != nil {
		return err
	}
	c.begin("is verifying the page checksums of backup "+c.Base.Label, c.Base.Info.Size)
	return c.runCheck(ctx, nil, s.tool("pg_checksums"), "--check", "--pgdata="+s.Data)
}

func (s *scratchServer) rollBackPrepared(ctx context.Context, database, gid string) error {
	client, err := s.connect(ctx, database)
	if err != nil {
		return err
	}
	defer client.Close()
	return client.Query(ctx, "rollback prepared "+session.Literal(gid), nil)
}

func (c *RestoredCopy) amcheck(ctx context.Context, s *scratchServer, database string) error {
	if !fsutil.Exists(s.tool("pg_amcheck")) { // before PostgreSQL 14
		return nil
	}
	client, err := s.connect(ctx, database)
	if err != nil {
		return err
	}
	var installed bool
	err = client.Query(ctx, "select to_json(exists(select from pg_extension where extname = 'amcheck'))", &installed)
	if client.Close(); err != nil || !installed {
		return err
	}
	c.begin("is checking database "+database+" of backup "+c.Base.Label, 0)
	return c.runCheck(ctx, s, s.tool("pg_amcheck"), "--maintenance-db="+conf.ConnString(conf.Set("dbname", database)),
		"--database="+session.Identifier(database), "--jobs="+strconv.Itoa(min(runtime.NumCPU(), connections-4)))
}

// runCheck runs a program that fails on damaged data. s is the server that it queries, or nil.
func (c *RestoredCopy) runCheck(ctx context.Context, s *scratchServer, program string, args ...string) error {
	var output subprocess.Transcript
	cmd := child.Tool(ctx, 0, program, args...)
	cmd.Env, cmd.Dir, cmd.Stdout, cmd.Stderr = subprocess.Environment, "/", &output, &output
	if s != nil {
		cmd.Env = slices.Concat(subprocess.Environment, s.Environment(s.Role),
			[]string{sessionOptions(c.Plan.Database.Major())}) // the later PGOPTIONS wins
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
	return checkFailure(cmd.Args[0], err, output.String())
}

// corruptionSigns match the corruption messages of pg_checksums, pg_amcheck and the server.
var corruptionSigns = regexp.MustCompile(`checksum verification failed|Bad checksums: +[1-9]|invalid page|` +
	`could not read blocks? .*: read (only )?\d|could not open file .*: No such file|` +
	`could not access status of transaction|(missing|unexpected) chunk|corrupt|invalid memory alloc|` +
	`heap table ".*", block \d|btree index ".*":`)

// shortageSigns match failures of the host, which pg_amcheck prints like findings.
var shortageSigns = regexp.MustCompile(`out of (shared )?memory|No space left|Too many open files|` +
	`Input/output error|server closed the connection`)

// checkFailure returns the error for a failed check. The backup counts as damaged only if the
// output shows corruption, because that marks the backup as suspect and triggers a full backup.
func checkFailure(program string, err error, output string) error {
	said := strings.Join(strings.Fields(output), " ")
	if corruptionSigns.MatchString(output) && !shortageSigns.MatchString(output) {
		return fmt.Errorf("%w: %s: %w: %s", dbhooks.ErrDamagedBackup, program, err, said)
	}
	return fmt.Errorf("the backup was restored, but could not be checked: %s: %w: %s", program, err, said)
}
