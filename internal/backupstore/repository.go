package backupstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"filippo.io/age"
)

const backupsFolder = "backups"

// ErrEmptied means that a repository that the cluster has used is gone. Creating it again would
// split the backups and the WAL archive between two locations.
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

// ownerRecord is the content of owner.json.
type ownerRecord struct {
	Owner
	Engine string `json:"engine"`
	// Disowned are the IDs of the backups that other clusters took before the repository was
	// reclaimed from them. They do not have the owner's data.
	Disowned []string `json:"disowned,omitempty"`
}

// Repository holds the backups of one cluster.
type Repository struct {
	store    Store
	self     ownerRecord
	readOnly bool
	key      *age.X25519Identity // nil if backups are not encrypted
	keyFile  []byte              // the key, encrypted with the passphrase
}

// Open opens the repository in store and checks its owner and passphrase.
func Open(ctx context.Context, store Store, o Options) (*Repository, error) {
	r := &Repository{store: store, self: ownerRecord{Owner: Owner{Cluster: o.Cluster}, Engine: o.Engine},
		readOnly: o.Access == Read}
	if err := r.open(ctx, o); err != nil {
		return nil, fmt.Errorf("cannot open backup repository %s: %w", store, err)
	}
	return r, nil
}

func (r *Repository) open(ctx context.Context, o Options) error {
	current, err := ReadOwner[ownerRecord](ctx, r.store, "")
	if err == nil && current.Cluster == "" && o.Access == Write && o.Existed && o.Reclaim == "" {
		o.Reclaim, err = r.claimAsLastWriter(ctx)
	}
	if err == nil && current.Cluster == "" {
		current, err = r.create(ctx, o)
	}
	switch {
	case err != nil:
		return err
	case current.Engine != o.Engine:
		return fmt.Errorf("%w: this path contains %s backups of cluster %s; choose another path", ErrNotOwner,
			current.Engine, current.Cluster)
	case o.Access == Read:
		r.self.Disowned = current.Disowned
		return r.unlock(ctx, o.Passphrase)
	}
	claim := Claim{Cluster: o.Cluster, TakeOver: o.Access == TakeOver, Reclaim: o.Reclaim}
	if err = claim.Check(current.Owner); err == nil {
		err = r.unlock(ctx, o.Passphrase)
	}
	if r.self.Disowned = current.Disowned; err == nil && claim.Reclaims(current.Owner) {
		err = r.disownLaterBackups(ctx)
	}
	if err != nil || current.Cluster == o.Cluster {
		return err
	}
	return WriteOwner(ctx, r.store, "", r.self, false)
}

// claimAsLastWriter returns the Options.Reclaim for a repository that has lost its owner record:
// this cluster's name if it has taken the newest backup, and otherwise "".
func (r *Repository) claimAsLastWriter(ctx context.Context) (string, error) {
	entries, err := r.List(ctx)
	if len(entries) == 0 || entries[len(entries)-1].Cluster != r.self.Cluster {
		return "", err
	}
	return r.self.Cluster, nil
}

// Renew resets the age of the objects that are written only once. After each backup, that keeps a
// lifecycle rule from deleting them before the backup.
func (r *Repository) Renew(ctx context.Context) error {
	if r.readOnly {
		return r.checkOwner(ctx)
	}
	return cmp.Or(RenewOwner(ctx, r.store, ""), Renew(ctx, r.store, keyName))
}

// disownLaterBackups marks as disowned the backups that other clusters made after this cluster's
// first backup. Earlier backups stay valid: they are from the cluster that this one was restored
// from.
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

// create handles a store that has no owner record. It returns the record for Open to check.
func (r *Repository) create(ctx context.Context, o Options) (none ownerRecord, err error) {
	objects, err := r.store.List(ctx, backupsFolder)
	switch {
	case err != nil:
		return none, err
	case len(objects) == 0 && o.Access == Read:
		return none, fmt.Errorf("%w: no backup has been written there; check the path", ErrNotFound)
	case len(objects) == 0 && o.Existed:
		return none, ErrEmptied
	case len(objects) > 0 && o.Access == Write && o.Reclaim == "":
		// Refuse, because expiry would later delete backups that may belong to another cluster.
		return none, fmt.Errorf("%w: this path contains backups but no owner file (%s); choose "+
			"another path", ErrNotOwner,
			OwnerName)
	case len(objects) > 0:
		return ownerRecord{Engine: o.Engine}, nil
	}
	// The key comes first, so that a repository with an owner is complete. Of two concurrent
	// creators, only one succeeds in each step.
	if o.Passphrase != "" {
		key, err := newKey(o.Passphrase)
		if err == nil {
			err = r.store.Create(ctx, keyName, key)
		}
		if err != nil && !errors.Is(err, fs.ErrExist) {
			return none, err
		}
	}
	if err := WriteOwner(ctx, r.store, "", r.self, true); err != nil && !errors.Is(err, fs.ErrExist) {
		return none, err
	}
	return r.readOwner(ctx)
}

// readOwner returns the owner record, which must exist.
func (r *Repository) readOwner(ctx context.Context) (ownerRecord, error) {
	o, err := ReadOwner[ownerRecord](ctx, r.store, "")
	if err == nil && o.Cluster == "" {
		err = ErrNoOwner
	}
	return o, err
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
	return cmp.Or(err, Claim{Cluster: r.self.Cluster}.Check(current.Owner))
}
