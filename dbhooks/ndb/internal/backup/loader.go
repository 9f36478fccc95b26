package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/binaries"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/ndbinfo"
	"ferryman/dbhooks/ndb/internal/sqlobjects"
	"ferryman/internal/host/child"
	"ferryman/internal/wait"
	"ferryman/model"
)

// SummaryName is the file in a backup that describes the cluster from which it was taken.
const SummaryName = "ferryman-summary.json"

type summary struct {
	// Memory is the DataMemory that one copy of all data was using.
	Memory model.Bytes `json:"memory"`
	// Quotas exist only in RonDB.
	Quotas []mgm.Quota `json:"quotas,omitempty"`
}

// memoryToLoad allows for the memory that NDB keeps in reserve, and that an index build takes.
func (s summary) memoryToLoad() model.Bytes { return s.Memory * 5 / 4 }

// backupFiles is a downloaded backup.
type backupFiles struct {
	summary
	parts []backupPart
}

// backupPart is what one data node wrote. Each part has the whole schema and some of the rows.
type backupPart struct {
	dir          string
	node, backup int
}

func ReadBackup(dir string) (b backupFiles, err error) {
	folders, err := fs.Glob(os.DirFS(dir), "node-*/BACKUP-*")
	if err != nil {
		return b, err
	}
	for _, folder := range folders {
		p := backupPart{dir: filepath.Join(dir, folder)}
		if _, err := fmt.Sscanf(folder, "node-%d/BACKUP-%d", &p.node, &p.backup); err != nil {
			return b, fmt.Errorf("%w: folder %s does not belong to a data node", dbhooks.ErrDamagedBackup, folder)
		}
		b.parts = append(b.parts, p)
	}
	if len(b.parts) == 0 {
		return b, fmt.Errorf("%w: it has no files of a data node", dbhooks.ErrDamagedBackup)
	}
	raw, err := os.ReadFile(filepath.Join(dir, SummaryName))
	if errors.Is(err, fs.ErrNotExist) {
		return b, nil
	}
	return b, cmp.Or(err, json.Unmarshal(raw, &b.summary))
}

// loader runs NDB's own programs against one cluster.
type loader struct {
	*local.Service
	job dbhooks.BackupJob
	// connect are the first arguments of every program.
	connect []string
}

// connectArgs returns the arguments with which a program connects as API node id, or as any if id
// is 0. It retries, because the ID stays taken for a moment after the previous program has exited.
func connectArgs(defaults, management string, id int) []string {
	return []string{defaults, "--ndb-connectstring=" + management, fmt.Sprint("--ndb-nodeid=", id),
		"--connect-retries=30", "--connect-retry-delay=1"}
}

func (l loader) run(ctx context.Context, out binaries.Output, name string, args ...string) error {
	program, err := l.Programs.Tool(l.job.Home, name)
	if err != nil {
		return fmt.Errorf("%w: %w", model.ErrInvalid, err)
	}
	return binaries.RunTo(ctx, out, program, slices.Concat(l.connect, args)...)
}

// unreadable matches the errors of ndb_restore that blame the backup's files.
var unreadable = regexp.MustCompile(`(?i)failed to (open|read|load content|validate)|error (occurred while )?(reading|validating)`)

// hostFault matches causes of a read error that lie with the host, not with the backup.
var hostFault = regexp.MustCompile(`Too many open files|Cannot allocate memory|Input/output error`)

// load creates the tables of a backup and inserts the rows. Indexes and foreign keys come last,
// because the parts are consistent only together. check runs after each of these tasks, and extra
// are further options for the first.
func (l loader) load(ctx context.Context, b backupFiles, check func(context.Context) error, extra ...string) (err error) {
	do := func(task string, p backupPart, args ...string) {
		if err == nil {
			err = l.restore(ctx, task, p, args...)
		}
		if err == nil {
			err = check(ctx)
		}
	}
	do("creating the tables", b.parts[0], append(extra, "--restore-meta", "--disable-indexes")...)
	for i, p := range b.parts {
		do(fmt.Sprintf("loading part %d of %d", i+1, len(b.parts)), p, l.rowOptions()...)
	}
	do("building the indexes", b.parts[0], "--rebuild-indexes")
	if err != nil && unreadable.MatchString(err.Error()) && !hostFault.MatchString(err.Error()) {
		return fmt.Errorf("%w: %w", dbhooks.ErrDamagedBackup, err)
	}
	return err
}

// loadObjects loads the definitions that the SQL nodes had published into a table of their own,
// from which the present SQL nodes recreate what they lack. A backup need not have any.
func (l loader) loadObjects(ctx context.Context, b backupFiles) error {
	const task = "loading the definitions of accounts, views, routines and triggers"
	only := []string{"--include-tables=mysql." + sqlobjects.TableName, "--rewrite-database=mysql," + sqlobjects.RestoredDatabase}
	err := l.runRestore(ctx, task, b.parts[0], append(only, "--restore-meta", "--no-restore-disk-objects")...)
	if err != nil {
		return err
	}
	if d, err := l.Dictionary(ctx); err != nil || len(d.RestoredObjects()) == 0 {
		return err
	}
	for _, p := range b.parts {
		if err := l.runRestore(ctx, task, p, append(only, l.rowOptions()...)...); err != nil {
			return err
		}
	}
	return nil
}

// rowOptions returns the options with which ndb_restore loads rows.
func (l loader) rowOptions() []string {
	// Without --no-binlog, SQL nodes would log the rows of any table that a client has opened.
	rows := []string{"--restore-data", "--no-binlog"}
	if l.Product.RonDB {
		// Some releases refuse a backup that has unique indexes, even though they are disabled.
		// Earlier ones lack the option, and ignore it because of the prefix.
		rows = append(rows, "--loose-allow-unique-indexes")
	}
	return rows
}

// restore is like runRestore, but skips the agents' tables, which describe the SQL nodes at the
// time of the backup.
func (l loader) restore(ctx context.Context, task string, p backupPart, args ...string) error {
	return l.runRestore(ctx, task, p, append(args, "--exclude-databases="+sqlobjects.RestoredDatabase,
		"--exclude-tables=mysql."+strings.Join(sqlobjects.OwnTables, ",mysql."))...)
}

// runRestore runs ndb_restore once. Its running time counts as progress, because it shows nothing
// while the data nodes build an index.
func (l loader) runRestore(ctx context.Context, task string, p backupPart, args ...string) error {
	var reporter sync.WaitGroup
	defer reporter.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	reporter.Go(func() {
		began, what := time.Now(), "is "+task+" with ndb_restore"
		l.job.Report(model.Work{What: what})
		for wait.Sleep(ctx, 10*time.Second) {
			l.job.Report(model.Work{What: fmt.Sprintf("%s (for %s)", what, time.Since(began).Round(time.Second))})
		}
	})
	args = append(args, fmt.Sprint("--nodeid=", p.node), fmt.Sprint("--backupid=", p.backup), "--backup-path="+p.dir)
	if err := l.run(ctx, &child.Tail{}, "ndb_restore", args...); err != nil {
		return fmt.Errorf("%s: %w", task, err)
	}
	return nil
}

func (l loader) Dictionary(ctx context.Context) (ndbinfo.Dictionary, error) {
	var out strings.Builder
	if err := l.run(ctx, &out, "ndb_show_tables", "--parsable"); err != nil {
		return nil, err
	}
	d := ndbinfo.ParseDictionary(out.String())
	if !d.Has("SystemTable") { // an empty list must not pass for an empty cluster
		return nil, fmt.Errorf("ndb_show_tables listed no system table: %.200q", out.String())
	}
	return d, nil
}

// Drop removes the tables in d, which a load of b has created.
func (l loader) Drop(ctx context.Context, b backupFiles, d ndbinfo.Dictionary) error {
	if d.Has("ForeignKey") { // a table cannot be dropped while another refers to it
		if err := l.restore(ctx, "dropping the foreign keys", b.parts[0], "--disable-indexes"); err != nil {
			return err
		}
	}
	names := map[string][]string{}
	for _, table := range append(d.UserTables(), d.RestoredObjects()...) {
		names[table.Database] = append(names[table.Database], table.Name)
	}
	for database, tables := range names {
		for batch := range slices.Chunk(tables, 100) {
			l.job.Report(model.Work{What: "is dropping the partly loaded table " + database + "." + batch[0]})
			if err := l.run(ctx, &child.Tail{}, "ndb_drop_table", append([]string{"--database=" + database, "--"}, batch...)...); err != nil {
				return err
			}
		}
	}
	return nil
}
