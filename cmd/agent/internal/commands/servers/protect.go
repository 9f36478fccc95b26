package servers

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path"
	"reflect"
	"slices"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent"
	"ferryman/agent/config"
	"ferryman/agent/rpc"
	"ferryman/agent/source"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/internal/backupstore/shared"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/host/hostfs"
	"ferryman/internal/wait"
	"ferryman/model"
)

const (
	protectInterval = 2 * time.Second
	askTimeout      = 5 * time.Second
)

// protectionFile has the protection, for the time after a boot.
const protectionFile = "/var/lib/ferryman-install/backup-protection.json"

// protection is what root has established about the cluster.
type protection struct {
	// Restored reports that the cluster has had its database, and so needs no other to copy.
	Restored bool `json:"restored,omitempty"`
	// Granted are the paths of the repositories with another owner that the api-server has named.
	Granted []string `json:"granted,omitempty"`
	// UID and GID are those of the database's user.
	UID uint32 `json:"uid"`
	GID uint32 `json:"gid"`
}

// backupProtector decides what a provisioned host may do in the directories that it shares with
// other clusters. The database's user controls the agent, whose word therefore grants nothing once
// the database admits clients.
type backupProtector struct {
	protection
	saved protection
	cfg   config.Config
	state model.State // the agent's latest
}

// protectBackupsCommand is what the unit ferryman-protect-backups runs, as root.
func protectBackupsCommand() *cobra.Command {
	return &cobra.Command{Use: "protect-backups", Short: "Hide other clusters' backups from this host", Hidden: true, Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			cfg, err := cli.LoadConfig(config.Instance("").ConfigFile())
			if err != nil {
				return err
			}
			p, log, last := backupProtector{cfg: cfg}, newLogger(c.ErrOrStderr(), cfg.Log), ""
			_ = hostfs.ReadJSON(protectionFile, &p.protection) // the agent and the api-server say it again
			for ctx := c.Context(); ctx.Err() == nil; wait.Sleep(ctx, protectInterval) {
				err := errors.Join(p.protect(ctx), p.save()) // first, because the agent may not answer
				if err != nil && err.Error() != last {
					log.Error("cannot protect other clusters' backups; retrying", "error", err)
				}
				last = fmt.Sprint(err)
				p.askAgent(ctx)
			}
			return nil
		}}
}

func (p *backupProtector) save() error {
	if reflect.DeepEqual(p.protection, p.saved) {
		return nil
	}
	raw, _ := json.Marshal(p.protection) // plain data
	err := atomicfile.Write(protectionFile, raw, 0o600)
	if err == nil {
		p.saved, p.saved.Granted = p.protection, slices.Clone(p.Granted)
	}
	return err
}

// askAgent keeps the earlier state if the agent has none.
func (p *backupProtector) askAgent(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	if client, err := rpc.DialControl(p.cfg.ControlSocket); err == nil {
		defer client.Close()
		if local, err := client.Local(ctx); err == nil && local.State.Accepted != nil {
			s := local.State
			p.state, p.Restored = s, p.Restored || s.Initialised && !s.Blank && !s.Restore.Open()
		}
	}
}

// repositoriesOf returns the repositories that a cluster writes to, or will as a promoted standby.
func repositoriesOf(d model.Document, cluster string) (all []model.Repository) {
	if d.Backups.HasFirst() {
		all = append(all, d.Backups.Repository)
	}
	if d.Backups != nil && d.Backups.Second != nil {
		all = append(all, d.Backups.Second.Repository)
	}
	for i := range all {
		all[i].Name = cmp.Or(all[i].Name, cluster)
	}
	return all
}

func isAmong(all []model.Repository, dir, name string) bool {
	return slices.ContainsFunc(all, func(r model.Repository) bool { return path.Clean(r.Path) == path.Clean(dir) && r.Name == name })
}

// cluster returns the name in source.url, which only root can change.
func (p *backupProtector) cluster() string { return path.Base(p.cfg.Source.URL) }

// copied returns the repository that the cluster is a copy of, if any.
func (p *backupProtector) copied() []model.Repository {
	if policy := p.state.BackupPolicy(); policy != nil && policy.Bootstrap != nil && policy.Bootstrap.Repository != nil {
		return []model.Repository{*policy.Bootstrap.Repository}
	}
	return nil
}

// isNamed reports whether, according to the agent, the cluster uses a repository as its own.
func (p *backupProtector) isNamed(dir, name string) bool {
	return p.state.Accepted != nil && isAmong(repositoriesOf(p.state.Accepted.Document, p.cluster()), dir, name)
}

func (p *backupProtector) access(dir, name, owner string) shared.Access {
	switch unknown := p.state.Accepted == nil; {
	case model.ClusterName(owner) == p.cluster(), slices.Contains(p.Granted, path.Join(dir, name)) && (unknown || p.isNamed(dir, name)):
		return shared.Write
	case p.Restored:
	case unknown, p.isNamed(dir, name), isAmong(p.copied(), dir, name):
		return shared.Read
	}
	return shared.Hidden
}

// served returns the repositories in the api-server's desired state, which has another cluster's
// only with an administrator's consent. It returns none if that cannot be fetched.
func (p *backupProtector) served(ctx context.Context) []model.Repository {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	client, err := source.NewClient(agent.Remote(p.cfg.Source))
	if err != nil {
		return nil
	}
	raw, _, _ := client.Desired().Fetch(ctx, "")
	doc, _ := source.Read(raw, "")
	return repositoriesOf(doc, p.cluster())
}

func (p *backupProtector) protect(ctx context.Context) (err error) {
	dirs := slices.Clone(p.cfg.Backups.Directories)
	for _, r := range p.copied() {
		if r.Path != "" && !slices.Contains(dirs, r.Path) {
			dirs = append(dirs, r.Path)
		}
	}
	for _, db := range p.cfg.All() {
		if info, err := os.Stat(db.DataDir); err == nil && p.UID == 0 {
			p.UID, p.GID = info.Sys().(*syscall.Stat_t).Uid, info.Sys().(*syscall.Stat_t).Gid
		}
	}
	for _, dir := range dirs {
		var wanted []string
		err = errors.Join(err, p.asDatabaseUser(func() error {
			return shared.Protect(dir, func(name, owner string) shared.Access {
				access := p.access(dir, name, owner)
				if access != shared.Write && p.isNamed(dir, name) {
					wanted = append(wanted, name)
				}
				return access
			})
		}))
		for _, name := range wanted { // as root, for the token
			if isAmong(p.served(ctx), dir, name) {
				p.Granted = append(p.Granted, path.Join(dir, name))
			}
		}
	}
	return err
}

// asDatabaseUser lets f open files as that user, because a network file system may refuse root.
func (p *backupProtector) asDatabaseUser(f func() error) error {
	become := func(uid, gid uint32) error { // unlike the effective IDs, these keep CAP_SYS_ADMIN
		_, _, errno := syscall.AllThreadsSyscall(syscall.SYS_SETFSGID, uintptr(gid), 0, 0)
		if errno == 0 {
			_, _, errno = syscall.AllThreadsSyscall(syscall.SYS_SETFSUID, uintptr(uid), 0, 0)
		}
		if errno != 0 {
			return os.NewSyscallError("setfsuid", errno)
		}
		return nil
	}
	if err := become(p.UID, p.GID); err != nil {
		return err
	}
	return errors.Join(f(), become(0, 0))
}
