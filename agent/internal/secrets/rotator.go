package secrets

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"sync"
	"time"

	"ferryman/agent/rpc"
	"ferryman/agent/state/recovery"
	"ferryman/model"
)

const (
	// joinTime is how long a new host may take to become a member with the password that it got.
	joinTime = time.Hour
	// patience is how long the primary waits for a minority that cannot store the password. No new
	// host can clone meanwhile, because it gets only the new one.
	patience = time.Minute
	// escrowPatience is how long after a recovery an unreadable repository delays a rotation.
	escrowPatience = 10 * time.Minute
)

// Rotator replaces secrets that are in use. The Raft log has only the ID of each rotation. Every
// host fetches the secret as soon as it learns of that ID, so one that was down catches up by
// itself. The primary changes the role's password last, so that any replica can take over.
type Rotator struct {
	*Keeper
	SetPassword func(string) error
	// Activate makes the local primary accept the password. It is nil if the engine cannot.
	Activate func(context.Context) error
	// TestS3Key returns an error unless the secrets in dir give full access to the repository.
	TestS3Key func(ctx context.Context, dir string) error
	// Escrowed returns the password in the backup repository, or "".
	Escrowed func(context.Context, model.State) (string, error)

	mu sync.Mutex
	// offered has the secrets whose rotations this host has proposed, which may be committed late.
	offered map[model.Secret]rpc.NewSecret
	// activated names the rotation and the epoch for which Activate has succeeded. A new primary
	// may have missed the change.
	activated string
}

var plainPassword = regexp.MustCompile(`^[!-~]{16,512}$`)

// RotateSecret implements rpc.SecretsSharer.
func (r *Rotator) RotateSecret(ctx context.Context, s rpc.NewSecret) error {
	if err := r.checkNew(ctx, s); err != nil {
		return fmt.Errorf("%w: %s; nothing was changed", model.ErrRefused, err.Error())
	}
	r.mu.Lock()
	if r.offered == nil {
		r.offered = map[model.Secret]rpc.NewSecret{}
	}
	r.offered[s.Secret] = s
	r.mu.Unlock()
	return r.Request(ctx, model.Request{Kind: model.RequestRotateSecret, Node: string(r.Self), By: r.Name,
		Secret: model.SecretRequest{Secret: s.Secret, ID: s.ID}})
}

func (r *Rotator) checkNew(ctx context.Context, s rpc.NewSecret) error {
	switch self := r.State().Members[r.Self]; {
	case len(self.Services) == 0 || s.Secret == model.SecretS3Key && !r.Needs(self):
		return fmt.Errorf("%s does not use this secret; run the command on a node with data, or name one with --on", r.Name)
	case s.Secret == model.SecretS3Key:
		return r.testS3Key(ctx, s.Files)
	case r.Activate == nil:
		return errors.New("only PostgreSQL's password can be rotated by this command; see docs/security/rotation.md")
	case !plainPassword.MatchString(s.Password):
		return errors.New("a password must have 16 to 512 ASCII characters, without spaces")
	}
	_, err := r.Password()
	return err
}

func (r *Rotator) testS3Key(ctx context.Context, files []rpc.BackupSecret) error {
	dir, err := os.MkdirTemp(r.BackupsDir, ".test-")
	if err != nil {
		return fmt.Errorf("%s cannot store the key: %w; give that directory to the database's user, and run `ferryman setup`", r.Name, err)
	}
	defer os.RemoveAll(dir)
	old, err := r.readS3Key()
	if err = cmp.Or(err, writeS3Key(dir, append(old, files...))); err == nil {
		err = r.TestS3Key(ctx, dir)
	}
	if err != nil {
		return fmt.Errorf("the S3 key does not work on %s: %w", r.Name, err)
	}
	return nil
}

// Follow brings this host up to date with the rotations. It is Keeper.Rotations.
func (r *Rotator) Follow(ctx context.Context, s model.State) (err error) {
	for _, name := range []model.Secret{model.SecretPassword, model.SecretS3Key} { // a proof needs the first
		if s.Rotations[name].ID == "" || name == model.SecretS3Key && !r.Needs(s.Members[r.Self]) {
			continue
		}
		if failed := r.follow(ctx, s, name); failed != nil && err == nil {
			err = fmt.Errorf("the new %s is not in use on this host: %w", name, failed)
		}
	}
	return err
}

func (r *Rotator) follow(ctx context.Context, s model.State, name model.Secret) error {
	rotation := s.Rotations[name]
	holds := model.SecretRequest{Secret: name, ID: rotation.ID}
	stored, err := r.readRecord()
	if err == nil && stored.IDs[name] != rotation.ID {
		if name == model.SecretPassword && recovery.HasLostSecret(s, name) && r.ownOffer(name).ID != rotation.ID {
			return r.repeat(ctx, s)
		}
		err = r.install(ctx, holds, &stored)
	}
	if err != nil {
		return err
	}
	if name == model.SecretPassword {
		late := slices.DeleteFunc(r.others(), func(m model.Member) bool { return rotation.IsHeldBy(m.ID) })
		// After an edit of database.password_file, the operator changes the role too.
		if current, _ := r.Password(); current == stored.Password {
			holds.Active, err = r.activate(ctx, s, late)
		}
		if len(late) == 0 && stored.Former != nil && time.Since(rotation.Began) > joinTime {
			stored.Former = nil
			err = cmp.Or(err, r.writeRecord(stored))
		}
	}
	if !rotation.IsHeldBy(r.Self) || holds.Active && !rotation.Active {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		// The next round repeats it, and the status shows a lost quorum.
		_ = r.Request(ctx, model.Request{Kind: model.RequestHoldsSecret, Node: string(r.Self), By: r.Name, Secret: holds})
	}
	return err
}

// repeat begins a rotation in place of one whose password a recovery has lost. The previous one may
// have been stolen, so a random one is used unless the backup repository has the lost one.
func (r *Rotator) repeat(ctx context.Context, s model.State) error {
	if s.Primary.Node != r.Self {
		return nil
	}
	current, err := r.Password()
	if err != nil {
		return err
	}
	password, err := r.Escrowed(ctx, s)
	if err != nil && time.Since(s.RecoveredAt()) < escrowPatience {
		return err
	} else if password == "" || password == current {
		password = rand.Text() + rand.Text()
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return r.RotateSecret(ctx, rpc.NewSecret{Secret: model.SecretPassword, ID: rand.Text(), Password: password})
}

// install stores the wanted secret. Its ID is written last, so that a crash only repeats the work.
func (r *Rotator) install(ctx context.Context, want model.SecretRequest, stored *record) error {
	secret, err := r.obtain(ctx, want)
	if err != nil {
		return err
	}
	if want.Secret == model.SecretS3Key {
		err = writeS3Key(r.BackupsDir, secret.Files)
	} else {
		err = r.installPassword(secret.Password, stored)
	}
	if err != nil {
		return err
	}
	r.Log.Info("stored a rotated secret", "name", want.Secret)
	stored.IDs[want.Secret] = want.ID
	return r.writeRecord(*stored)
}

func (r *Rotator) installPassword(password string, stored *record) error {
	old, err := r.Password()
	if stored.Password = password; err != nil || old == password {
		return err
	}
	if !slices.Contains(stored.Former, old) {
		stored.Former = append(stored.Former, old)
	}
	if err := r.writeRecord(*stored); err != nil {
		return err
	}
	return r.SetPassword(password)
}

func (r *Rotator) ownOffer(name model.Secret) rpc.NewSecret {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.offered[name]
}

// obtain returns the wanted secret from this host's own offer, or from any holder.
func (r *Rotator) obtain(ctx context.Context, want model.SecretRequest) (rpc.NewSecret, error) {
	if own := r.ownOffer(want.Secret); own.ID == want.ID {
		return own, nil
	}
	failure := errors.New("no other host has it; repeat the command that began the rotation")
	for _, m := range r.others() {
		if !r.State().Rotations[want.Secret].IsHeldBy(m.ID) {
			continue
		}
		reply, err := r.call(ctx, m, rpc.SecretsRequest{Wanted: want})
		if err == nil && reply.Rotated != nil {
			return *reply.Rotated, nil
		}
		failure = cmp.Or(err, failure)
	}
	return rpc.NewSecret{}, failure
}

// activate changes the password of a local primary, once none of the late members is reachable. It
// reports whether that primary accepts the password.
func (r *Rotator) activate(ctx context.Context, s model.State, late []model.Member) (bool, error) {
	rotation := s.Rotations[model.SecretPassword]
	key := fmt.Sprint(rotation.ID, " ", s.Primary.Epoch)
	switch {
	case r.Activate == nil || s.Primary.Node != r.Self || s.Unmanaged != nil || !r.Service().Instance.Writable:
		return false, nil
	case r.activated == key:
		return true, nil
	case rotation.Active, len(late) < len(rotation.Holders) && time.Since(rotation.Began) > patience:
	case slices.ContainsFunc(late, func(m model.Member) bool { return r.responds(ctx, m) }):
		return false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err := r.Activate(ctx)
	if err == nil {
		r.activated = key
	}
	return err == nil, err
}

// responds reports whether a member's agent answers, if only with a refusal.
func (r *Rotator) responds(ctx context.Context, m model.Member) bool {
	_, err := r.call(ctx, m, rpc.SecretsRequest{})
	return err == nil || errors.Is(err, model.ErrRefused)
}
