package postgres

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
	"ferryman/dbhooks/postgres/internal/pgbackrest"
)

// checkBackupTool returns why this host could not archive with the given parameters, if they turn
// archiving on. A later problem with backups must not block other rollouts.
func (e *Engine) checkBackupTool(ctx context.Context, parameters map[string]string) (wrong []string) {
	if _, err := parseBacklog(parameters); err != nil {
		return []string{err.Error()}
	}
	before, _ := e.parameters() // configure reports an error
	cluster, _ := dbhooks.ReadClusterInfo(e.cfg.Dir)
	if !archives(parameters) || archives(before) || cluster.Backups == nil {
		return nil
	}
	major, _ := strconv.Atoi(e.major())
	_, unreadable := cluster.Backups.ReadSecrets()
	problems := []error{pgbackrest.CheckVersion(ctx, cluster.Backups.Repository, major), unreadable}
	if errors.Join(problems...) == nil && cluster.Epoch > 0 { // a new cluster may take a repository over
		problems = append(problems, e.checkRepository(ctx, *cluster.Backups))
	}
	for _, err := range problems {
		if err != nil {
			wrong = append(wrong, "backups: "+strings.ReplaceAll(err.Error(), "\n", "; "))
		}
	}
	return wrong
}

// checkRepository fails if this cluster could not use the repository. It writes nothing there.
func (e *Engine) checkRepository(ctx context.Context, r dbhooks.Repository) error {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	o, err := e.readOwner(ctx, r)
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
	return e.checkKey(ctx, r)
}

// checkKey reads the repository. The error wraps ferryman.ErrInvalid if the key is wrong.
func (e *Engine) checkKey(ctx context.Context, r dbhooks.Repository) error {
	return e.runJob(ctx, dbhooks.BackupJob{Repository: r}, func(ctx context.Context, j *backupJob) error {
		_, err := j.tool.Info(ctx)
		return err
	})
}

// keyCheck is the state that tendBackupKey keeps between rounds.
type keyCheck struct {
	at       time.Time
	accepted [sha256.Size]byte // the digest of the repository and the key that last worked together
}

// tendBackupKey tests a replica's encryption key whenever it has changed. A wrong one would
// otherwise show only when the node is promoted and cannot archive.
func (e *Engine) tendBackupKey(ctx context.Context) {
	last := &e.upkeep.archive.key
	if time.Since(last.at) < 30*time.Second {
		return
	}
	last.at = time.Now()
	var wrong error
	if cluster, _ := dbhooks.ReadClusterInfo(e.cfg.Dir); cluster.Backups != nil { // Status reports an error
		secrets, err := cluster.Backups.ReadSecrets()
		digest := sha256.Sum256([]byte(cluster.Backups.Repository.String() + secrets.EncryptionKey))
		if wrong = err; err == nil && digest != last.accepted {
			ctx, cancel := context.WithTimeout(ctx, slotsTime)
			defer cancel()
			if wrong = e.checkKey(ctx, *cluster.Backups); wrong == nil {
				last.accepted = digest
			} else if !errors.Is(wrong, ferryman.ErrInvalid) {
				last.at = last.at.Add(5 * time.Minute) // the primary reports an unreachable repository
				return
			}
		}
	}
	e.setBackupKeyError(wrong)
}

func (e *Engine) setBackupKeyError(err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.backupKeyErr = err
}
