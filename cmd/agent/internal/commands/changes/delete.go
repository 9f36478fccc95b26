package changes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/agent/source"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/contexts"
	"ferryman/cmd/agent/internal/support/edit"
	"ferryman/cmd/agent/internal/support/onhost"
	"ferryman/dbhooks/builtin"
	"ferryman/internal/remote"
	"ferryman/internal/unattended"
	"ferryman/model"
	"ferryman/render"
)

// stopPatience is how long --no-backup waits for a stop, which a broken cluster may never finish.
const stopPatience = time.Minute

// clusterDeleter is one run of `ferryman clusters delete`.
type clusterDeleter struct {
	clusterCreator
	confirmed string
	noBackup  bool
}

// ClustersDeleteCommand returns `ferryman clusters delete`.
func ClustersDeleteCommand() *cobra.Command {
	var k clusterDeleter
	c := &cobra.Command{Use: "delete CLUSTER", Short: "Delete a cluster and its hosts, and keep its backups", Args: cobra.ExactArgs(1),
		Long: `Take a last backup of a cluster from "ferryman clusters create" or "copy", and test its restore.
Then stop the databases, and remove the DNS names, the hosts, the api-server's secrets and your
contexts.

If writes can be lost, the command asks, and a script must pass --accept lost-writes. That is so
with --no-backup, with backups.verifyEvery: never, and for Redis and NDB Cluster, whose clients
you should stop first.

The backups are kept, and no longer expire. Their key and CLUSTER-desired.yaml are saved on your
computer, and the command prints how to restore them. Repeat it after an interruption.`,
		Example: `ferryman clusters delete orders-copy --confirm orders-copy`,
		RunE: func(c *cobra.Command, args []string) error {
			k.cmd, k.name = c, args[0]
			return k.delete()
		}}
	f := c.Flags()
	f.StringVar(&k.loginFile, "login", "", "`file` with the output of \"ferryman api-server setup\" (default: the current context's server)")
	k.addContextFlag(c)
	f.StringVar(&k.confirmed, "confirm", "", "the cluster's `name` again, instead of typing it")
	f.BoolVar(&k.noBackup, "no-backup", false, "delete a cluster that cannot take a backup, and lose what its backups lack")
	k.costs.AddFlags(c, "do not ask about costs; the name must still be confirmed")
	return c
}

func (k *clusterDeleter) delete() error {
	p, err := k.findCluster()
	if err != nil {
		return err
	}
	if p.Desired == "" { // only this computer's files tell a finished deletion from a lost server
		known, _ := k.context.Known()
		if _, _, saved := k.readDeleted(); saved.Backups == nil || known.Cluster != "" && known.Cluster != saved.Backups.TakeOverFrom() {
			return fmt.Errorf("%w: the api-server does not know cluster %s; see `ferryman clusters`", model.ErrInvalid, k.name)
		}
		return k.finish()
	}
	if !p.Created && !p.Deleting {
		return fmt.Errorf("%w: `clusters create` has not created cluster %s; remove its hosts and its files yourself", model.ErrRefused, k.name)
	}
	if err := k.confirm(p); err != nil {
		return err
	}
	if !p.Deleting {
		if err := k.retire(p); err != nil {
			return err
		}
	}
	cli.Say(k.cmd, "removing the hosts")
	var remains unattended.Remains
	for first := true; first || len(remains.Removing) > 0; first = false {
		if err := retryWhileUnavailable(k.cmd, func(ctx context.Context) error {
			remains = unattended.Remains{}
			return k.cluster.Exchange(ctx, http.MethodDelete, unattended.PathSetup, unattended.Hold, unattended.Deletion{ID: p.ID}, &remains)
		}); err != nil {
			return fmt.Errorf("%w; repeat the command to finish the deletion", err)
		}
	}
	if len(remains.Left) > 0 {
		cli.Say(k.cmd, "warning: these hosts were not members, and may have the only copy of some writes, so they are "+
			"yours to remove: %s", render.PrintableLine(strings.Join(remains.Left, ", ")))
	}
	return k.finish()
}

func (k *clusterDeleter) confirm(p unattended.Progress) error {
	if k.confirmed == "" && cli.IsTerminal(k.cmd.InOrStdin()) {
		cli.Say(k.cmd, "Cluster %s on %s will be stopped, and its hosts destroyed. Type %s to confirm:", cmp.Or(p.ID, k.name), k.context.Server, k.name)
		_, _ = fmt.Fscanln(k.cmd.InOrStdin(), &k.confirmed) // no answer confirms nothing
	}
	if k.confirmed != k.name {
		return cli.Usage("nothing was deleted, because the name was not confirmed; type it, or pass --confirm %s", k.name)
	}
	return nil
}

// retire does all that needs the cluster's hosts: the last backup, the stop and the names' removal.
func (k *clusterDeleter) retire(p unattended.Progress) error {
	doc, err := source.Parse([]byte(p.Desired), "the desired state")
	if err != nil {
		return err
	}
	b := backupsEnabler{Console: k.console(), yes: true}
	if err := k.checkKey(b.Console); err != nil {
		return err
	} else if err := k.costs.ConfirmCosts(k.cmd, k.costOfDeletion(doc), cli.Prompt{Question: "Delete the cluster anyway?"}); err != nil {
		return err
	}
	hasNames, isSaved := p.ID != "" && len(doc.DNS.Names()) > 0, false
	if p.ID == "" {
		err = errors.New("the cluster has not reported to the api-server")
	} else {
		err = b.open(k.cmd, func() error {
			if err := k.preserve(&b, p, doc); err != nil {
				return err
			}
			if isSaved = true; k.noBackup && !hasNames {
				return nil
			}
			if err := k.stop(&b.desiredEditor); err != nil || !hasNames {
				return err
			}
			return k.removeNames(&b.desiredEditor)
		})
	}
	switch {
	case err == nil:
		return nil
	case !k.noBackup || k.cmd.Context().Err() != nil:
		return cli.Exitf(cli.ExitCode(err), "%w\nno host was removed; repeat the command, with --no-backup if the cluster "+
			"cannot be repaired and what its backups lack may be lost", err)
	case hasNames:
		cli.Say(k.cmd, "warning: %s; remove the DNS names %s yourself", model.Brief(err.Error()), strings.Join(doc.DNS.Names(), ", "))
	}
	if isSaved {
		return nil
	}
	return k.saveDeleted(p, doc, "")
}

// checkKey fails if the cluster answers, but refuses the caller or is another one. Such a cluster
// is not broken, so --no-backup does not apply.
func (k *clusterDeleter) checkKey(console cli.Console) error {
	var refusal error
	_ = console.Call(k.cmd, func(ctx context.Context, _ *rpc.ControlClient) error { // retire reports the others
		_, _, refusal = console.Tunnel.Greet(ctx)
		return nil
	})
	if console.Tunnel == nil {
		return cli.Usage("nothing was deleted, because you have no operator's key; see `ferryman operators --help`")
	} else if errors.Is(refusal, model.ErrRefused) || errors.Is(refusal, remote.ErrOtherCluster) || errors.Is(refusal, source.ErrUnauthorized) {
		return cli.Exitf(cli.ExitRefused, "nothing was deleted: %w", cli.ExplainServer(refusal))
	}
	return nil
}

// costOfDeletion returns a cost unless a verified backup will have every write.
func (k *clusterDeleter) costOfDeletion(doc model.Document) []model.Cost {
	var loss string
	switch {
	case k.noBackup:
		loss = "no last backup will be taken, so what the backups lack will be lost"
	case doc.Backups == nil: // preserve refuses that
		return nil
	case doc.Backups.VerifyEvery == model.Never:
		loss = "backups.verifyEvery is never, so the last backup will not be tested, and the data may be lost"
	case !builtin.Resolve(doc.Database.Engine).ArchivesLog:
		loss = "writes after the last backup has begun will be lost, so stop the clients first"
	default:
		return nil
	}
	return []model.Cost{{Kind: model.CostLostWrites, Message: loss}}
}

// preserve takes the last backup, and then saves what a restore needs.
func (k *clusterDeleter) preserve(b *backupsEnabler, p unattended.Progress, doc model.Document) error {
	s := b.before.State
	if s.Cluster != p.ID {
		return fmt.Errorf("%w: the agents that answer belong to cluster %s", model.ErrConflict, s.Cluster)
	}
	key, err := b.encryptionKey(true) // the hosts may have its only copy
	if err != nil {
		return err
	}
	_, _, saved := k.readDeleted()
	switch {
	case k.noBackup:
	case doc.Stopped && saved.Backups.TakeOverFrom() == p.ID && saved.Generation+1 == doc.Generation:
		return nil // an interrupted run has stopped the cluster after its backup
	case doc.Stopped:
		return errors.New("a stopped cluster cannot take a last backup; start it with `ferryman desired set stopped=false`")
	case !s.WritesBackups():
		return errors.New("the cluster takes no backups")
	default:
		kinds := []model.RequestKind{model.RequestBackup, model.RequestVerifyBackup}
		if s.BackupPolicy().VerifyEvery == model.Never {
			kinds = kinds[:1]
		}
		shown := time.Now()
		progress := func(r model.Report) {
			if activity := render.BackupActivity(r); activity != "" && time.Since(shown) > 10*time.Second {
				shown = time.Now()
				cli.Say(k.cmd, "%s", activity)
			}
		}
		for i, kind := range kinds {
			cli.Say(k.cmd, "%s", []string{"taking a last backup", "testing its restore"}[i])
			if _, err := b.RunBackupRequest(k.cmd, b.client, model.Request{Kind: kind}, 0, progress); err != nil {
				return err
			}
		}
	}
	if own, _ := os.ReadFile(k.name + "-backup-key"); key.Content == nil || strings.TrimSpace(string(own)) == strings.TrimSpace(string(key.Content)) {
		key.Path = ""
	}
	return k.saveDeleted(p, doc, key.Path)
}

// stop shuts the databases down cleanly, so that PostgreSQL archives its last writes.
func (k *clusterDeleter) stop(e *desiredEditor) error {
	if k.noBackup {
		outer := k.cmd.Context()
		ctx, cancel := context.WithTimeout(outer, stopPatience)
		defer cancel()
		defer k.cmd.SetContext(outer)
		k.cmd.SetContext(ctx)
	}
	cli.Say(k.cmd, "stopping the databases")
	if s := e.before.State; s.WantsStop() {
		return follow(k.cmd, &e.Console, e.client, s.LastEvent, model.RuleShutdown, shutdownResult(0, true))
	}
	defer k.cmd.SetOut(k.cmd.OutOrStdout())
	k.cmd.SetOut(io.Discard) // the preview
	err := e.assign([]edit.Assignment{{Key: "stopped", Value: "true"}})
	if err == nil {
		_, err = e.followShutdown()
	}
	return err
}

func (k *clusterDeleter) removeNames(e *desiredEditor) error {
	removed, err := onhost.RemoveDNSNames.Call(k.cmd.Context(), &e.Console, e.client, onhost.None{})
	switch names := render.PrintableLine(strings.Join(removed.Names, ", ")); {
	case err != nil:
		return fmt.Errorf("cannot remove the DNS names of the stopped cluster: %w", err)
	case removed.ByHook:
		cli.Say(k.cmd, "asked the DNS hook to remove %s; check that it has, because an older hook ignores that", names)
	case names != "":
		cli.Say(k.cmd, "removed the DNS names %s", names)
	}
	return nil
}

// finish forgets the cluster on this computer, and says how to restore it.
func (k *clusterDeleter) finish() error {
	all, err := contexts.List()
	for _, c := range all {
		if k.isSameCluster(c) {
			err = errors.Join(err, contexts.Remove(c.Name))
		}
	}
	if err = errors.Join(err, k.context.Remember(contexts.Known{})); err != nil {
		return err
	}
	cli.Say(k.cmd, "cluster %s is deleted", k.name)
	if command, _, saved := k.readDeleted(); saved.Backups.HasFirst() {
		repository := saved.Backups.Repository
		repository.Name = cmp.Or(repository.Name, k.name)
		cli.Say(k.cmd, "its backups are kept in %s; keep their key and %s, and restore them with\n  %s", repository, k.deletedFile(), command)
	}
	if cli.DefaultContext() == "" && len(all) > 1 {
		cli.Say(k.cmd, "there is no current context; choose one with `ferryman context use`")
	}
	return nil
}
