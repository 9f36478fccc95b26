package servers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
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
	"ferryman/internal/wait"
	"ferryman/model"
)

const (
	protectInterval = 2 * time.Second
	askTimeout      = 5 * time.Second
)

// backupProtector decides what a provisioned host may do in the directories that it shares with
// other clusters. The database's user controls the agent, whose word therefore suffices only for
// reading.
type backupProtector struct {
	cfg config.Config
	// state is the agent's latest, and granted has the repositories that the api-server has named.
	state   model.State
	granted map[string]bool
}

// protectBackupsCommand is what the unit ferryman-protect-backups runs, as root.
func protectBackupsCommand() *cobra.Command {
	return &cobra.Command{Use: "protect-backups", Short: "Hide other clusters' backups from this host", Hidden: true, Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			cfg, err := cli.LoadConfig(config.Instance("").ConfigFile())
			if err != nil {
				return err
			}
			p, log, last := backupProtector{cfg: cfg, granted: map[string]bool{}}, newLogger(c.ErrOrStderr(), cfg.Log), ""
			for ctx := c.Context(); ctx.Err() == nil; wait.Sleep(ctx, protectInterval) {
				err := p.protect(ctx) // first, because the agent may not answer
				if err != nil && err.Error() != last {
					log.Error("cannot protect other clusters' backups; retrying", "error", err)
				}
				last = fmt.Sprint(err)
				p.askAgent(ctx)
			}
			return nil
		}}
}

// askAgent keeps the earlier state if the agent has none.
func (p *backupProtector) askAgent(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	if client, err := rpc.DialControl(p.cfg.ControlSocket); err == nil {
		defer client.Close()
		if local, err := client.Local(ctx); err == nil && local.State.Accepted != nil {
			p.state = local.State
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

func (p *backupProtector) access(dir, name, owner string, isGranted func() bool) shared.Access {
	switch s := p.state; {
	case model.ClusterName(owner) == p.cluster():
		return shared.Write
	case s.Accepted == nil:
		return shared.Unchanged
	case isAmong(repositoriesOf(s.Accepted.Document, p.cluster()), dir, name):
		if isGranted() {
			return shared.Write
		}
		return shared.Read
	case isAmong(p.copied(), dir, name) && (!s.Initialised || s.Blank || s.Restore.Open() && s.Restore.Bootstrap):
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
	for _, dir := range dirs {
		var asked []string
		err = errors.Join(err, asDatabaseUser(p.cfg, func() error {
			return shared.Protect(dir, func(name, owner string) shared.Access {
				return p.access(dir, name, owner, func() bool {
					asked = append(asked, name)
					return p.granted[path.Join(dir, name)]
				})
			})
		}))
		for _, name := range asked { // as root, for the token
			key := path.Join(dir, name)
			p.granted[key] = p.granted[key] || isAmong(p.served(ctx), dir, name)
		}
	}
	return err
}

// asDatabaseUser lets f open files as that user, because a network file system may refuse root.
func asDatabaseUser(cfg config.Config, f func() error) error {
	services := cfg.All()
	if len(services) == 0 {
		return nil
	}
	info, err := os.Stat(services[0].DataDir)
	if err != nil {
		return err
	}
	owner := info.Sys().(*syscall.Stat_t)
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
	if err := become(owner.Uid, owner.Gid); err != nil {
		return err
	}
	return errors.Join(f(), become(0, 0))
}
