package changes

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/edit"
	"ferryman/cmd/agent/internal/support/view"
	"ferryman/model"
	"ferryman/render"

	"ferryman/agent/plan/assess"
	"ferryman/agent/plan/effect"
	"github.com/spf13/cobra"
)

func hostsCommand() *cobra.Command {
	return cli.Parent("hosts", "Update and reboot the hosts in turn",
		hostsStatusCommand(), hostsRollCommand(), hostsRunCommand(), hostsWaitCommand(), hostsContinueCommand(),
		cli.RequestCommand{Kind: model.RequestPause, Use: "pause", Expires: true,
			Short:   "Start no further host; the same as rollout pause",
			Message: "the pass and any rollout are paused; a turn that has begun finishes"}.Command(),
		cli.RequestCommand{Kind: model.RequestResume, Use: "resume", Short: "End that pause",
			Message: "the pass and any rollout go on"}.Command(),
		cli.RequestCommand{Kind: model.RequestAbortHosts, Use: "abort", Short: "End the pass after the current host",
			Message: "the pass is aborted; a turn that has begun finishes"}.Command(),
		cli.RequestCommand{Kind: model.RequestCancelTurn, Use: "cancel NODE", Short: "Take the turn away from a host",
			Long: `Remove the turn that NODE holds or waits for. A command that is running is not stopped, but does
not reboot its host. If the turn had begun or belongs to a pass, no other host gets one until
"ferryman hosts continue".`,
			Args: cobra.ExactArgs(1), Fill: func(r *model.Request, args []string) { r.Node = args[0] },
			Message: "the turn is cancelled"}.Command(),
		cli.RequestCommand{Kind: model.RequestReleaseHost, Use: "release HOST", Short: "Let the provisioner destroy a kept host",
			Long: `A lost or removed host is kept if it may have the only copy of some writes, as after a failover
with asynchronous replication. Copy what you need from its disk, then release it. The provisioner
destroys the host and its data once it has been replaced.

The command asks first, and a script must pass --accept lost-writes.`,
			HasCosts: true,
			Args:     cobra.ExactArgs(1), Fill: func(r *model.Request, args []string) { r.Node = args[0] }, Deferrable: true,
			Message: "the host is released, and will be destroyed once it has been replaced"}.Command())
}

// hostData is one host in the output of `hosts status -o json`.
type hostData struct {
	Node string            `json:"node"`
	Host *model.HostStatus `json:"host,omitempty"`
	Turn model.Turn        `json:"turn,omitzero"`
}

func hostsData(r model.Report) any {
	data := struct {
		Hosts []hostData       `json:"hosts"`
		Pass  *model.HostPass  `json:"pass,omitempty"`
		Halt  *model.HostsHalt `json:"halt,omitempty"`
	}{Pass: r.State.Pass, Halt: r.State.HostsHalt}
	for _, m := range render.Members(r) {
		data.Hosts = append(data.Hosts, hostData{m.Name, r.View.Nodes[m.ID].Status.Host, r.State.Turns[m.ID]})
	}
	return data
}

func hostsStatusCommand() *cobra.Command {
	var v view.Viewer
	c := &cobra.Command{Use: "status", Short: "Show each host's system, pending reboot and turn", Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			return v.Show(c, view.Page{Table: render.Hosts, Data: hostsData})
		}}
	v.AddFlags(c, true)
	return c
}

func hostsContinueCommand() *cobra.Command {
	var k cli.Console
	r := model.Request{Kind: model.RequestContinueHosts}
	c := &cobra.Command{Use: "continue", Short: "Go on after a failure or the canary, or accept an outage", Args: cobra.NoArgs,
		Long: `After a failed turn, let the hosts have their turns again; a pass repeats the host that failed.
Otherwise, end the canary's bake time.

With --accept-outage, consent instead to the outage that the turn of one node is waiting for.`,
		RunE: func(c *cobra.Command, _ []string) error {
			r.Turn.AcceptOutage = r.Node != ""
			return k.SubmitAndSay(c, r, "work on the hosts goes on; see `ferryman hosts status`")
		}}
	k.AddFlags(c)
	c.Flags().StringVar(&r.Node, "accept-outage", "", "consent to the outage during the turn of this `node`")
	return c
}

func hostsRollCommand() *cobra.Command {
	var e desiredEditor
	var noWait bool
	c := &cobra.Command{Use: "roll", Short: "Update all hosts in turn, by raising hosts.generation", Args: cobra.NoArgs,
		Long: `Raise hosts.generation in the desired state, and follow the pass. Each host runs the program
that its root has installed as /etc/ferryman/host-update, and reboots if it needs to. Replicas
go first, and the primary last, after a switchover.

The command exits with 1 if the pass halts or is aborted. The pass goes on without the command,
as when this host reboots; "ferryman hosts status" shows it from any host.`,
		RunE: func(c *cobra.Command, _ []string) error {
			return e.open(c, func() error {
				s := e.before.State
				if err := checkPassMayBegin(e.before); err != nil {
					return err
				}
				next := s.HostPolicy().Generation + 1
				if s.Pass != nil {
					next = max(next, s.Pass.Generation+1)
				}
				err := e.assign([]edit.Assignment{{Key: "hosts.generation", Value: fmt.Sprint(next)}})
				if err != nil || noWait || e.out != "" {
					return err
				}
				return follow(c, &e.Console, e.client, s.LastEvent, model.RuleHosts, passResult(next))
			})
		}}
	e.addFlags(c)
	c.Flags().BoolVar(&noWait, "no-wait", false, "return once the pass has begun")
	return c
}

// checkPassMayBegin refuses a pass that could only wait.
func checkPassMayBegin(r model.Report) error {
	switch unwilling := r.WithoutUpdateProgram(); {
	case r.State.Pass.Open():
		return fmt.Errorf("%w: pass %d is in progress; see `ferryman hosts status`", model.ErrRefused, r.State.Pass.Generation)
	case r.State.HostsHalt != nil:
		return fmt.Errorf("%w: %s", model.ErrRefused, r.State.HostsHalt)
	case len(unwilling) > 0 && r.View.Hosts.IsProvisioned():
		return fmt.Errorf("%w: there is no host-update program on %s; new hosts have one, so replace the hosts with "+
			"`ferryman desired set provisioning.template=NAME`, or list the nodes in hosts.exclude", model.ErrRefused, strings.Join(unwilling, ", "))
	case len(unwilling) > 0:
		return fmt.Errorf("%w: root has installed no host-update program beside agent.yaml on %s; install one from "+
			"/usr/share/doc/ferryman/examples/hosts, or list the nodes in hosts.exclude", model.ErrRefused, strings.Join(unwilling, ", "))
	}
	return nil
}

func passResult(generation uint64) func(model.Report) (bool, error) {
	w := effectWatch{keys: []string{"hosts.generation"}}
	return func(r model.Report) (bool, error) {
		switch pass := r.State.Pass; {
		case pass == nil || pass.Generation < generation:
			return false, nil
		case pass.Generation > generation:
			return true, errors.New("a newer pass has replaced this one")
		case pass.Aborted != "":
			return true, errors.New("the pass did not complete: " + pass.Aborted)
		case r.State.HostsHalt != nil:
			return true, errors.New(r.State.HostsHalt.String())
		default:
			return w.observe(r, isOutsideRollout)
		}
	}
}

// stopRefusal is the planner's reason for not stopping the cluster.
type stopRefusal string

func (r stopRefusal) Error() string { return string(r) }

// shutdownResult ends once the desired state of the given generation has stopped or started the
// cluster.
func shutdownResult(generation uint64, stop bool) func(model.Report) (bool, error) {
	var started time.Time
	return func(r model.Report) (bool, error) {
		gaps := slices.DeleteFunc(effect.Gaps(r), func(g effect.Gap) bool { return g.Key != "stopped" })
		switch s := r.State; {
		case s.Accepted == nil || s.Accepted.Document.Generation < generation:
			return false, nil
		case s.WantsStop() != stop:
			return true, errors.New("a newer desired state has reverted `stopped`")
		case len(gaps) > 0 && gaps[0].Stuck:
			return true, stopRefusal(gaps[0].Cause + "; " + gaps[0].Remedy)
		case len(gaps) > 0 || stop || s.Standby != nil || assess.Writes(r).CanCommit():
			return len(gaps) == 0, nil
		default: // the primary may be about to open
			if started = cmp.Or(started, r.Time); r.Time.Sub(started) < time.Minute {
				return false, nil
			}
			return true, errors.New("the cluster has been started, but accepts no writes: " + assess.Writes(r).Reason)
		}
	}
}

// follow prints the events after seen and each new kind of wait of a rule, until done reports true.
// When events stop coming, it adds the other rules' waits, such as a freeze.
func follow(c *cobra.Command, k *cli.Console, client *rpc.ControlClient, seen uint64, rule model.Rule,
	done func(model.Report) (bool, error),
) error {
	shown, progressed := map[model.Wait]bool{}, time.Now()
	_, err := k.Await(c, client, 0, func(r model.Report) (bool, error) {
		for _, e := range r.State.Events {
			if e.Seq > seen && (e.Bad || slices.Contains([]string{"turn", "hosts", "passage", "switchover", "shutdown"}, e.Kind)) {
				cli.Say(c, "%s", model.Brief(e.Text))
				progressed = time.Now()
			}
			seen = max(seen, e.Seq)
		}
		for _, w := range r.Decision.Waits {
			kind := model.Wait{Code: w.Code, Node: w.Node}
			relevant := w.Rule == rule || time.Since(progressed) > 5*time.Second && w.Code != "complete"
			if relevant && w.Code != "step" && w.Code != "stopped" && !shown[kind] {
				shown[kind] = true
				cli.Say(c, "%s", model.Brief(w.Reason))
			}
		}
		return done(r)
	})
	if err != nil && c.Context().Err() != nil {
		return errors.New("interrupted; the work goes on, see `ferryman status`")
	} else if errors.Is(err, cli.ErrStillWaiting) {
		return fmt.Errorf("%w; the work goes on, see `ferryman status`", err)
	}
	return err
}
