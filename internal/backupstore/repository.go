package backupstore

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"

	"filippo.io/age"
)

const (
	ownerName     = "owner.json"
	keyName       = "key.age"
	backupsFolder = "backups"

	// maxRecord limits the size of the objects that are read into memory.
	maxRecord = 4 << 20

	// keyWork is the scrypt work factor of a new key, which takes 32 MiB to unlock. maxKeyWork is
	// what the age command uses, so that users can change the passphrase with it.
	keyWork    = 15
	maxKeyWork = 18
)

// ErrEmptied means that a repository that the cluster has used is gone. Creating it again would
// divide the backups and the log between two places.
var ErrEmptied = errors.New("the repository is empty, although this cluster has used it; mount " +
	"its storage again, or change backups.repository.name to begin a new one")

// Access is what a cluster wants to do with a repository.
type Access int

const (
	// Read changes nothing, and is allowed for any cluster that has the passphrase.
	Read Access = iota
	// Write creates the repository if necessary, and requires that the cluster owns it.
	Write
	// TakeOver is like Write, but first makes the cluster the owner.
	TakeOver
)

// Options identify the user of a repository.
type Options struct {
	Cluster string
	Engine  string
	// Passphrase protects the repository's key. If it is empty, backups are not encrypted.
	Passphrase string
	Access     Access
	// Existed reports that the cluster has written to the repository, which is then never created.
	Existed bool
	// Reclaim names a cluster from which Write takes the repository back.
	Reclaim string
}

// owner is the content of owner.json.
type owner struct {
	Cluster string `json:"cluster"`
	Engine  string `json:"engine"`
	// Disowned are the IDs of the backups that other clusters took before the repository was
	// reclaimed from them. They do not have the owner's data.
	Disowned []string `json:"disowned,omitempty"`
}

// Repository holds the backups of one cluster.
type Repository struct {
	store    Store
	self     owner
	readOnly bool
	key      *age.X25519Identity // nil if backups are not encrypted
}

// Open opens the repository in store and checks its owner and passphrase.
func Open(ctx context.Context, store Store, o Options) (*Repository, error) {
	r := &Repository{store: store, self: owner{Cluster: o.Cluster, Engine: o.Engine}, readOnly: o.Access == Read}
	if err := r.open(ctx, o); err != nil {
		return nil, fmt.Errorf("cannot open backup repository %s: %w", store, err)
	}
	return r, nil
}

func (r *Repository) open(ctx context.Context, o Options) error {
	current, err := r.readOwner(ctx)
	if errors.Is(err, fs.ErrNotExist) {
		current, err = r.create(ctx, o)
	}
	foreign := current.Cluster != o.Cluster
	reclaims := o.Access == Write && o.Reclaim != "" && foreign && (current.Cluster == o.Reclaim || current.Cluster == "")
	switch {
	case err != nil:
		return err
	case current.Engine != o.Engine:
		return fmt.Errorf("%w: this path contains %s backups of cluster %s; choose another path", ErrNotOwner,
			current.Engine, current.Cluster)
	case o.Access == Write && foreign && !reclaims:
		return notOwner(current)
	}
	if err := r.unlock(ctx, o.Passphrase); err != nil {
		return err
	}
	if r.self.Disowned = current.Disowned; reclaims {
		if err := r.disownLaterBackups(ctx); err != nil {
			return err
		}
	}
	if reclaims || o.Access == TakeOver && foreign {
		record := encode(r.self)
		return r.store.Put(ctx, ownerName, bytes.NewReader(record), int64(len(record)))
	}
	return nil
}

// disownLaterBackups marks the backups that other clusters have taken since this one's first.
// Earlier ones are those of the cluster from which this one was restored.
func (r *Repository) disownLaterBackups(ctx context.Context) error {
	entries, err := r.List(ctx)
	first := slices.IndexFunc(entries, func(e Entry) bool { return e.Cluster == r.self.Cluster })
	r.self.Disowned = nil
	for i, e := range entries {
		if e.Cluster != r.self.Cluster && (i > first || e.Disowned) {
			r.self.Disowned = append(r.self.Disowned, e.ID)
		}
	}
	return err
}

func notOwner(current owner) error {
	return fmt.Errorf("%w, %s; %s, and otherwise give each cluster its own path", ErrNotOwner, current.Cluster,
		ReclaimAdvice(current.Cluster))
}

// create handles a store without an owner record, and returns the owner to go by.
func (r *Repository) create(ctx context.Context, o Options) (owner, error) {
	objects, err := r.store.List(ctx, backupsFolder)
	switch {
	case err != nil:
		return owner{}, err
	case len(objects) == 0 && o.Access == Read:
		return owner{}, fmt.Errorf("%w: no backup has been written there; check the path", ErrNotFound)
	case len(objects) == 0 && o.Existed:
		return owner{}, ErrEmptied
	case len(objects) > 0 && o.Access == Write && o.Reclaim == "":
		// Expiry would delete backups that may be another cluster's.
		return owner{}, fmt.Errorf("%w: this path contains backups but no owner file (%s); choose "+
			"another path", ErrNotOwner,
			ownerName)
	case len(objects) > 0:
		return owner{Engine: o.Engine}, nil
	}
	// The key comes first, so that a repository with an owner is complete. Of two concurrent
	// creators, only one succeeds in each step.
	if o.Passphrase != "" {
		key, err := newKey(o.Passphrase)
		if err == nil {
			err = r.store.Create(ctx, keyName, key)
		}
		if err != nil && !errors.Is(err, fs.ErrExist) {
			return owner{}, err
		}
	}
	if err := r.store.Create(ctx, ownerName, encode(r.self)); err != nil && !errors.Is(err, fs.ErrExist) {
		return owner{}, err
	}
	return r.readOwner(ctx)
}

func (r *Repository) readOwner(ctx context.Context) (owner, error) {
	var o owner
	record, err := readRecord(ctx, r.store, ownerName)
	if err != nil {
		return o, err
	}
	if json.Unmarshal(record, &o) != nil || o.Cluster == "" {
		return o, fmt.Errorf("the repository's owner file %s is %w: it does not name a cluster", ownerName, ErrDamaged)
	}
	return o, nil
}

// checkOwner fails unless the cluster may still write. Another cluster can take the repository over
// at any time, for example during a long upload.
func (r *Repository) checkOwner(ctx context.Context) error {
	if r.readOnly {
		return errors.New("the repository was opened only for reading")
	}
	return r.CheckOwned(ctx)
}

// CheckOwned fails unless the owner record names this cluster.
func (r *Repository) CheckOwned(ctx context.Context) error {
	current, err := r.readOwner(ctx)
	if err == nil && current.Cluster != r.self.Cluster {
		err = notOwner(current)
	}
	return err
}

// newKey returns a new age identity file, encrypted with the passphrase.
func newKey(passphrase string) ([]byte, error) {
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		return nil, err
	}
	recipient, err := age.NewScryptRecipient(passphrase)
	if err != nil {
		return nil, err
	}
	recipient.SetWorkFactor(keyWork)
	var key bytes.Buffer
	w, err := age.Encrypt(&key, recipient)
	if err != nil {
		return nil, err
	}
	_, err = io.WriteString(w, identity.String()+"\n")
	err = errors.Join(err, w.Close())
	return key.Bytes(), err
}

// unlock decrypts the repository's key.
func (r *Repository) unlock(ctx context.Context, passphrase string) error {
	key, err := readRecord(ctx, r.store, keyName)
	switch missing := errors.Is(err, fs.ErrNotExist); {
	case missing && passphrase == "":
		return nil
	case missing:
		return fmt.Errorf("%w: the repository has no key file (%s), so it was created without "+
			"encryption or has lost its key; to encrypt future backups, choose another path", ErrWrongKey, keyName)
	case err != nil:
		return err
	case passphrase == "":
		return fmt.Errorf("%w: the repository is encrypted, but no passphrase is configured", ErrWrongKey)
	}
	identity, err := age.NewScryptIdentity(passphrase)
	if err != nil {
		return err
	}
	identity.SetMaxWorkFactor(maxKeyWork)
	plain, err := age.Decrypt(bytes.NewReader(key), identity)
	if _, ok := errors.AsType[*age.NoIdentityMatchError](err); ok {
		return fmt.Errorf("%w: on every node, use the passphrase with which the repository was created", ErrWrongKey)
	}
	var text []byte
	if err == nil {
		text, err = io.ReadAll(plain)
	}
	if err != nil {
		return fmt.Errorf("%s is %w: %w", keyName, ErrDamaged, err)
	}
	if r.key, err = age.ParseX25519Identity(strings.TrimSpace(string(text))); err != nil {
		return fmt.Errorf("key file %s is %w: it contains no private key in age format", keyName, ErrDamaged) // err may quote it
	}
	return nil
}

// readRecord returns the content of a small object.
func readRecord(ctx context.Context, store Store, name string) ([]byte, error) {
	body, err := store.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	record, err := io.ReadAll(io.LimitReader(body, maxRecord+1))
	if err == nil && len(record) > maxRecord {
		err = fmt.Errorf("%s is %w: it is larger than %d bytes", name, ErrDamaged, maxRecord)
	}
	return record, err
}

// encode returns a record as indented JSON. The types of this package always encode.
func encode(record any) []byte {
	text, _ := json.MarshalIndent(record, "", "  ")
	return append(text, '\n')
}
