package backupstore

import (
	"context"
	"fmt"
	"path"
	"strings"
	"time"
)

// Remove deletes a backup.
func (r *Repository) Remove(ctx context.Context, id string) error {
	if !validID.MatchString(id) {
		return fmt.Errorf("cannot remove backup %.40q: that is not a backup ID", id)
	}
	err := r.checkOwner(ctx)
	if err == nil {
		err = r.remove(ctx, id)
	}
	if err != nil {
		return fmt.Errorf("cannot remove backup %s from %s: %w", id, r.store, err)
	}
	return nil
}

// remove deletes the manifest first, so that an interruption leaves an unfinished backup and not a
// damaged one.
func (r *Repository) remove(ctx context.Context, id string) error {
	folder := path.Join(backupsFolder, id)
	if err := r.store.Remove(ctx, path.Join(folder, manifestName)); err != nil {
		return err
	}
	objects, err := r.store.List(ctx, folder)
	if err != nil {
		return err
	}
	for _, o := range objects {
		if err := r.store.Remove(ctx, o.Name); err != nil {
			return err
		}
	}
	return nil
}

// CleanUp deletes the unfinished backups that began before the given time. If one of them is still
// being written, it fails.
func (r *Repository) CleanUp(ctx context.Context, before time.Time) error {
	if err := r.cleanUp(ctx, before); err != nil {
		return fmt.Errorf("cannot remove unfinished backups from %s: %w", r.store, err)
	}
	return nil
}

func (r *Repository) cleanUp(ctx context.Context, before time.Time) error {
	if err := r.checkOwner(ctx); err != nil {
		return err
	}
	folders, err := r.folders(ctx)
	if err != nil {
		return err
	}
	// Not every store reports when an upload began, so go by the ID.
	old := func(id string) bool { return validID.MatchString(id) && id < before.UTC().Format(idTime) }
	for id, objects := range folders {
		if !old(id) || hasManifest(id, objects) {
			continue
		}
		if err := r.remove(ctx, id); err != nil {
			return err
		}
	}
	return r.store.AbortUploads(ctx, backupsFolder, func(folder string) bool {
		id, _, _ := strings.Cut(strings.TrimPrefix(folder, backupsFolder+"/"), "/")
		return old(id)
	})
}
