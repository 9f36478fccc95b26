package recovery

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"ferryman/agent/plan"
	"ferryman/agent/rpc"
	"ferryman/agent/state"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/model"
	"ferryman/render"

	"ferryman/agent/plan/assess"
	"github.com/spf13/cobra"
)

// restorer holds the flags of `ferryman restore`.
type restorer struct {
	cli.Console
	to, fromBackup, node, reason string
	into, slot, repository       string
	second, dry, noWait, cancel  bool
	costs                        cli.Costs
	keep                         cli.Outlets
	// local is the agent's report, once openCopier has asked for it.
	local rpc.LocalReport
}

func restoreCommand() *cobra.Command {
	var r restorer
	c := &cobra.Command{Use: "restore --to TARGET", Short: "Restore the database from its backups", Args: cobra.NoArgs,
		Long: `Replace the data of the whole cluster with those at TARGET: a time, an LSN, the ID of a
backup, or "latest". A time without a zone is in this host's zone. PostgreSQL also accepts
point:NAME for a restore point, and before-xid:ID or after-xid:ID for a transaction.

One node restores a copy while the cluster keeps serving. Only when the copy has reached
the target is the primary fenced and the copy promoted. The other nodes are then rewound or
re-cloned. Changes after the target stay in the repository, or in a node's preserved data.
If no node has room for a second copy, PostgreSQL restores over the data of a replica.
NDB differs: it loads a backup only into a cluster without tables.

With --into, restore a copy into a directory on this host instead, and leave the cluster
alone. Run that as the database's user. With --repository, the copy can come from a repository
that the desired state does not name. Its foreign servers, subscriptions and scheduled jobs are
disabled.`,
		Example: `ferryman restore --to "2027-01-15 09:30 UTC" --dry-run
ferryman restore --to "10m ago"
ferryman restore --to before-xid:48213377
sudo -u postgres ferryman restore --to "yesterday 14:00" --into /var/tmp/copy
sudo -u postgres ferryman restore --to latest --into /var/tmp/copy --repository '{path: /mnt/old}'`,
		RunE: func(c *cobra.Command, _ []string) error {
			if r.to == "" && !r.cancel {
				return cli.Usage("--to is missing; name a time, an LSN, a backup from `ferryman backups list`, or latest")
			}
			if c.Flags().Changed("into") && r.into == "" {
				return cli.Usage("--into is empty; name a directory")
			}
			for _, name := range []string{"from-backup", "repository"} {
				if flag := c.Flags().Lookup(name); flag.Changed && flag.Value.String() == "" {
					return cli.Usage("--%s is empty; give it a value, or leave it out", name)
				}
			}
			for _, name := range []string{"slot", "keep"} {
				if c.Flags().Changed(name) && r.into == "" {
					return cli.Usage("--%s applies only to --into", name)
				}
			}
			if r.repository != "" && r.into == "" {
				return cli.Usage("--repository applies only to --into; to create a cluster from another repository, " +
					"use backups.bootstrap.repository")
			}
			switch {
			case r.cancel:
				return r.SubmitAndSay(c, model.Request{Kind: model.RequestCancelRestore, Reason: r.reason},
					"the restore is cancelled; the cluster keeps its data")
			case r.into != "":
				if to, _ := r.Remote(c); to != nil { // With reports the error
					return cli.Usage("--into writes to a directory of the node, so run it on one")
				}
				return r.With(c, func(client *rpc.ControlClient) error { return r.restoreInto(c, client) })
			}
			return r.WithReport(c, func(_ context.Context, client *rpc.ControlClient, before model.Report) error {
				return r.restoreCluster(c, client, before)
			})
		}}
	r.AddFlags(c)
	f := c.Flags()
	f.StringVar(&r.to, "to", "", "the `target`: a time, an LSN, a backup, point:NAME, before-xid:ID, after-xid:ID or latest")
	f.StringVar(&r.fromBackup, "from-backup", "", "start from the backup with this `ID` instead of the last one "+
		"before the target (PostgreSQL)")
	secondFlag(c, &r.second)
	r.keep.AddFlag(c)
	f.StringVar(&r.repository, "repository", "", "with --into, read this repository: a YAML `file` with the keys of "+
		"backups.repository, or those keys in braces")
	f.StringVar(&r.node, "node", "", "the node that runs the restore and becomes the primary (default: a replica)")
	f.StringVar(&r.into, "into", "", "restore into this new or empty `directory` instead of replacing the cluster's data")
	f.StringVar(&r.slot, "slot", "", "with --into, the service whose backups to read, if this node runs several")
	f.StringVar(&r.reason, "reason", "", "reason for the request, shown in the list of events")
	f.BoolVar(&r.dry, "dry-run", false, "show what would be done without changing anything")
	r.costs.AddFlags(c, "do not ask for confirmation")
	f.BoolVar(&r.noWait, "no-wait", false, "return without waiting for the restore")
	f.BoolVar(&r.cancel, "cancel", false, "cancel the restore in progress, unless it is already replacing the cluster's data; "+
		"after an interrupted restore of NDB, keep the tables that it left")
	for _, other := range []string{"to", "from-backup", "second", "node", "into", "dry-run"} {
		c.MarkFlagsMutuallyExclusive("cancel", other)
	}
	c.MarkFlagsMutuallyExclusive("second", "repository")
	c.MarkFlagsMutuallyExclusive("into", "node")
	c.MarkFlagsMutuallyExclusive("into", "no-wait")
	return c
}

// target returns the target that the flags describe.
func (r *restorer) target(catalog model.Catalog) (model.RestoreTarget, error) {
	t, err := cli.ParseTarget(r.to, catalog, time.Now())
	if t.FromBackup = r.fromBackup; err != nil {
		return t, err
	}
	return t, t.Check(true) // the engine's limits are checked later
}

func (r *restorer) restoreCluster(c *cobra.Command, client *rpc.ControlClient, before model.Report) error {
	backups, err := findBackups(before.State, r.second)
	if err != nil {
		return err
	}
	request := model.Request{Kind: model.RequestRestore, Node: r.node, Reason: r.reason, Second: r.second}
	if request.Restore, err = r.target(backups.Catalog); err != nil {
		return err
	}
	if request.Restore.Time.After(before.Time) { // it has passed here, and the report is a moment old
		before.Time = request.Restore.Time
	}
	current := before
	// Apply the request locally. This also rejects target fields that an older agent would ignore.
	granted := request // its costs are confirmed below
	granted.Consent = model.ConsentTo(model.CostKinds()...)
	if before.State, _, err = state.Apply(before.State, state.Command{At: before.Time, Request: &granted}); err != nil {
		return err
	}
	preview, err := plan.PreviewRestore(before)
	if err != nil {
		return err
	}
	if request.Restore = preview.Target; r.dry && preview.Target.NeedsSearch() {
		if err := r.searchHere(c, client, &preview); err != nil {
			return err
		}
		if err := preview.CheckVersion(before); err != nil {
			return err
		}
	}
	out := c.ErrOrStderr()
	if r.dry {
		out = c.OutOrStdout()
	}
	err = render.RestorePlan(out, before, render.RestorePreview(preview), cli.RenderStyle(out))
	question := "Replace the data of cluster "
	if preview.NeedsEmpty {
		question = "Load the backup into cluster "
	}
	if err != nil {
		return err
	}
	costs := cli.Judge(current, request).Costs
	if r.dry {
		for _, cost := range costs {
			cli.Say(c, "warning: %s; this needs --accept %s", cost.Message, cost.Kind)
		}
		return nil
	}
	request.Consent, err = r.costs.Consent(c, costs, cli.Prompt{Question: question + model.ClusterName(before.State.Cluster) + "?",
		Always: true, NeedsYes: "restore changes the data of the whole cluster; pass --yes to confirm"})
	if err != nil {
		return err
	}
	if before, err = r.Report(c, client); err != nil {
		return err
	}
	if err := r.Submit(c, client, request); err != nil {
		return err
	}
	cli.Say(c, "the restore continues if this command is interrupted; `ferryman restore --cancel` cancels it")
	if r.noWait {
		return nil
	}
	return r.wait(c, client, before.State.LastEvent)
}

// wait follows the restore that began after event seen, until clients can write again.
func (r *restorer) wait(c *cobra.Command, client *rpc.ControlClient, seen uint64) error {
	progress := newProgressPrinter(c)
	var id uint64
	began := seen
	_, err := r.Await(c, client, 0, func(now model.Report) (bool, error) {
		restore := now.State.Restore
		if restore == nil || restore.ID <= began {
			return false, nil
		}
		if id == 0 {
			id = restore.ID
		}
		for _, e := range now.State.Events {
			shown := slices.Contains([]string{"restore", "data", "step"}, e.Kind)
			if e.Seq > max(seen, id) && shown && (e.Code != model.EventRestoreFinished || !e.Bad) {
				cli.Say(c, "%s", model.Brief(e.Text))
			}
		}
		seen = now.State.LastEvent
		switch {
		case restore.ID != id:
			return true, errors.New("another restore has begun; see `ferryman events` for the result of this one")
		case restore.In(model.RestoreFailed):
			return true, fmt.Errorf("the restore did not complete: %s", restore.Reason)
		case restore.Open():
			progress.report(now)
			return false, nil
		}
		// With required durability, commits wait until a replica has been re-cloned.
		if err := cli.CanCommit(now); err != nil && now.State.Primary.Epoch > 0 {
			progress.print(err.Error())
			return false, nil
		}
		if w := assess.Writes(now); now.State.Topology != nil && w.Status == model.WritesUnavailable {
			progress.print("waiting until clients can write; see `ferryman status`")
			return false, nil
		}
		return true, nil
	})
	if errors.Is(err, cli.ErrStillWaiting) {
		return fmt.Errorf("%w; the restore continues, see `ferryman status`", err)
	}
	return err
}
