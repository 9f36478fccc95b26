// Package backupstore keeps backups that consist of a few large files in an object store. It
// compresses them with zstd and encrypts them with age, in constant memory.
//
// A repository has this layout, which users rely on to restore without Ferryman:
//
//	owner.json                  the only cluster that may write here
//	heartbeat.json              when that cluster was last known to run
//	recovery.json               its latest recovery from a loss of quorum
//	index.json                  copies of the manifests, if there are many; it may be deleted
//	key.age                     the age identity, encrypted with the user's passphrase
//	secrets.age                 the database CA and password, encrypted likewise
//	backups/ID/NAME.zst.age     a file of a backup; NAME.zst in a repository without a key
//	backups/ID/backup-key.age   a copy of key.age
//	backups/ID/manifest.json    sizes and digests; written last, and removed first
//
// A backup exists if and only if its manifest does. It is restored from its own folder and the
// passphrase alone, because a bucket's lifecycle rule deletes objects by their age.
package backupstore

import (
	"context"
	"errors"
	"io"
)

// Store holds named objects. Names are relative paths separated by slashes.
type Store interface {
	// Put stores content under name. The object appears complete or not at all; any error from
	// content leaves the store unchanged. size is the approximate length, or 0 if it is unknown.
	Put(ctx context.Context, name string, content io.Reader, size int64) error
	// Create stores a small object, or fails with fs.ErrExist if the name is taken.
	Create(ctx context.Context, name string, content []byte) error
	// Renew resets the age of a small object, without undoing a concurrent Put. It succeeds if the
	// object does not exist.
	Renew(ctx context.Context, name string) error
	// Get opens an object, or fails with fs.ErrNotExist.
	Get(ctx context.Context, name string) (io.ReadCloser, error)
	// List returns the objects below the folder, in any order.
	List(ctx context.Context, folder string) ([]Object, error)
	// Remove deletes an object. It succeeds if the object does not exist.
	Remove(ctx context.Context, name string) error
	// AbortUploads frees the space used by unfinished Put calls below folder, if abandoned returns
	// true for the object's folder. A Put that is still running then fails.
	AbortUploads(ctx context.Context, folder string, abandoned func(folder string) bool) error
	// String returns the store's location, for messages.
	String() string
}

// Object describes a stored object.
type Object struct {
	Name string
	Size int64
}

// Errors that callers can test with errors.Is.
var (
	// ErrNotFound means that the repository or the backup does not exist.
	ErrNotFound = errors.New("not found")
	// ErrWrongKey means that the passphrase does not fit the repository.
	ErrWrongKey = errors.New("wrong passphrase")
	// ErrDamaged means that an object is missing, truncated or altered. Network and permission
	// errors never match it.
	ErrDamaged = errors.New("damaged")
	// ErrNoSpace means that a file system is too small for the files.
	ErrNoSpace = errors.New("not enough free disk space")
)
