package backup

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"syscall"
	"time"

	"ferryman"
	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
)

// CheckParameters returns why this host could not archive with the given parameters, if they turn
// archiving on. A later problem with backups must not block other rollouts.
func (m *Manager) CheckParameters(ctx context.Context, parameters map[string]string) (wrong []string) {
	if _, err := serverconf.ParseBacklog(parameters); err != nil {
		return []string{err.Error()}
	}
	before, _ := m.data.Parameters() // configure reports an error
	cluster, _ := dbhooks.ReadClusterInfo(m.cfg.Dir)
	if !conf.EnablesArchiving(parameters) || conf.EnablesArchiving(before) || cluster.Backups == nil {
		return nil
	}
	major, _ := strconv.Atoi(m.data.Major())
	_, unreadable := cluster.Backups.ReadSecrets()
	problems := []error{pgbackrest.CheckVersion(ctx, cluster.Backups.Repository, major), unreadable}
	if errors.Join(problems...) == nil && cluster.Epoch > 0 { // a new cluster may take a repository over
		problems = append(problems, m.checkRepository(ctx, *cluster.Backups))
	}
	for _, err := range problems {
		if err != nil {
			wrong = append(wrong, "backups: "+strings.ReplaceAll(err.Error(), "\n", "; "))
		}
	}
	return wrong
}

// checkRepository fails if this cluster could not use the repository. It writes nothing there.
func (m *Manager) checkRepository(ctx context.Context, r dbhooks.Repository) error {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	o, err := m.ReadOwner(ctx, r)
	if err = cmp.Or(err, o.check(r)); err != nil {
		return err
	}
	if r.Path != "" {
		const writable = 2
		if err := syscall.Access(r.Path, writable); err != nil {
			return fmt.Errorf("cannot write to %s: %w; make the database's user its owner, list it "+
				"under backups.directories in agent.yaml, run `sudo ferryman setup` and restart the agent", r.Path, err)
		}
	}
	return m.checkKey(ctx, r)
}

// checkKey reads the repository. The error wraps ferryman.ErrInvalid if the key is wrong.
func (m *Manager) checkKey(ctx context.Context, r dbhooks.Repository) error {
	return m.RunJob(ctx, dbhooks.BackupJob{Repository: r}, func(ctx context.Context, j *Job) error {
		_, err := j.Tool.Info(ctx)
		return err
	})
}

// keyCheck is the state that TendKey keeps between rounds.
type keyCheck struct {
	at       time.Time
	accepted [sha256.Size]byte // the digest of the repository and the key that last worked together
}

// TendKey tests a replica's encryption key whenever it has changed. A wrong one would
// otherwise show only when the node is promoted and cannot archive.
func (m *Manager) TendKey(ctx context.Context) {
	last := &m.keyCheck
	if time.Since(last.at) < 30*time.Second {
		return
	}
	last.at = time.Now()
	var wrong error
	if cluster, _ := dbhooks.ReadClusterInfo(m.cfg.Dir); cluster.Backups != nil { // Status reports an error
		secrets, err := cluster.Backups.ReadSecrets()
		digest := sha256.Sum256([]byte(cluster.Backups.Repository.String() + secrets.EncryptionKey))
		if wrong = err; err == nil && digest != last.accepted {
			ctx, cancel := context.WithTimeout(ctx, session.UpkeepTimeout)
			defer cancel()
			if wrong = m.checkKey(ctx, *cluster.Backups); wrong == nil {
				last.accepted = digest
			} else if !errors.Is(wrong, ferryman.ErrInvalid) {
				last.at = last.at.Add(5 * time.Minute) // the primary reports an unreachable repository
				return
			}
		}
	}
	m.setBackupKeyError(wrong)
}

func (m *Manager) setBackupKeyError(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.keyErr = err
}
