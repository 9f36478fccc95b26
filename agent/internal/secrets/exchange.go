// Package secrets passes the key of the database CA, the backups' secrets and a new password
// between the database hosts. They never enter the Raft log.
//
// Membership is not enough to get them, because a witness is a member too. Each side also proves
// that it knows the database's password.
package secrets

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman/agent/rpc"
	"ferryman/dbhooks"
	"ferryman/internal/dbca"
	"ferryman/internal/host/atomicfile"
	"ferryman/model"
)

const callTimeout = 5 * time.Second

// Exchange is a database host's end of the channel.
type Exchange struct {
	// Name is the node's name.
	Name  string
	State func() model.State
	// Password returns the database's password.
	Password func() (string, error)
	// Dial returns the client of another member.
	Dial func(name, address string) (rpc.SecretsExchanger, error)
	// Needs reports whether a member needs the backups' secrets.
	Needs func(model.Member) bool
	// DatabaseDir has the CA's keys, and BackupsDir the backups' secrets.
	DatabaseDir, BackupsDir string
	Log                     *slog.Logger
}

// proof is valid only from one member to one other, whose names mutual TLS has verified. The one
// that receives it therefore cannot use it.
func (e *Exchange) proof(side, from, to string) ([]byte, error) {
	const iterations = 4096 // as for the verifier that the database stores
	password, err := e.Password()
	if err != nil {
		return nil, fmt.Errorf("%s cannot exchange secrets without the database's password: %w", e.Name, err)
	}
	context := strings.Join([]string{"ferryman secrets", e.State().Cluster, side, from, to}, "\x00")
	return pbkdf2.Key(sha256.New, password, []byte(context), iterations, sha256.Size)
}

func (e *Exchange) check(proof []byte, side, from string) error {
	want, err := e.proof(side, from, e.Name)
	if err == nil && !hmac.Equal(proof, want) {
		err = fmt.Errorf("%w: %s and %s have different passwords in database.password_file", model.ErrRefused, from, e.Name)
	}
	return err
}

// needsNoProof reports whether req only concerns the CA's key or the backups' secrets of a database
// with roles. Its data hosts have no password, and any member that declares that role can be given
// the data anyway.
func (e *Exchange) needsNoProof(req rpc.SecretsRequest) bool {
	if req.Wanted.ID != "" {
		return e.State().Topology != nil && req.Wanted.Secret == model.SecretS3Key && req.Authority == "" && len(req.Backups) == 0
	}
	if req.Authority == "" {
		return e.State().Topology != nil
	}
	return e.State().Topology.HasTLS() && len(req.Backups) == 0
}

// others returns the other members that run a database, sorted by name.
func (e *Exchange) others() []model.Member {
	all := slices.SortedFunc(maps.Values(e.State().Members), func(a, b model.Member) int { return strings.Compare(a.Name, b.Name) })
	return slices.DeleteFunc(all, func(m model.Member) bool {
		return m.Name == e.Name || len(m.AsDeclared().Services) == 0 || m.Lost
	})
}

// ExchangeSecrets implements rpc.SecretsExchanger.
func (e *Exchange) ExchangeSecrets(ctx context.Context, req rpc.SecretsRequest) (reply rpc.SecretsReply, err error) {
	caller, _ := rpc.CallerFrom(ctx)
	if !slices.ContainsFunc(e.others(), func(m model.Member) bool { return m.Name == caller.Name }) {
		return reply, fmt.Errorf("%w: %s is not a database node", model.ErrRefused, caller.Name)
	}
	if req.Wanted.ID != "" {
		return e.serveRotated(caller.Name, req)
	} else if !e.needsNoProof(req) {
		err = e.check(req.Proof, "request", caller.Name)
	}
	if err == nil {
		err = e.store(req.Backups)
	}
	if err == nil && req.Authority != "" {
		if reply.Key, err = dbca.Authority(req.Authority).ReadKey(e.DatabaseDir); err == nil {
			e.Log.Info("sent the key of the database CA to another database host", "name", caller.Name)
		}
	}
	if err == nil && !e.needsNoProof(req) {
		reply.Proof, err = e.proof("reply", e.Name, caller.Name)
	}
	if err != nil {
		return rpc.SecretsReply{}, err
	}
	return reply, nil
}

func (e *Exchange) call(ctx context.Context, m model.Member, req rpc.SecretsRequest) (reply rpc.SecretsReply, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	peer, err := e.Dial(m.Name, m.Address)
	if err != nil {
		return reply, err
	}
	if e.needsNoProof(req) {
		return peer.ExchangeSecrets(ctx, req)
	}
	if req.Proof, err = e.proof("request", e.Name, m.Name); err != nil {
		return reply, err
	}
	if reply, err = peer.ExchangeSecrets(ctx, req); err != nil {
		return reply, err
	}
	return reply, e.check(reply.Proof, "reply", m.Name)
}

// fetchKey copies the key of a CA from any host that has it, unless this one does.
func (e *Exchange) fetchKey(ctx context.Context, ca dbca.Authority) error {
	_, failures := ca.ReadKey(e.DatabaseDir)
	for _, m := range e.others() {
		if failures == nil {
			break
		}
		reply, err := e.call(ctx, m, rpc.SecretsRequest{Authority: string(ca)})
		if err == nil {
			return ca.SaveKey(e.DatabaseDir, reply.Key)
		}
		failures = fmt.Errorf("%w; %w", failures, err)
	}
	return failures
}

// ShareSecrets implements rpc.SecretsSharer. Nothing is stored until all hosts that need the
// secrets have answered, and proved that they know the password if they have one.
func (e *Exchange) ShareSecrets(ctx context.Context, secrets rpc.Secrets) error {
	others := slices.DeleteFunc(e.others(), func(m model.Member) bool { return !e.Needs(m) })
	toAll := func(req rpc.SecretsRequest) error {
		for _, m := range others {
			if _, err := e.call(ctx, m, req); err != nil {
				// The caller would repeat the request, or blame its own agent, for some classes.
				return fmt.Errorf("%w: cannot give the secrets to %s: %s", model.ErrRefused, m.Name, err.Error())
			}
		}
		return nil
	}
	if err := toAll(rpc.SecretsRequest{}); err != nil {
		return err
	}
	if err := e.store(secrets.Backups); err != nil {
		return err
	}
	return toAll(rpc.SecretsRequest{Backups: secrets.Backups})
}

// store writes secrets of the backups, but replaces none that the cluster uses. A replaced
// encryption key is kept, because it may be the only one that decrypts some backups.
// A host that takes no backups stores nothing.
func (e *Exchange) store(all []rpc.BackupSecret) error {
	if self, _ := e.State().Member(e.Name); e.State().Topology != nil && !e.Needs(self) {
		return nil
	}
	for _, s := range all {
		if s.Set != "" || !slices.Contains(dbhooks.SecretFiles(), s.Name) {
			return fmt.Errorf("%w: %.100q is not a secret of the backups", model.ErrInvalid, s.Set+"/"+s.Name)
		}
		path := filepath.Join(e.BackupsDir, s.Name)
		old, err := os.ReadFile(path)
		switch {
		case err == nil && bytes.Equal(bytes.TrimSpace(old), bytes.TrimSpace(s.Content)):
			continue
		case errors.Is(err, fs.ErrNotExist):
			err = nil
		case len(e.State().BackupSets()) > 0:
			return fmt.Errorf("%w: %s on %s differs, and is in use; `ferryman backups enable` replaces an S3 key", model.ErrRefused, path, e.Name)
		case err == nil && s.Name == dbhooks.EncryptionKeyFile:
			err = atomicfile.Write(path+time.Now().UTC().Format(".before-20060102T150405.000Z"), old, 0o600)
		}
		if err == nil {
			err = atomicfile.Write(path, s.Content, 0o600)
		}
		if err != nil {
			return fmt.Errorf("%w: %s cannot store a secret: %w; on every database host, create %s with the "+
				"database's user as its owner, list any backup directory under backups.directories in agent.yaml, "+
				"and run `ferryman setup`; then raise agent.restartGeneration in the desired state",
				model.ErrRefused, e.Name, err, e.BackupsDir)
		}
	}
	return nil
}
