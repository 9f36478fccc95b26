package nativebackup

import (
	"context"
	"errors"
	"fmt"
	"path"
	"path/filepath"

	"ferryman"
	"ferryman/dbhooks"
	"ferryman/internal/backupstore"
	"ferryman/internal/backupstore/s3"
)

// withRepository opens the job's repository and calls use.
func (b *backups) withRepository(
	ctx context.Context, job dbhooks.BackupJob, access backupstore.Access, use func(*backupstore.Repository) error,
) error {
	r := job.Repository
	if !filepath.IsLocal(r.Name) {
		return fmt.Errorf("%w: %q is not a repository name", ferryman.ErrInvalid, r.Name)
	}
	secrets, err := r.ReadSecrets()
	if err != nil {
		return err
	}
	var store backupstore.Store = backupstore.Dir{Root: r.Path, Folder: r.Name}
	if r.S3 != nil {
		bucket, err := s3.New(s3.Config{
			Endpoint: r.S3.Endpoint, Region: r.S3.Region, Bucket: r.S3.Bucket, VirtualHost: !r.S3.PathStyle,
			Prefix: path.Join(r.S3.Prefix, r.Name), CAFile: secrets.CAFile,
			AccessKeyID: secrets.AccessKeyID, SecretAccessKey: secrets.SecretKey,
		})
		if err != nil {
			return classified{err, ferryman.ErrInvalid}
		}
		defer bucket.Close()
		store = bucket
	}
	repo, err := backupstore.Open(ctx, store, backupstore.Options{
		Cluster: r.Cluster, Engine: b.name, Passphrase: secrets.EncryptionKey, Access: access,
	})
	if err == nil {
		err = use(repo)
	}
	switch {
	case errors.Is(err, backupstore.ErrWrongKey):
		err = fmt.Errorf("%w (see %s)", err, filepath.Join(r.SecretsDir, dbhooks.EncryptionKeyFile))
		return classified{err, ferryman.ErrInvalid}
	case errors.Is(err, backupstore.ErrNotOwner), errors.Is(err, backupstore.ErrNotFound):
		return classified{err, ferryman.ErrInvalid}
	case errors.Is(err, backupstore.ErrDamaged):
		return classified{err, dbhooks.ErrDamagedBackup}
	}
	return err
}

// classified makes an error match a sentinel of package dbhooks without changing its text.
type classified struct {
	error
	kind error
}

func (c classified) Unwrap() []error { return []error{c.error, c.kind} }
