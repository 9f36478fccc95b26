package backupstore

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"path"
	"slices"
	"time"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"
)

// window is the zstd window size, which bounds the memory for compression and decompression.
const window = 1 << 20

// Upload is an unfinished backup. It is not safe for concurrent use.
type Upload struct {
	repo     *Repository
	manifest Manifest
}

// Begin starts a backup. The caller must finish it with Commit or Abort.
func (r *Repository) Begin() *Upload {
	now := time.Now().UTC()
	var suffix [2]byte // distinguishes attempts of different nodes
	rand.Read(suffix[:])
	id := fmt.Sprintf("%s-%x", now.Format(idTime), suffix)
	return &Upload{r, Manifest{
		Format: manifestFormat, ID: id, Cluster: r.self.Cluster, Engine: r.self.Engine, Began: now,
	}}
}

// Add stores a file. size is its approximate length, or 0 if that is unknown.
func (u *Upload) Add(ctx context.Context, name string, size int64, content io.Reader) error {
	if err := u.add(ctx, name, size, content); err != nil {
		return fmt.Errorf("cannot store %s in %s: %w", name, u.repo.store, err)
	}
	return nil
}

func (u *Upload) add(ctx context.Context, name string, size int64, content io.Reader) error {
	switch {
	case u.repo.readOnly:
		return u.repo.checkOwner(ctx)
	case len(u.manifest.Files) == maxFiles:
		return fmt.Errorf("a backup can have at most %d files", maxFiles)
	case slices.ContainsFunc(u.manifest.Files, func(f File) bool { return f.Name == name }):
		return errors.New("the backup already has a file with that name")
	}
	if err := checkName(name); err != nil {
		return err
	}
	from, to := io.Pipe()
	stored := &digest{hash: sha256.New()}
	packed := make(chan error, 1)
	var read int64
	go func() {
		var err error
		read, err = u.repo.pack(io.MultiWriter(to, stored), contextReader{ctx, content})
		to.CloseWithError(err)
		packed <- err
	}()
	err := u.repo.store.Put(ctx, u.repo.objectName(u.manifest.ID, name), from, size)
	from.Close()
	// If the store failed first, pack only saw the closed pipe.
	if packErr := <-packed; packErr != nil && (err == nil || !errors.Is(packErr, io.ErrClosedPipe)) {
		err = packErr
	}
	if err != nil {
		return err
	}
	u.manifest.Files = append(u.manifest.Files, File{name, read, stored.size, stored.sum()})
	return nil
}

// pack compresses and encrypts content, and returns its length.
func (r *Repository) pack(w io.Writer, content io.Reader) (int64, error) {
	finish := func() error { return nil }
	if r.key != nil {
		encrypter, err := age.Encrypt(w, r.key.Recipient())
		if err != nil {
			return 0, err
		}
		w, finish = encrypter, encrypter.Close
	}
	compressor, err := zstd.NewWriter(w, zstd.WithEncoderLevel(zstd.SpeedFastest),
		zstd.WithWindowSize(window), zstd.WithEncoderConcurrency(2), zstd.WithZeroFrames(true))
	if err != nil {
		return 0, err
	}
	defer compressor.Reset(io.Discard) // waits for the compressor's goroutines
	n, err := compressor.ReadFrom(content)
	if err == nil {
		err = compressor.Close()
	}
	if err == nil {
		err = finish()
	}
	return n, err
}

// Commit completes the backup by writing its manifest.
func (u *Upload) Commit(ctx context.Context, origin Origin) (Manifest, error) {
	m := u.manifest
	m.Origin, m.Ended = origin, time.Now().UTC()
	if err := u.repo.commit(ctx, m); err != nil {
		return Manifest{}, fmt.Errorf("cannot complete backup %s in %s: %w", m.ID, u.repo.store, err)
	}
	return m, nil
}

func (r *Repository) commit(ctx context.Context, m Manifest) error {
	if len(m.Files) == 0 {
		return errors.New("the database produced no backup files")
	}
	if err := r.storeKey(ctx, path.Join(backupsFolder, m.ID, keyCopyName)); err != nil {
		return err
	}
	objects, err := r.store.List(ctx, path.Join(backupsFolder, m.ID))
	if err != nil {
		return err
	}
	if err := r.checkObjects(m, objects); err != nil {
		return err
	}
	if err := r.checkOwner(ctx); err != nil {
		return err
	}
	return r.store.Create(ctx, path.Join(backupsFolder, m.ID, manifestName), encode(m))
}

// Abort removes what was stored so far. If it fails, CleanUp does that later.
func (u *Upload) Abort(ctx context.Context) error {
	if u.repo.readOnly {
		return nil
	}
	folder := path.Join(backupsFolder, u.manifest.ID)
	return errors.Join(u.repo.remove(ctx, u.manifest.ID),
		u.repo.store.AbortUploads(ctx, folder, func(string) bool { return true }))
}

// digest measures and hashes what is written to it.
type digest struct {
	hash hash.Hash
	size int64
}

func (d *digest) Write(p []byte) (int, error) {
	d.size += int64(len(p))
	return d.hash.Write(p)
}

func (d *digest) sum() string { return hex.EncodeToString(d.hash.Sum(nil)) }
