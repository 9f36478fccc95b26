package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/user"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent"
	"ferryman/agent/cluster"
	"ferryman/agent/config"
	"ferryman/agent/database"
	"ferryman/agent/state/ancestry"
	"ferryman/agent/state/recovery"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/host"
	"ferryman/model"
)

func recoverCommand() *cobra.Command {
	var from string
	var k cli.Console
	var costs cli.Costs
	c := &cobra.Command{Use: "recover",
		Short: "Rebuild the Raft cluster from its survivors after permanent loss of quorum", Args: cobra.NoArgs,
		Long: `Rebuild the cluster after a majority of the voters is permanently lost. The command
shows what survives and what may be lost. Nothing changes unless you confirm, or pass
--yes --accept lost-writes,split-brain. The database is not modified; to restore it,
see "ferryman restore".

The command refuses while an absent host reports to the api-server or renews the
heartbeat in the backup repository, and watches both for 40 seconds. It repeats the
revocations and rotations that only the absent hosts have seen.

From outside, all hosts whose agents answer stay members. No host is destroyed.

On a node, stop its agent first. Its state is backed up, and it becomes the only
member. The other hosts must join as new nodes.

Do that on one host only. If several survive, run the command on each without
confirming, and choose the host with the highest Raft term, then the highest log
entry, then the most advanced database.`,
		RunE: func(c *cobra.Command, _ []string) error {
			switch to, err := k.Remote(c); {
			case err != nil:
				return err
			case c.Flags().Changed("socket"):
				return cli.Usage("--socket cannot be used, because the agent must be stopped; use --config")
			case to != nil && from != "":
				return cli.Usage("--from works only on a node; there, add --config to ignore the context")
			case to != nil:
				return (&remoteRecovery{cmd: c, console: &k, costs: costs, to: *to}).run()
			}
			cfg, err := cli.LoadConfig(k.ConfigFile)
			if err != nil {
				return err
			}
			if err := host.CheckOwner(cfg.DataDir); err != nil {
				return err
			}
			var backup []byte
			if from != "" {
				if backup, err = os.ReadFile(from); err != nil {
					return err
				}
			}
			r, err := agent.OpenRecovery(cfg, backup)
			if errors.Is(err, cluster.ErrInUse) {
				return fmt.Errorf("%w: the agent is running on this host; if `ferryman status` shows "+
					"that the cluster has no Raft leader, stop the agent and retry (%w)", model.ErrRefused, err)
			}
			if err != nil && from != "" {
				return fmt.Errorf("recover from %s: %w", from, err)
			}
			if err != nil {
				return err
			}
			defer r.Close()
			if admitted, err := admitOnNode(c, costs, cfg, r); !admitted {
				return err
			}
			copied, err := r.Commit(operatorName())
			if copied != "" {
				cli.Say(c, "the previous state was backed up to %s", copied)
			}
			if err != nil {
				return fmt.Errorf("%w; fix the problem and rerun the same command", err)
			}
			cli.Say(c, "%s", afterRecovery(r))
			return nil
		}}
	k.AddFlags(c)
	_ = c.Flags().MarkHidden("socket") // it exists
	c.Flags().StringVar(&from, "from", "", "restore a `file` written by ferryman save-state, if this host has no state")
	costs.AddFlags(c, "do not ask for confirmation")
	return c
}

func operatorName() string {
	if u, err := user.Current(); err == nil {
		return u.Username
	}
	return fmt.Sprintf("uid %d", os.Geteuid())
}

// admitOnNode shows what survives, and reports whether r is to be committed.
func admitOnNode(c *cobra.Command, costs cli.Costs, cfg config.Config, r *agent.Recovery) (admitted bool, _ error) {
	ctx := c.Context()
	others := r.Others(ctx)
	if err := writeRecovery(c.OutOrStdout(), r, readPosition(ctx, cfg, r.State), others); err != nil {
		return false, err
	}
	if _, err := fmt.Fprint(c.OutOrStdout(), choiceOfHost); err != nil {
		return false, err
	}
	lookout, err := agent.NewLookout(ctx, cfg, r.State)
	if err != nil {
		return false, err
	}
	defer lookout.Close()
	f, admitted, err := admission{cmd: c, costs: costs, shown: findOnNode(r, cfg.Node.Name, others, lookout.Look(ctx)),
		examine: func() (findings, error) {
			others := r.Others(ctx) // before the look, whose silence must last until the decision
			return findOnNode(r, cfg.Node.Name, others, lookout.Look(ctx)), nil
		},
	}.decide("Are the other hosts permanently lost, and should this host become the only member?")
	if admitted {
		r.Missed = f.missed()
	}
	return admitted, err
}

// findOnNode returns the findings of the node with the given name.
func findOnNode(r *agent.Recovery, name string, others []agent.Other, seen agent.Sighting) findings {
	p := &recovery.Proposal{OnNode: true, State: r.State, Voters: voters(r.Past.Servers), Silent: seen.Silent,
		Survivors: []recovery.Survivor{{ID: r.Self, Name: name, Term: r.Past.Term, Index: r.Past.Index}}}
	for _, o := range others {
		if o.Err == nil { // a peer does not tell the term of its last entry
			p.Survivors = append(p.Survivors,
				recovery.Survivor{ID: o.ID, Name: o.Name, Term: r.Past.Term, Index: o.Applied, Leader: o.Leads})
		}
	}
	return findings{recovery.Evidence{Proposal: p, Signs: seen.Signs}, seen.Last, seen.Problems}
}

// readPosition describes how far this host's copy of the primary's database goes. It returns "" if
// there is no primary, or the host is a witness.
func readPosition(ctx context.Context, cfg config.Config, s model.State) string {
	db, err := cfg.Service(s.Primary.Slot)
	if err != nil || s.Primary.Epoch == 0 && s.Standby == nil {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute) // the engine may have to read its WAL
	defer cancel()
	e, err := database.OpenEngine(ctx, db)
	if err != nil {
		return "position unknown: " + err.Error()
	}
	defer database.CloseEngine(e)
	in, err := e.Status(ctx)
	if err != nil {
		in = model.Instance{Reason: err.Error()}
	}
	return describePosition(in, e.Traits())
}

func describePosition(in model.Instance, traits model.Traits) string {
	if c := ancestry.Of(in, traits); c.Empty || c.History != "" {
		return c.String()
	}
	return "position unknown: " + cmp.Or(in.Damaged, in.Reason, "the database does not report it")
}

func writeRecovery(w io.Writer, r *agent.Recovery, position string, others []agent.Other) error {
	self := "this host"
	if m, ok := r.State.Members[r.Self]; ok {
		self = m.Name
	}
	fmt.Fprintf(w, "cluster  %s\n", r.State.Cluster)
	fmt.Fprintf(w, "raft log term %d, entry %d; last change at %s\n",
		r.Past.Term, r.Past.Index, r.At.UTC().Format(time.DateTime+" MST"))
	if position != "" {
		fmt.Fprintf(w, "database %s\n", position)
	}
	primary := "none yet"
	if p := r.State.Primary; p.Epoch > 0 {
		primary = fmt.Sprintf("%s (epoch %d)", cmp.Or(r.State.Members[p.Node].Name, string(p.Node)), p.Epoch)
	}
	fmt.Fprintf(w, "primary  %s, as last known to %s\n\n", primary, self)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "MEMBER\tADDRESS\tVOTE\tSTATE")
	if m, ok := r.State.Members[r.Self]; ok {
		fmt.Fprintf(t, "%s\t%s\t%s\tthis host\n", m.Name, m.Address, vote(r.Past.Servers, string(r.Self)))
	}
	for _, o := range others {
		now := "reachable, has no leader"
		switch {
		case o.Leads != "":
			now = "reports " + o.Leads + " as the leader"
		case o.Err != nil:
			now = "unreachable"
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\n", o.Name, o.Address, vote(r.Past.Servers, string(o.ID)), now)
	}
	return t.Flush()
}

const choiceOfHost = `
If a surviving host has a higher term, or the same term and a higher entry, recover there
instead. Among equals, choose the most advanced database. Never recover on more than one host.
`

func voters(servers []cluster.Server) (ids []model.NodeID) {
	for _, s := range servers {
		if s.Suffrage == cluster.Voter {
			ids = append(ids, model.NodeID(s.ID))
		}
	}
	return ids
}

func vote(servers []cluster.Server, id string) string {
	if slices.Contains(voters(servers), model.NodeID(id)) {
		return "yes"
	}
	if len(servers) == 0 {
		return "?" // a backup does not record the Raft configuration
	}
	return "no"
}

// afterRecovery returns the next steps for the operator.
func afterRecovery(r *agent.Recovery) string {
	text := "this host is now the only member. Next:\n  start the agent here, and see `ferryman status`\n"
	if p := r.State.Primary; p.Epoch > 0 && p.Node != r.Self {
		text += "  the primary was on another host: make sure that it accepts no writes, " +
			"then `ferryman failover --primary-is-dead`\n"
	}
	return text + "  on every other surviving host: stop the agent, move everything except tls " +
		"and the database's directory out of its data directory, and start it again"
}
