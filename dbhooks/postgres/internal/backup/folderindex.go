package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"sync"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/internal/backupstore"
)

// The cluster that owns a repository stores there which WAL folders have all their segments. A new
// agent, another node or a new cluster then need not list those folders again.

// folderIndex holds the completeFolders of each database of a stanza, by archiveKey.
type folderIndex map[string]completeFolders

func archiveKey(d pgbackrest.Database) string {
	return fmt.Sprintf("%s-%d/%s", d.Version, d.ID, d.System())
}

// folderMemory keeps the folderIndex of each repository for the life of the process.
type folderMemory struct {
	mu           sync.Mutex
	repositories map[string]folderIndex // the values are never modified
}

func (m *folderMemory) get(r dbhooks.Repository) folderIndex {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.repositories[r.Repository.String()]
}

func (m *folderMemory) set(r dbhooks.Repository, d pgbackrest.Database, folders completeFolders) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.repositories == nil {
		m.repositories = map[string]folderIndex{}
	}
	next := folderIndex{}
	maps.Copy(next, m.repositories[r.Repository.String()])
	next[archiveKey(d)], m.repositories[r.Repository.String()] = folders, next
}

func (m *Manager) folderIndexPath(r dbhooks.Repository) string {
	return path.Join(m.OwnerFolder(r), "folders.json")
}

// readFolderIndex returns an empty index if the stored one is missing or damaged, which only makes
// a listing slower.
func (m *Manager) readFolderIndex(ctx context.Context, r dbhooks.Repository) (folderIndex, error) {
	const maxSize = 64 << 20
	index := folderIndex{}
	err := m.withStore(r, func(store backupstore.Store) error {
		stored, err := backupstore.ReadJSON[folderIndex](ctx, store, m.folderIndexPath(r), maxSize)
		maps.Copy(index, stored)
		return fsutil.Ignore(err, backupstore.ErrDamaged)
	})
	if err != nil {
		return nil, fmt.Errorf("cannot read repository %s: %w", r.Repository, err)
	}
	return index, nil
}

// knownFolders returns the result of the latest listing, by this process or by the owner.
func (m *Manager) knownFolders(ctx context.Context, r dbhooks.Repository, d pgbackrest.Database) (completeFolders, error) {
	stored, err := m.readFolderIndex(ctx, r)
	own, other := m.folders.get(r)[archiveKey(d)], stored[archiveKey(d)]
	if other.lastListing() > own.lastListing() {
		return other, err
	}
	return own, err
}

// saveFolderIndex writes this process's folderIndex to the repository, if it is newer and would
// save later listings any requests. The caller must have checked that the cluster owns the
// repository.
func (m *Manager) saveFolderIndex(ctx context.Context, job dbhooks.BackupJob) {
	if err := m.updateFolderIndex(ctx, job.Repository); err != nil {
		job.Notef("cannot write %s, so other nodes may have to list the whole WAL archive: %v",
			m.folderIndexPath(job.Repository), err)
	}
}

func (m *Manager) updateFolderIndex(ctx context.Context, r dbhooks.Repository) error {
	own := maps.Clone(m.folders.get(r))
	maps.DeleteFunc(own, func(_ string, folders completeFolders) bool { return len(folders) <= recheckedFolders })
	if len(own) == 0 {
		return nil
	}
	stored, err := m.readFolderIndex(ctx, r)
	maps.DeleteFunc(own, func(key string, folders completeFolders) bool {
		return folders.lastListing() <= stored[key].lastListing()
	})
	if len(own) == 0 || err != nil {
		return err
	}
	maps.Copy(stored, own)
	text, _ := json.Marshal(stored) // strings and numbers always encode
	return m.withStore(r, func(store backupstore.Store) error {
		return store.Put(ctx, m.folderIndexPath(r), bytes.NewReader(text), int64(len(text)))
	})
}
