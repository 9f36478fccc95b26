package recovery

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"ferryman/agent"
	"ferryman/agent/config"
	"ferryman/agent/plan"
	"ferryman/agent/rpc"
	"ferryman/agent/source"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/host"
	"ferryman/dbhooks/builtin"
	"ferryman/internal/host/atomicfile"
	"ferryman/model"
	"ferryman/render"

	"github.com/spf13/cobra"
)

// archiveTime is how long `restore --into` waits for the primary to archive its latest changes.
const archiveTime = time.Minute

// restoreInto restores a copy in this process, because the agent's sandbox cannot write to a
// directory of the operator's choice. It needs the local agent but no Raft leader.
func (r *restorer) restoreInto(c *cobra.Command, client *rpc.ControlClient) error {
	cfg, err := cli.LoadConfig(r.ConfigFile)
	if err != nil {
		return err
	}
	db, err := cfg.Service(r.slot)
	if err != nil {
		return err
	}
	if len(r.keep) > 0 && !builtin.Resolve(db.Engine).ArchivesLog {
		return cli.Usage("--keep applies only to PostgreSQL")
	}
	dir, err := checkCopyDir(r.into, db.DataDir)
	if err != nil {
		return err
	}
	copier, catalog, err := r.openCopier(c, client, cfg, db, dir)
	if err != nil {
		return err
	}
	defer copier.Close()
	progress, note := copyReporters(c)
	if r.repository != "" {
		if catalog, err = copier.Catalog(c.Context(), progress, note); err != nil {
			return r.copyError(err)
		}
		if r.dry { // `ferryman backups list` cannot show this repository
			printCatalog(c, catalog)
		}
	}
	target, err := r.target(catalog)
	if err != nil {
		return err
	}
	r.awaitArchive(c, client, db, target)
	if err := copier.Plan(c.Context(), target, progress, note); err != nil {
		return r.copyError(err)
	}
	base := copier.Backup()
	if r.dry {
		_, err := fmt.Fprintf(c.OutOrStdout(), "dry run: backup %s (finished %s, size %s) would be "+
			"restored into %s, up to target %s\n",
			base.ID, render.Timestamp(base.Ended), base.Size.Human(), dir, target)
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return cli.Usage("--into: %w", err)
	}
	cli.Say(c, "restoring backup %s (finished %s) into %s", base.ID, render.Timestamp(base.Ended), dir)
	point, err := copier.Restore(c.Context(), dir, r.keep, progress, note)
	if err == nil {
		err = atomicfile.SyncTree(dir)
	}
	if err != nil {
		return cli.Exitf(cli.ExitFailed, "the restore failed, and anything in %s is incomplete: %w",
			dir, r.copyError(err))
	}
	cli.Say(c, "%s has been restored from %s", dir, point)
	return nil
}

// searchHere completes the preview by searching the WAL archive for the target, if this process can
// read the repository. It returns an error if the restore would fail.
func (r *restorer) searchHere(c *cobra.Command, client *rpc.ControlClient, preview *plan.RestorePreview) error {
	cfg, err := cli.LoadConfig(r.ConfigFile)
	var db config.Database
	if err == nil {
		db, err = cfg.Service("")
	}
	if err == nil {
		_, err = os.Stat(db.DataDir)
	}
	if err != nil || host.OtherOwner(db.DataDir) != "" {
		cli.Say(c, "to see where the target lies, run this command on a database host as the database's user")
		return nil
	}
	copier, _, err := r.openCopier(c, client, cfg, db, "")
	if err != nil {
		return err
	}
	defer copier.Close()
	r.awaitArchive(c, client, db, preview.Target)
	progress, _ := copyReporters(c)
	if err := copier.Plan(c.Context(), preview.Target, progress, func(note string) { preview.Found = note }); err != nil {
		return r.copyError(err)
	}
	preview.Backup = copier.Backup()
	return nil
}

// openCopier opens the repository that the flags choose, and returns what the cluster knows of its
// content. dir is where the copy will be, or "".
func (r *restorer) openCopier(
	c *cobra.Command, client *rpc.ControlClient, cfg config.Config, db config.Database, dir string,
) (_ *agent.Copier, catalog model.Catalog, err error) {
	if err := r.Within(c, func(ctx context.Context) (err error) { r.local, err = client.Local(ctx); return err }); err != nil {
		return nil, catalog, err
	}
	from := agent.CopySource{Second: r.second}
	var paths []string
	if r.repository != "" {
		other, err := readRepository(r.repository)
		if err != nil {
			return nil, catalog, err
		}
		from.Other, paths = &other, []string{other.Path}
	} else if own, err := findBackups(r.local.State, r.second); err != nil {
		return nil, catalog, err
	} else {
		catalog = own.Catalog
	}
	for _, own := range r.local.State.BackupSets() {
		paths = append(paths, own.Policy.Repository.Path)
	}
	for _, path := range paths {
		if inside, err := filepath.Rel(path, dir); path != "" && err == nil && filepath.IsLocal(inside) {
			return nil, catalog, cli.Usage("--into %s: must be outside the backup repository %s", dir, path)
		}
	}
	copier, err := agent.NewCopier(c.Context(), cfg, db, r.local, from)
	if err != nil {
		return nil, catalog, r.copyError(err)
	}
	return copier, catalog, nil
}

func readRepository(value string) (model.Repository, error) {
	text, name := []byte(value), "--repository"
	if !strings.HasPrefix(strings.TrimSpace(value), "{") {
		var err error
		if text, err = os.ReadFile(value); err != nil {
			return model.Repository{}, cli.Usage("--repository: %w; name a YAML file, or write the keys in braces, "+
				"as in '{path: /mnt/backups, name: orders}'", err)
		}
		name = value
	}
	repository, err := source.ParseRepository(text, name)
	if err != nil {
		return repository, cli.Usage("%w", err)
	}
	return repository, nil
}

// awaitArchive has the primary archive its latest changes, unless the target is known not to need
// them.
func (r *restorer) awaitArchive(c *cobra.Command, client *rpc.ControlClient, db config.Database, target model.RestoreTarget) {
	svc, _ := r.local.Status.Service(db.Slot)
	own := r.local.State.BackupSet(r.second)
	if r.repository != "" || svc.Backups == nil || !svc.Backups.PointInTime || target.Backup != "" ||
		!own.Writable || isArchived(own.Catalog, target) {
		return
	}
	request := model.Request{Kind: model.RequestListBackups, Second: r.second}
	if _, err := runBackupRequest(c, &r.Console, client, request, archiveTime); err != nil {
		cli.Say(c, "warning: the latest changes may not be in the WAL archive: %s", model.Brief(err.Error()))
	}
}

// copyError adapts the advice in a Copier's error to the chosen repository. It adds an exit status,
// so that the error is not explained as a failure to reach the agent.
func (r *restorer) copyError(err error) error {
	code := cli.ExitCode(err)
	if r.repository != "" {
		err = errors.New(strings.ReplaceAll(err.Error(), "`ferryman backups list`", "the list that --dry-run prints"))
	}
	return cli.Exit(code, model.AdviseFor(r.second, err))
}

// copyReporters returns functions that print a Copier's progress and notes.
func copyReporters(c *cobra.Command) (progress func(model.Work), note func(string)) {
	var mu sync.Mutex
	printer := newProgressPrinter(c)
	progress = func(w model.Work) {
		mu.Lock()
		defer mu.Unlock()
		printer.print("this command " + w.String())
	}
	return progress, func(note string) {
		mu.Lock()
		defer mu.Unlock()
		cli.Say(c, "%s", note)
	}
}

func printCatalog(c *cobra.Command, catalog model.Catalog) {
	for _, b := range catalog.Backups {
		fmt.Fprintf(c.OutOrStdout(), "backup %s finished %s, size %s\n", b.ID, render.Timestamp(b.Ended), b.Size.Human())
	}
	for _, span := range catalog.Ranges {
		fmt.Fprintf(c.OutOrStdout(), "restorable from %s to %s\n", render.Timestamp(span.From), render.Timestamp(span.To))
	}
}

// isArchived reports whether t is a time that the catalog's newest range has already reached.
func isArchived(catalog model.Catalog, t model.RestoreTarget) bool {
	n := len(catalog.Ranges)
	return n > 0 && !t.Time.IsZero() && !t.Time.After(catalog.Ranges[n-1].To)
}

// checkCopyDir returns the absolute path of dir if a copy may be restored there.
func checkCopyDir(dir, dataDir string) (string, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	if name := host.OtherOwner(dataDir); name != "" {
		return "", cli.Usage("--into must run as the database's user; use `sudo -u %s ferryman restore ...`", name)
	}
	if inside, err := filepath.Rel(dataDir, dir); err == nil && filepath.IsLocal(inside) {
		return "", cli.Usage("--into %s: must be outside the database's directory %s", dir, dataDir)
	}
	switch entries, err := os.ReadDir(dir); {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return "", cli.Usage("--into: %w", err)
	case len(entries) > 0:
		return "", cli.Usage("--into %s: the directory is not empty", dir)
	}
	return dir, nil
}
