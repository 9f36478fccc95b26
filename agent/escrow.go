package agent

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"ferryman/agent/source"
	"ferryman/dbhooks"
	"ferryman/dbhooks/nativebackup"
	"ferryman/internal/backupstore"
	"ferryman/internal/dbca"
	"ferryman/internal/wait"
	"ferryman/model"
)

// This file keeps the database CA and the password in the encrypted backup repositories, so that
// clients need nothing new if a cluster is replaced from its backups.

// escrowEvery is how often the primary looks for a change of its secrets.
const escrowEvery = 2 * time.Second

// keepEscrow stores the primary's secrets in one repository whenever they change, and after each
// check of that repository, until ctx is done. Other nodes may not have followed a rotation yet.
func (n *node) keepEscrow(ctx context.Context, second bool) {
	var stored backupstore.Escrow
	var prepared uint64
	for n.heartbeat.Engine != nil && wait.Sleep(ctx, wait.Tick(escrowEvery)) {
		s := n.group.State()
		b := s.BackupSet(second)
		if b == nil || !b.Writable || !b.HasOwned() || s.Primary.Node != n.self.ID || !n.secrets.IsCurrent(s) ||
			!n.secrets.Service().Instance.Writable {
			prepared = 0
			continue
		}
		e, ok := n.currentEscrow(s)
		if !ok || e == stored && prepared == b.Prepare.Step {
			continue
		}
		r := dbhooks.NewRepository(b.Policy.Repository, s.Cluster, n.cfg.Backups.SecretsDir)
		attempt, cancel := context.WithTimeout(ctx, checkEvery)
		err := abandonable(ctx, func() error {
			key, err := n.escrowKey()
			if err != nil {
				return err
			}
			return nativebackup.WriteEscrow(attempt, r, nativebackup.OwnerFolder(n.heartbeat.Engine, r), key, e)
		})
		if cancel(); err == nil {
			stored, prepared = e, b.Prepare.Step
		} else if ctx.Err() == nil {
			n.log.Warn("cannot store the database CA and password in the backup repository; retrying",
				"repository", b.Repository, "error", err)
			wait.Sleep(ctx, renewAfter)
		}
	}
}

// escrowKey returns "" unless an api-server has given this host a key.
func (n *node) escrowKey() (string, error) {
	key, err := os.ReadFile(filepath.Join(n.cfg.Instance.ConfigDir(), source.EscrowKeyFile))
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	return string(key), err
}

// currentEscrow returns this host's secrets. It reports false while one is missing, because the
// repository may have the only copy.
func (n *node) currentEscrow(s model.State) (e backupstore.Escrow, ok bool) {
	if r := s.Rotations[model.SecretPassword]; r.ID != "" && !r.IsHeldBy(n.self.ID) {
		return e, false
	}
	password, err := n.secrets.Password()
	if e.Password = password; err != nil && n.cfg.All()[0].PasswordFile != "" {
		return e, false
	} else if s.DatabaseCA == nil {
		return e, !s.IssuesCertificates()
	}
	key, err := dbca.Authority(s.DatabaseCA.Current).ReadKey(n.secrets.DatabaseDir)
	e.CA, e.CAKey = s.DatabaseCA.Current, string(key)
	return e, err == nil
}

// escrowedPassword returns the password in the first repository, or "" if there is none.
func (n *node) escrowedPassword(ctx context.Context, s model.State) (string, error) {
	b := s.BackupSet(false)
	key, err := n.escrowKey()
	if err != nil || key == "" || b == nil || !b.HasOwned() || n.heartbeat.Engine == nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, checkEvery)
	defer cancel()
	r := dbhooks.NewRepository(b.Policy.Repository, s.Cluster, n.cfg.Backups.SecretsDir)
	var e backupstore.Escrow
	if err := abandonable(ctx, func() (err error) {
		e, err = nativebackup.ReadEscrow(ctx, r, nativebackup.OwnerFolder(n.heartbeat.Engine, r), key)
		return err
	}); err != nil {
		return "", err
	}
	return e.Password, nil
}

// inheritCA saves the key of the CA of the cluster that this one replaces, and returns that CA, or
// "" if there is none. A copy does not take the repository over, and so gets none.
func (n *node) inheritCA(ctx context.Context, s model.State) (dbca.Authority, error) {
	p, k := s.BackupPolicy(), n.heartbeat
	if !p.TakesOver() || k.Engine == nil || s.Topology != nil || len(s.DatabaseCA.Trusted()) > 0 {
		return "", nil
	}
	key, err := n.escrowKey()
	if err != nil || key == "" {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, checkEvery)
	defer cancel()
	r := dbhooks.NewRepository(p.Repository, s.Cluster, k.SecretsDir)
	var e backupstore.Escrow
	err = abandonable(ctx, func() (err error) {
		if e, err = nativebackup.ReadEscrow(ctx, r, nativebackup.OwnerFolder(k.Engine, r), key); err != nil || e.CA == "" {
			return err
		}
		return k.CheckTakeOver(ctx, r)
	})
	if err != nil || e.CA == "" {
		return "", err
	}
	return dbca.Authority(e.CA), dbca.Authority(e.CA).SaveKey(n.secrets.DatabaseDir, []byte(e.CAKey))
}
