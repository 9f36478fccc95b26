package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"ferryman"
	"ferryman/agent"
	"ferryman/agent/rpc"
	"ferryman/internal/render"
)

// archiveTime is how long `restore --into` waits for the primary to archive its latest changes.
const archiveTime = time.Minute

// restoreInto restores a copy in this process, because the agent's sandbox cannot write to a
// directory of the operator's choice. It needs the local agent but no Raft leader.
func (r *restorer) restoreInto(c *cobra.Command, client *rpc.ControlClient) error {
	cfg, err := loadConfig(r.config)
	if err != nil {
		return exitStatus{exitCode(err), err}
	}
	db, err := cfg.Service(r.slot)
	if err != nil {
		return err
	}
	dir, err := checkCopyDir(r.into, db.DataDir)
	if err != nil {
		return err
	}
	var local rpc.LocalReport
	if err := r.within(c, func(ctx context.Context) (err error) { local, err = client.Local(ctx); return err }); err != nil {
		return err
	}
	if local.State.Backups == nil {
		return errNoBackups
	}
	if policy := local.State.BackupPolicy(); policy != nil && policy.Repository.Path != "" {
		if inside, err := filepath.Rel(policy.Repository.Path, dir); err == nil && filepath.IsLocal(inside) {
			return usage("--into %s: must be outside the backup repository %s", dir, policy.Repository.Path)
		}
	}
	target, err := parseTarget(r.to, local.State.Backups.Catalog, time.Now())
	if err != nil {
		return err
	}
	svc, _ := local.Status.Service(db.Slot)
	if svc.Backups != nil && svc.Backups.PointInTime && target.Backup == "" && local.State.WritesBackups() &&
		!isArchived(local.State.Backups.Catalog, target) {
		if _, err := r.runBackupRequest(c, client, ferryman.Request{Kind: ferryman.RequestListBackups}, archiveTime); err != nil {
			say(c, "warning: the latest changes may not be in the WAL archive: %s", ferryman.Brief(err.Error()))
		}
	}

	copier, err := agent.OpenCopier(c.Context(), cfg, db, local, target)
	if err != nil {
		return exitStatus{exitCode(err), err} // not an error of the connection to the agent
	}
	defer copier.Close()
	base := copier.Backup()
	if r.dry {
		_, err := fmt.Fprintf(c.OutOrStdout(), "dry run: backup %s (finished %s, size %s) would be "+
			"restored into %s, up to target %s",
			base.ID, render.Timestamp(base.Ended), base.Size.Human(), dir, target)
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return usage("--into: %w", err)
	}
	say(c, "restoring backup %s (finished %s) into %s", base.ID, render.Timestamp(base.Ended), dir)
	var mu sync.Mutex
	progress := newProgressPrinter(c)
	point, err := copier.Restore(c.Context(), dir, func(w ferryman.Work) {
		mu.Lock()
		defer mu.Unlock()
		progress.print("this command " + w.String())
	}, func(note string) {
		mu.Lock()
		defer mu.Unlock()
		say(c, "%s", note)
	})
	if err != nil {
		return exitStatus{exitFailed, fmt.Errorf("the restore failed, and anything in %s is incomplete: %w", dir, err)}
	}
	say(c, "%s has been restored from %s", dir, point)
	return nil
}

// isArchived reports whether the catalog is known to reach a time.
func isArchived(catalog ferryman.Catalog, t ferryman.RestoreTarget) bool {
	n := len(catalog.Ranges)
	return n > 0 && !t.Time.IsZero() && !t.Time.After(catalog.Ranges[n-1].To)
}

// checkCopyDir returns the absolute path of dir if a copy may be restored there.
func checkCopyDir(dir, dataDir string) (string, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	if info, err := os.Stat(dataDir); err == nil {
		if owner, ok := info.Sys().(*syscall.Stat_t); ok && int(owner.Uid) != os.Geteuid() {
			name := fmt.Sprintf("'#%d'", owner.Uid)
			if u, err := user.LookupId(fmt.Sprint(owner.Uid)); err == nil {
				name = u.Username
			}
			return "", usage("--into must run as the database's user; use `sudo -u %s ferryman restore ...`", name)
		}
	}
	if inside, err := filepath.Rel(dataDir, dir); err == nil && filepath.IsLocal(inside) {
		return "", usage("--into %s: must be outside the database's directory %s", dir, dataDir)
	}
	switch entries, err := os.ReadDir(dir); {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return "", usage("--into: %w", err)
	case len(entries) > 0:
		return "", usage("--into %s: the directory is not empty", dir)
	}
	return dir, nil
}
