package recovery

import (
	"fmt"
	"time"

	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/view"
	"ferryman/model"
	"ferryman/render"

	"ferryman/agent/plan/assess"
	"github.com/spf13/cobra"
)

// errNoBackups is the result of a backup command in a cluster without a backups block.
var errNoBackups = fmt.Errorf("%w: backups are not configured; run `ferryman backups enable`, or add a backups block to the desired state",
	model.ErrRefused)

func backupsCommand() *cobra.Command {
	return cli.Parent("backups", "List, take and verify database backups",
		backupsListCommand(), backupsCreateCommand(), backupsVerifyCommand(), backupsReclaimCommand())
}

// backupList is the output of `backups list -o json`.
type backupList struct {
	*model.BackupStatus
	Backups []model.Backup `json:"backups"`
	// Omitted counts older backups, and Listed is when the repository was read.
	Omitted int       `json:"omitted,omitempty"`
	Listed  time.Time `json:"listed,omitzero"`
}

func secondFlag(c *cobra.Command, second *bool) {
	c.Flags().BoolVar(second, "second", false, "use the second repository (backups.second)")
}

// findBackups returns the first or the second repository.
func findBackups(s model.State, second bool) (*model.BackupSet, error) {
	switch b := s.BackupSet(second); {
	case b != nil:
		return b, nil
	case second:
		return nil, fmt.Errorf("%w: there is no second repository; add backups.second to the desired state",
			model.ErrRefused)
	case s.SecondBackups != nil:
		return nil, fmt.Errorf("%w: this cluster has only a second repository; add --second", model.ErrRefused)
	}
	return nil, errNoBackups
}

// findCatalog is like findBackups, but fails unless the cluster keeps a list of those backups.
func findCatalog(s model.State, second bool) (*model.BackupSet, error) {
	switch b, err := findBackups(s, second); {
	case err != nil || b.Writable:
		return b, err
	case s.SecondBackups != nil:
		return nil, fmt.Errorf("%w: a standby cluster keeps no list of the source's backups; add --second for "+
			"its own", model.ErrRefused)
	}
	return nil, fmt.Errorf("%w: a standby cluster keeps no list of backups; run this command on the source cluster, "+
		"or check a target here with `ferryman restore --to TARGET --into DIR --dry-run`", model.ErrRefused)
}

func backupsListCommand() *cobra.Command {
	var v view.Viewer
	var refresh, second bool
	c := &cobra.Command{Use: "list", Short: "Show the backups and the times that can be restored", Args: cobra.NoArgs,
		Long: fmt.Sprintf(`Show the newest %d backups, the times that can be restored, and the last test restore.
The cluster reads the repository after each backup and once an hour.`, model.MaxCatalogBackups),
		RunE: func(c *cobra.Command, _ []string) error {
			draw := func(r model.Report, err error) error {
				if err != nil {
					return err
				}
				b, err := findCatalog(r.State, second)
				if err != nil {
					return err
				}
				table := render.Backups
				if second {
					table = render.SecondBackups
				}
				return v.Draw(c.OutOrStdout(), r, view.Page{Table: table, Data: func(r model.Report) any {
					return backupList{assess.BackupsOf(r, second), append([]model.Backup{}, b.Catalog.Backups...), b.Catalog.Omitted, b.Listed}
				}})
			}
			if v.IsReadOnly(c) && !refresh {
				return draw(v.StoredReport(c))
			}
			return v.With(c, func(client *rpc.ControlClient) error {
				if refresh {
					request := model.Request{Kind: model.RequestListBackups, Second: second}
					if _, err := runBackupRequest(c, &v.Console, client, request, 0); err != nil {
						return err
					}
				}
				return draw(v.Report(c, client))
			})
		}}
	v.AddFlags(c, false)
	secondFlag(c, &second)
	c.Flags().BoolVar(&refresh, "refresh", false, "archive the latest WAL and reread the backup "+
		"repository before listing")
	return c
}

func backupsCreateCommand() *cobra.Command {
	var full bool
	c := backupRequestCommand("create", "Take a backup now",
		`Take a backup now, and print its ID when it is complete. It is incremental if the engine
supports that and no full backup is due.`,
		func() model.RequestKind {
			if full {
				return model.RequestFullBackup
			}
			return model.RequestBackup
		})
	c.Flags().BoolVar(&full, "full", false, "take a full backup")
	return c
}

func backupsVerifyCommand() *cobra.Command {
	return backupRequestCommand("verify", "Prove that the newest backup can be restored",
		`Restore the newest backup into a scratch directory on one node, check the data, and print
the backup's ID. The running databases are not touched. If no node has room for a copy of
PostgreSQL, the backup's files are checked instead, and the command says so.`,
		func() model.RequestKind { return model.RequestVerifyBackup })
}

func backupsReclaimCommand() *cobra.Command {
	var k cli.Console
	var second bool
	c := &cobra.Command{Use: "reclaim OWNER", Short: "Take the backup repository back from another cluster",
		Args: cobra.ExactArgs(1),
		Long: `Make this cluster the owner of its backup repository again, after a drill has taken it over.
OWNER is the ID of the cluster that owns it now, which "ferryman status" shows.

That cluster can then no longer write to the repository, and the changes that it has stored
there are no longer restored. Do not run this on a cluster that OWNER has really replaced.
A full backup follows.`,
		RunE: func(c *cobra.Command, args []string) error {
			if args[0] == "" {
				return cli.Usage("OWNER is empty; name the cluster that owns the repository")
			}
			return k.With(c, func(client *rpc.ControlClient) error {
				request := model.Request{Kind: model.RequestReclaimBackups, Owner: args[0], Second: second}
				_, err := runBackupRequest(c, &k, client, request, 0)
				if err == nil {
					cli.Say(c, "this cluster owns the repository, and will take a full backup; see `ferryman status`")
				}
				return err
			})
		}}
	k.AddFlags(c)
	secondFlag(c, &second)
	return c
}

func backupRequestCommand(use, short, long string, kind func() model.RequestKind) *cobra.Command {
	var k cli.Console
	var noWait, second bool
	c := &cobra.Command{Use: use, Short: short, Long: long, Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			request := model.Request{Kind: kind(), Second: second}
			if noWait {
				return k.SubmitAndSay(c, request, "requested; see `ferryman status`")
			}
			return k.With(c, func(client *rpc.ControlClient) error {
				st, err := runBackupRequest(c, &k, client, request, 0)
				if err != nil || st.Outcome.Result.Backup == nil {
					return err
				}
				result := st.Outcome.Result.Backup
				if result.Checked {
					cli.Say(c, "checked, not restored: no node has room for a copy; set database.verify_dir on one to allow a test restore")
				}
				_, err = fmt.Fprintln(c.OutOrStdout(), result.Backup)
				return err
			})
		}}
	k.AddFlags(c)
	secondFlag(c, &second)
	c.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting for the result")
	return c
}

// runBackupRequest is Console.RunBackupRequest with lines of progress.
func runBackupRequest(
	c *cobra.Command, k *cli.Console, client *rpc.ControlClient, request model.Request, limit time.Duration,
) (model.Step, error) {
	return k.RunBackupRequest(c, client, request, limit, newProgressPrinter(c).report)
}

// progressEvery is the least time between two lines of progress.
const progressEvery = 2 * time.Second

// progressPrinter prints what a long backup or restore is doing, or waiting for.
type progressPrinter struct {
	c    *cobra.Command
	last string
	at   time.Time
}

func newProgressPrinter(c *cobra.Command) *progressPrinter {
	return &progressPrinter{c: c, at: time.Now()}
}

func (p *progressPrinter) print(line string) {
	if line != "" && line != p.last && time.Since(p.at) >= progressEvery {
		p.last, p.at = line, time.Now()
		cli.Say(p.c, "%s", line)
	}
}

func (p *progressPrinter) report(r model.Report) { p.print(render.BackupActivity(r)) }
