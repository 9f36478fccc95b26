package backupstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"

	"filippo.io/age"
)

const (
	keyName = "key.age"
	// keyCopyName differs from keyName, so that users can copy both files into one directory.
	keyCopyName = "backup-key.age"

	// keyWork is the scrypt work factor of a new key, which takes 32 MiB to unlock. maxKeyWork is
	// what the age command uses.
	keyWork    = 15
	maxKeyWork = 18
)

func newKey(passphrase string) ([]byte, error) {
	//lint:ignore SA1019 Debian 12's age command must be able to restore, and has no hybrid keys.
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		return nil, err
	}
	return seal([]byte(identity.String()+"\n"), passphrase)
}

// seal encrypts a small text with a passphrase, which must not be empty.
func seal(text []byte, passphrase string) ([]byte, error) {
	recipient, err := age.NewScryptRecipient(passphrase)
	if err != nil {
		return nil, err
	}
	recipient.SetWorkFactor(keyWork)
	var sealed bytes.Buffer
	w, err := age.Encrypt(&sealed, recipient)
	if err != nil {
		return nil, err
	}
	_, err = w.Write(text)
	err = errors.Join(err, w.Close())
	return sealed.Bytes(), err
}

// unseal decrypts the content of the object name.
func unseal(name string, sealed []byte, passphrase string) (text []byte, err error) {
	identity, err := age.NewScryptIdentity(passphrase)
	if err != nil {
		return nil, err
	}
	identity.SetMaxWorkFactor(maxKeyWork)
	plain, err := age.Decrypt(bytes.NewReader(sealed), identity)
	if _, ok := errors.AsType[*age.NoIdentityMatchError](err); ok {
		return nil, fmt.Errorf("%w: on every node, use the passphrase with which the repository was created", ErrWrongKey)
	}
	if err == nil {
		text, err = io.ReadAll(plain)
	}
	if err != nil {
		return nil, fmt.Errorf("%s is %w: %w", name, ErrDamaged, err)
	}
	return text, nil
}

// unlock decrypts the repository's key. If the key file is lost, it uses the copy in a backup and,
// unless the repository is read-only, stores that as the key file.
func (r *Repository) unlock(ctx context.Context, passphrase string) error {
	err := r.readKey(ctx, keyName, passphrase)
	missing := errors.Is(err, fs.ErrNotExist)
	switch {
	case missing && passphrase == "":
		return nil
	case !missing && !errors.Is(err, ErrDamaged):
		return err
	case missing:
		err = fmt.Errorf("%w: the repository has no key file (%s), so it was created without "+
			"encryption or has lost its key; to encrypt future backups, choose another path", ErrWrongKey, keyName)
	}
	folders, unlisted := r.folders(ctx)
	if unlisted != nil {
		return unlisted
	}
	for _, id := range slices.Backward(slices.Sorted(maps.Keys(folders))) {
		name := path.Join(backupsFolder, id, keyCopyName)
		if !slices.ContainsFunc(folders[id], func(o Object) bool { return o.Name == name }) {
			continue
		}
		switch err := r.readKey(ctx, name, passphrase); {
		case errors.Is(err, fs.ErrNotExist), errors.Is(err, ErrDamaged):
		case err != nil || r.readOnly:
			return err
		default:
			return r.storeKey(ctx, keyName)
		}
	}
	return err
}

// readKey sets the repository's key to the one in the object name.
func (r *Repository) readKey(ctx context.Context, name, passphrase string) error {
	sealed, err := readRecord(ctx, r.store, name, maxRecord)
	if err != nil {
		return err
	} else if passphrase == "" {
		return fmt.Errorf("%w: the repository is encrypted, but no passphrase is configured", ErrWrongKey)
	}
	text, err := unseal(name, sealed, passphrase)
	if err != nil {
		return err
	}
	key, err := age.ParseX25519Identity(strings.TrimSpace(string(text)))
	if err != nil { // it may quote the text
		return fmt.Errorf("key file %s is %w: it contains no private key in age format", name, ErrDamaged)
	}
	r.key, r.keyFile = key, sealed
	return nil
}

// storeKey writes the encrypted key to the object name, unless backups are not encrypted.
func (r *Repository) storeKey(ctx context.Context, name string) error {
	if r.key == nil {
		return nil
	}
	return r.store.Put(ctx, name, bytes.NewReader(r.keyFile), int64(len(r.keyFile)))
}
