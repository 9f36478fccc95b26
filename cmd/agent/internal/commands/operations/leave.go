package operations

import (
	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/model"

	"github.com/spf13/cobra"
)

func leaveCommand() *cobra.Command {
	var k cli.Console
	var costs cli.Costs
	r := model.Request{Kind: model.RequestLeave}
	c := &cobra.Command{Use: "leave NODE", Short: "Remove a node from the cluster permanently", Args: cobra.MaximumNArgs(1),
		Long: `Remove a node from the cluster permanently. Its database is drained and stopped, and
its agent exits. The data stay on its disk. For temporary maintenance, use
"ferryman stop" instead.

If the removal weakens the quorum, the command warns. It asks for confirmation only
on a terminal; in a script, it proceeds. If commits would block without the node, a
script must pass --accept blocked-commits, and for the reserve of a major upgrade,
--accept lost-reserve. Without that consent, a replica stays while commits need it.

Use --revoke for a stolen or compromised host, even if it has already left. The
cluster then rejects all of its keys. Change the database passwords afterwards,
because the host knows them. If the host may have the only copy of some writes, a
script must also pass --accept lost-writes.`,
		RunE: func(c *cobra.Command, args []string) error {
			return k.With(c, func(client *rpc.ControlClient) error {
				if len(args) == 0 { // removal is too risky to default to this node
					if client.IsTunneled() {
						return cli.Usage("name the node to remove; `ferryman nodes` lists them")
					}
					local, err := k.Local(c)
					if err != nil {
						return err
					}
					return cli.Usage("removal is permanent, so you must name the node; for this host, "+
						"run `ferryman leave %s`", local.Status.Name)
				}
				r.Node = args[0]
				return leave(c, &k, client, costs, r)
			})
		}}
	k.AddFlags(c)
	c.Flags().StringVar(&r.Reason, "reason", "", "reason for the request, shown in the list of events")
	c.Flags().BoolVar(&r.Revoke, "revoke", false, "also revoke the node's certificate and keys, and unused join tokens")
	costs.AddFlags(c, "do not ask for confirmation; this accepts no loss")
	return c
}

func leave(c *cobra.Command, k *cli.Console, client *rpc.ControlClient, costs cli.Costs, r model.Request) error {
	report, err := k.Report(c, client)
	if err != nil {
		return err
	}
	prompt, done := cli.Prompt{Question: "Remove " + r.Node + " anyway?"}, "%s was revoked; change the database "+
		"passwords now, because that host knows them"
	if leaver, _ := report.State.Member(r.Node); !r.Revoke { // a revocation takes effect at once, and must not wait
		done = "%s is leaving the cluster; run `ferryman status --watch` to see the progress"
		if effect := describeLeaver(report, leaver); effect != "" {
			cli.Say(c, "%s", effect)
		}
	}
	if r, err = costs.Confirm(c, report, r, prompt); err == nil {
		err = k.Submit(c, client, r)
	}
	if err == nil {
		cli.Say(c, done, r.Node)
	}
	return err
}

// describeLeaver returns what is special about the removal of m, or "".
func describeLeaver(r model.Report, m model.Member) string {
	isPrimary := m.ID != "" && m.ID == r.State.Primary.Node && r.State.Standby == nil
	switch unreachable := r.View.Nodes[m.ID].Unreachable(); {
	case isPrimary && unreachable:
		return m.Name + " is the primary and is unreachable; it stays until it returns or a failover replaces it"
	case isPrimary:
		return m.Name + " is the primary; it leaves only after a switchover, which interrupts writes briefly"
	case unreachable && !m.Witness:
		return m.Name + " is unreachable; its database is stopped only if its agent returns, so make sure that no client uses it"
	}
	return ""
}
