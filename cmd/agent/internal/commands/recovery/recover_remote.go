package recovery

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent"
	"ferryman/agent/rpc"
	"ferryman/agent/state/recovery"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/contexts"
	"ferryman/cmd/agent/internal/support/quickstart"
	"ferryman/internal/wait"
	"ferryman/model"
	"ferryman/render"
)

const (
	// writesPatience allows for a new host and its base backup, which a synchronous commit needs.
	writesPatience = 30 * time.Minute
	// remedyPatience keeps back the remedies of waits that end by themselves after a restart.
	remedyPatience = 10 * time.Second
	// formatRepeats is the state format of the first agents that know all of recovery.Missed.
	formatRepeats = 8
)

// remoteRecovery is one run of `ferryman recover` from outside.
type remoteRecovery struct {
	cmd     *cobra.Command
	console *cli.Console
	costs   cli.Costs
	to      contexts.Context
}

func (r *remoteRecovery) run() error {
	local, err := r.console.Local(r.cmd)
	if cli.ExitCode(err) == cli.ExitUnreachable {
		return cli.Exitf(cli.ExitUnreachable, "%w; only if no host survives, %s", err, recovery.FromBackups)
	} else if err != nil {
		return err
	}
	first, err := r.takeSurvey(local.State)
	if err == nil {
		err = first.write(r.cmd.OutOrStdout())
	}
	if err != nil {
		return err
	}
	s := first
	shown, err := s.findings(first, r.console.Node)
	if err != nil {
		return err
	}
	f, admitted, err := admission{cmd: r.cmd, costs: r.costs, shown: shown, examine: func() (_ findings, err error) {
		if s, err = r.takeSurvey(s.survivors[0].State); err != nil {
			return findings{}, err
		}
		return s.findings(first, r.console.Node)
	}}.decide("Are these hosts permanently lost, and should the cluster continue without them?")
	if !admitted {
		return err
	}
	chosen, _ := s.find(f.Proposal.Survivors[0].Name)
	if err := r.order(s, chosen, f.missed()); err != nil {
		return err
	}
	if err := r.awaitRestart(chosen); err != nil {
		return err
	}
	cli.Say(r.cmd, "the cluster was rebuilt from %s; the hosts %s are kept, because they may have the only copy "+
		"of some writes", chosen.Status.Name, strings.Join(s.absent(), ", "))
	if chosen.Status.Format < formatRepeats {
		cli.Say(r.cmd, "warning: the agent on %s is too old to repeat rotations and the revocations of nodes; repeat "+
			"recent ones yourself", chosen.Status.Name)
	}
	return r.console.With(r.cmd, r.awaitWrites)
}

// order has one survivor rebuild the cluster. The others stay members, so that a failover can
// choose the most advanced database.
func (r *remoteRecovery) order(s survey, chosen agent.Survivor, missed recovery.Missed) error {
	o := agent.RecoveryOrder{BootID: chosen.Status.BootID, Term: chosen.Term, Index: chosen.Index, Missed: missed}
	for _, v := range s.survivors {
		o.Keep = append(o.Keep, v.Status.ID)
	}
	return cli.ExplainServer(r.callOn(chosen.Status.Name, r.console.Timeout, agent.MethodRecover, o, nil))
}

// awaitRestart waits until the chosen agent runs again, and checks that it has done the recovery.
func (r *remoteRecovery) awaitRestart(chosen agent.Survivor) error {
	name := chosen.Status.Name
	r.console.Node, r.console.Tunnel = name, nil
	ctx, cancel := context.WithTimeout(r.cmd.Context(), 2*time.Minute)
	defer cancel()
	for wait.Sleep(ctx, time.Second) {
		local, err := r.console.Local(r.cmd)
		if err != nil || local.Status.BootID == chosen.Status.BootID {
			continue
		}
		if now, before := local.State.Recovered, chosen.State.Recovered; now != nil && (before == nil || !now.At.Equal(before.At)) {
			return nil
		}
		return fmt.Errorf("the recovery has failed on %s; `ferryman logs --on %[1]s` has the cause", name)
	}
	return fmt.Errorf("the agent on %s has accepted the recovery, but has not restarted yet; see `ferryman status`", name)
}

// awaitWrites shows the progress until the database accepts writes, or needs an operator.
func (r *remoteRecovery) awaitWrites(client *rpc.ControlClient) error {
	shown, began := map[string]bool{}, waitTimes{}
	_, err := r.console.Await(r.cmd, client, writesPatience, func(report model.Report) (bool, error) {
		if report.Writes.Status == model.WritesAvailable {
			cli.Say(r.cmd, "the database accepts writes; `ferryman status` shows the replacement of the lost hosts")
			return true, nil
		}
		if text := render.PrintableLine(whyOperatorIsNeeded(report)); text != "" {
			return true, fmt.Errorf("the cluster has a quorum again, but needs an operator: %s", text)
		}
		for _, text := range append(began.lastingRemedies(report.Decision.Waits, time.Now()), report.Writes.Reason) {
			if key := quickstart.WithoutFigures(text); text != "" && !shown[key] {
				shown[key] = true
				cli.Say(r.cmd, "%s", render.PrintableLine(text))
			}
		}
		return false, nil
	})
	return err
}

// waitTimes records when each current wait was first seen.
type waitTimes map[string]time.Time

// lastingRemedies returns the texts of the waits that have a remedy and have lasted remedyPatience.
// It omits kept hosts, because releasing them discards data and does not restore writes.
func (t *waitTimes) lastingRemedies(waits []model.Wait, now time.Time) (texts []string) {
	current := waitTimes{}
	for _, w := range waits {
		key := w.Code + " " + string(w.Node)
		current[key] = cmp.Or((*t)[key], now)
		if now.Sub(current[key]) >= remedyPatience && len(w.Remedy.Actions()) > 0 && w.Code != "host-kept" {
			texts = append(texts, w.Reason)
		}
	}
	*t = current
	return texts
}

// whyOperatorIsNeeded returns a wait that keeps the database down until an operator acts, or "".
func whyOperatorIsNeeded(r model.Report) string {
	for id, m := range r.State.Members {
		if !m.Lost && !r.View.Nodes[id].Reachable { // its report may end the wait
			return ""
		}
	}
	for _, w := range r.Decision.Waits {
		if w.Code == "primary-lost" && r.State.Primary.Lease == nil || w.Code == "failover-candidate" ||
			slices.ContainsFunc(w.Remedy.Actions(), func(a model.Action) bool { return strings.HasPrefix(a.Command, "partial-start") }) {
			return w.Reason
		}
	}
	return ""
}

// callOn calls a method of one node's agent.
func (r *remoteRecovery) callOn(node string, timeout time.Duration, method string, in, out any) (err error) {
	to := r.to
	if to.KeyFile == "" {
		if to.KeyFile, err = contexts.DefaultKeyFile(); err != nil {
			return err
		}
	}
	tunnel, err := contexts.OpenTunnel(to, node, r.console.Timeout)
	if err != nil {
		return err
	}
	if r.cmd.Flags().Changed("timeout") {
		timeout = r.console.Timeout
	}
	ctx, cancel := context.WithTimeout(r.cmd.Context(), timeout)
	defer cancel()
	return rpc.NewTunnelClient(tunnel).CallTunneled(ctx, method, method == agent.MethodRecover, in, out)
}
