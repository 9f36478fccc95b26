package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent"
	"ferryman/agent/rpc"
	"ferryman/upgrade/install"
)

func backupCommand() *cobra.Command {
	var k console
	c := &cobra.Command{Use: "backup FILE", Short: "Back up the cluster state (not the database)", Args: cobra.ExactArgs(1),
		Long: `Save the cluster state to a file: members, desired state, versions, current primary
and events. "ferryman recover --from FILE" restores it if every host has lost its
state.

The file contains neither the database nor the certificates in tls.dir. For backups of
the database, see "ferryman backups" and "ferryman restore".`,
		RunE: func(c *cobra.Command, args []string) error {
			if args[0] == "list" || args[0] == "create" || args[0] == "verify" {
				say(c, "warning: this command saves the cluster state to a file named %s; did "+
					"you mean `ferryman backups %[1]s`?", args[0])
			}
			return k.call(c, func(ctx context.Context, client *rpc.ControlClient) error {
				local, err := client.Local(ctx)
				if err != nil {
					return err
				}
				raw, err := agent.Backup(local, time.Now())
				if err == nil {
					err = install.WriteFile(args[0], raw, 0o600)
				}
				if err != nil {
					return err
				}
				if local.Leader.ID == "" {
					say(c, "warning: no leader of the Raft cluster is reachable; this node's copy "+
						"of the cluster state may be out of date")
				}
				say(c, "%s contains the state of cluster %s up to Raft log entry %d; "+
					"it does not include the database or the certificates", args[0], local.State.Cluster, local.Status.Applied)
				say(c, "for backups of the database, see `ferryman backups --help`")
				return nil
			})
		}}
	k.flags(c)
	return c
}
