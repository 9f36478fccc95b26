package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"os/user"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"ferryman"
	"ferryman/agent"
	"ferryman/agent/cluster"
)

func recoverCommand() *cobra.Command {
	var path, from string
	var sure bool
	c := &cobra.Command{Use: "recover", Short: "Rebuild the cluster from this host after permanent loss of quorum", Args: cobra.NoArgs,
		Long: `Rebuild the cluster from this host after a majority of the voters is permanently
lost.

Stop the agent on this host first. The command shows the state that this host has
and what may be lost. Nothing changes unless you confirm or pass --yes. The state is
then backed up and this host becomes the only member. The other hosts must join as
new nodes. The database is not modified.

Recover on one host only. If several survive, run the command on each without
confirming, and choose the host with the highest Raft term, then the highest log
entry.`,
		RunE: func(c *cobra.Command, _ []string) error {
			cfg, err := loadConfig(path)
			if err != nil {
				return err
			}
			if err := owned(cfg.DataDir); err != nil {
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
				return fmt.Errorf("%w: the agent runs here: `ferryman status` says whether the cluster has a leader; if it has none any more, stop the agent and try again (%w)", ferryman.ErrRefused, err)
			}
			if err != nil && from != "" {
				return fmt.Errorf("recover from %s: %w", from, err)
			}
			if err != nil {
				return err
			}
			defer r.Close()
			others := r.Others(c.Context())
			if err := writeRecovery(c.OutOrStdout(), r, others); err != nil {
				return err
			}
			if err := mayRecover(r, others); err != nil {
				return err
			}
			if _, err := fmt.Fprint(c.OutOrStdout(), mayBeLost); err != nil {
				return err
			}
			if !sure && !(terminal(c.InOrStdin()) && agreed(c, "Are the others gone for good, and shall this host go on alone?")) {
				say(c, "nothing was changed; `ferryman recover --yes` has this host go on alone")
				return nil
			}
			copied, err := r.Carry(person())
			if copied != "" {
				say(c, "what the agent had is copied to %s", copied)
			}
			if err != nil {
				return fmt.Errorf("%w; say the same again when that is mended", err)
			}
			say(c, "%s", afterRecovery(r))
			return nil
		}}
	configFlag(c, &path)
	c.Flags().StringVar(&from, "from", "", "restore a `file` written by ferryman backup, if this host has no state")
	c.Flags().BoolVarP(&sure, "yes", "y", false, "do not ask for confirmation")
	return c
}

// person is who types.
func person() string {
	if u, err := user.Current(); err == nil {
		return u.Username
	}
	return fmt.Sprintf("uid %d", os.Geteuid())
}

// mayRecover refuses where the cluster can go on without that, or where another host knows more.
func mayRecover(r *agent.Recovery, others []agent.Other) error {
	voters, there := 0, 0
	for _, s := range r.Past.Servers {
		if s.Suffrage == cluster.Voter {
			voters++
			if s.ID == string(r.Self) {
				there++
			}
		}
	}
	var answer []string
	for _, o := range others {
		switch {
		case o.Leads != "":
			return fmt.Errorf("%w: the cluster lives: %s says that %s leads it; start the agent here, and it goes on as a member", ferryman.ErrRefused, o.Name, o.Leads)
		case o.Err == nil && o.Applied > r.Past.Index:
			return fmt.Errorf("%w: %s has more than this host: entry %d; recover the cluster there", ferryman.ErrRefused, o.Name, o.Applied)
		case o.Err == nil:
			if o.Voter {
				there++
				answer = append(answer, ", "+o.Name)
			}
		}
	}
	if there > voters/2 {
		return fmt.Errorf("%w: of the %d voters %d are there, which is a majority: this host%s; start the agent here, and the cluster goes on as it was", ferryman.ErrRefused, voters, there, strings.Join(answer, ""))
	}
	return nil
}

func writeRecovery(w io.Writer, r *agent.Recovery, others []agent.Other) error {
	self := "this host"
	if m, ok := r.State.Members[r.Self]; ok {
		self = m.Name
	}
	fmt.Fprintf(w, "cluster  %s\n", r.State.Cluster)
	fmt.Fprintf(w, "newest   term %d, entry %d; the last change is of %s\n", r.Past.Term, r.Past.Index, r.At.UTC().Format(time.DateTime+" MST"))
	primary := "none yet"
	if p := r.State.Primary; p.Epoch > 0 {
		primary = fmt.Sprintf("%s (epoch %d)", cmp.Or(r.State.Members[p.Node].Name, string(p.Node)), p.Epoch)
	}
	fmt.Fprintf(w, "primary  %s, as far as %s knows\n\n", primary, self)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "MEMBER\tADDRESS\tVOTE\tNOW")
	if m, ok := r.State.Members[r.Self]; ok {
		fmt.Fprintf(t, "%s\t%s\t%s\tthis host\n", m.Name, m.Address, vote(r.Past.Servers, string(r.Self)))
	}
	for _, o := range others {
		now := "answers, and knows no leader"
		switch {
		case o.Leads != "":
			now = "says that " + o.Leads + " leads"
		case o.Err != nil:
			now = "does not answer"
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\n", o.Name, o.Address, vote(r.Past.Servers, string(o.ID)), now)
	}
	return t.Flush()
}

// mayBeLost is what a person takes into the bargain.
const mayBeLost = `
What may be lost: what the cluster decided after that entry (members, accepted documents, who is the primary),
and what only the databases of the others had. Whoever was thrown out after it has to be thrown out again. Where another host is left that has a higher term, or the same
term and a higher entry, recover the cluster there, and not here. Never do it on two.
`

func vote(servers []cluster.Server, id string) string {
	for _, s := range servers {
		if s.ID == id && s.Suffrage == cluster.Voter {
			return "yes"
		}
	}
	if len(servers) == 0 {
		return "?" // a backup does not tell
	}
	return "no"
}

// afterRecovery says what comes next.
func afterRecovery(r *agent.Recovery) string {
	text := "this host is the whole cluster now. Next:\n  start the agent here, and see `ferryman status`\n"
	if p := r.State.Primary; p.Epoch > 0 && p.Node != r.Self {
		text += "  the primary was on another host: make sure that it accepts no writes, then `ferryman failover --primary-is-dead`\n"
	}
	return text + "  on every other host that is left: stop the agent, move away what is in its data directory but for tls, start it"
}
