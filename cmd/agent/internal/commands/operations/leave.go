package operations

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/model"

	"github.com/spf13/cobra"
)

func leaveCommand() *cobra.Command {
	var k cli.Console
	var sure bool
	r := model.Request{Kind: model.RequestLeave}
	c := &cobra.Command{Use: "leave NODE", Short: "Remove a node from the cluster permanently", Args: cobra.MaximumNArgs(1),
		Long: `Remove a node from the cluster permanently. Its database is drained and stopped, and
its agent exits. The data stay on its disk. For temporary maintenance, use
"ferryman stop" instead.

If the removal weakens the quorum, the command warns. It asks for confirmation only
on a terminal; in a script, it proceeds.

Use --revoke for a stolen or compromised host, even if it has already left. The
cluster then rejects all of its keys. Change the database passwords afterwards,
because the host knows them.`,
		RunE: func(c *cobra.Command, args []string) error {
			var effect, costs string
			var reserve bool
			err := k.Call(c, func(ctx context.Context, client *rpc.ControlClient) error {
				if len(args) == 0 { // removal is too risky to default to this node
					local, err := client.Local(ctx)
					if err != nil {
						return err
					}
					return cli.Usage("removal is permanent, so you must name the node; for this host, "+
						"run `ferryman leave %s`", local.Status.Name)
				}
				r.Node = args[0]
				report, err := client.Report(ctx)
				if err != nil {
					return err
				}
				leaver, _ := report.State.Member(r.Node)
				effect = describeLeaver(report, leaver)
				costs, reserve = leaveWarning(report, r.Node), report.State.Major.IsReserve(leaver.ID)
				return report.State.Takes(r)
			})
			if err != nil {
				return err
			}
			if effect != "" && !r.Revoke { // a revocation takes effect at once, or is refused
				cli.Say(c, "%s", effect)
			}
			if costs != "" {
				cli.Say(c, "warning: %s", costs)
			}
			if reserve {
				cli.Say(c, "warning: %s is the reserve of a major upgrade, which cannot be undone without it", r.Node)
			}
			switch {
			case sure || costs == "" && !reserve:
			case reserve && !r.Revoke && !cli.IsTerminal(c.InOrStdin()): // a revocation must not wait
				return cli.Usage("removing the reserve makes the major upgrade final; confirm with --yes")
			case !cli.Agreed(c, "Remove "+r.Node+" anyway?"):
				return cli.ErrDeclined
			}
			if r.Revoke {
				return k.SubmitAndSay(c, r, "%s was revoked; change the database passwords now, because that host knows them", r.Node)
			}
			return k.SubmitAndSay(c, r, "%s is leaving the cluster; run `ferryman status --watch` to see the progress", r.Node)
		}}
	k.AddFlags(c)
	c.Flags().StringVar(&r.Reason, "reason", "", "reason for the request, shown in the list of events")
	c.Flags().BoolVar(&r.Revoke, "revoke", false, "also revoke the node's certificate and keys, and unused join tokens")
	c.Flags().BoolVarP(&sure, "yes", "y", false, "do not ask for confirmation, even after a warning")
	return c
}

// describeLeaver returns what is special about the removal of m, or "".
func describeLeaver(r model.Report, m model.Member) string {
	isPrimary := m.ID != "" && m.ID == r.State.Primary.Node && r.State.Standby == nil
	switch unreachable := isUnreachable(r.View.Nodes[m.ID]); {
	case isPrimary && unreachable:
		return m.Name + " is the primary and is unreachable; it stays until it returns or a failover replaces it"
	case isPrimary:
		return m.Name + " is the primary; it leaves only after a switchover, which interrupts writes briefly"
	case unreachable && !m.Witness:
		return m.Name + " is unreachable; its database is stopped only if its agent returns, so make sure that no client uses it"
	}
	return ""
}

// leaveWarning returns a warning about the effect of a node's removal on the quorum, or "". With
// fewer than three nodes, only one is a voter.
func leaveWarning(r model.Report, node string) string {
	leaver, ok := r.State.Member(node)
	if away := unreachableQuorumVoter(r, leaver.ID); ok && away != "" {
		return fmt.Sprintf("%[1]s is unreachable, so removing %[2]s would break the quorum; "+
			"%[2]s remains a voter and keeps receiving the cluster state until %[1]s returns; "+
			"restore %[1]s first, or add another node", away, leaver.Name)
	}
	stay := 0
	for id, m := range r.State.Members {
		if id != leaver.ID && m.Want != model.WantLeaving {
			stay++
		}
	}
	if !ok || leaver.Want == model.WantLeaving || stay != 2 {
		return "" // warn only when three nodes shrink to two
	}
	text := fmt.Sprintf("without %s the cluster has a single Raft voter and loses quorum if that host fails", leaver.Name)
	if r.State.FailoverMode() == model.FailoverAutomatic {
		text += "; automatic failover will be impossible"
	}
	return text + "; add another node or a witness first"
}

// unreachableQuorumVoter returns the name of an unreachable voter that the quorum needs if voter
// leaves, or "".
func unreachableQuorumVoter(r model.Report, voter model.NodeID) string {
	if r.View.Raft[voter] != model.Voter {
		return ""
	}
	left, away := 0, []string{}
	for id, suffrage := range r.View.Raft {
		if id == voter || suffrage != model.Voter {
			continue
		}
		left++
		if !r.View.Nodes[id].Reachable {
			away = append(away, cmp.Or(r.State.Members[id].Name, string(id)))
		}
	}
	if left == 0 || len(away) < (left+1)/2 {
		return ""
	}
	slices.Sort(away)
	return away[0]
}
