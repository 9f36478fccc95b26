package operations

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"ferryman/agent/plan"
	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/model"

	"github.com/spf13/cobra"
)

func failoverCommand() *cobra.Command {
	var k cli.Console
	r := model.Request{Kind: model.RequestFailover}
	c := &cobra.Command{Use: "failover [NODE]",
		Short: "Replace a failed primary with NODE or the most advanced replica", Args: cobra.MaximumNArgs(1),
		Long: `Replace a failed primary by promoting NODE, or the most advanced replica.

With failover.mode automatic, this command is needed in two cases. After several
failovers within minutes, run it without arguments to allow the next one. If no
reachable replica satisfies durability or maxLagBytes, give NODE or
--primary-is-dead to promote one anyway. That can lose committed writes.

With failover.mode manual, Ferryman cannot know whether an unreachable primary still
accepts writes. To prevent split brain, power off or disconnect its host, then pass
--primary-is-dead.

With asynchronous replication, any failover can lose the latest committed writes.
To replace a healthy primary, use "ferryman switchover", which waits for the
candidate to catch up.

If the primary accepts writes but a switchover is impossible, as when a firewall
blocks its port, this command shows what a failover would lose and asks for
confirmation. It then kills the primary's database. In a script, pass
--accept-data-loss.`,
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) > 0 {
				r.Node = args[0]
			}
			return k.WithReport(c, func(_ context.Context, client *rpc.ControlClient, report model.Report) error {
				next := func() (model.Report, error) { return k.Report(c, client) }
				err := checkFailoverAllowed(report, r)
				if r.Dead && errors.Is(err, errPrimaryServes) {
					if report, err = awaitNewsOfPrimary(c.Context(), report, next); err != nil {
						return err
					}
					err = checkFailoverAllowed(report, r)
				}
				if errors.Is(err, errPrimaryServes) || err == nil && r.AcceptLoss {
					err = confirmForcedFailover(c, report, r, err)
					r.Dead, r.AcceptLoss = false, true // its agent must confirm the fence
				}
				if err == nil && r.Dead {
					err = checkPrimaryIsSilent(c.Context(), report, next)
				}
				if err != nil {
					return err
				}
				if err := k.Submit(c, client, r); err != nil {
					return err
				}
				cli.Say(c, "failover requested; waiting for a primary that accepts writes")
				return awaitFailover(c, &k, client, report, r.Node)
			})
		}}
	k.AddFlags(c)
	c.Flags().StringVar(&r.Reason, "reason", "", "reason for the request, shown in the list of events")
	c.Flags().BoolVar(&r.Dead, "primary-is-dead", false, "confirm that the old primary is down and will stay down")
	c.Flags().BoolVar(&r.AcceptLoss, "accept-data-loss", false,
		"kill a primary that is still running, and lose the writes that its replacement lacks")
	return c
}

// failoverWait is how long the command waits, beyond the old primary's lease, by default.
const failoverWait = 30 * time.Second

// awaitFailover waits until a primary can commit, which must be the named node if there is one.
func awaitFailover(
	c *cobra.Command, k *cli.Console, client *rpc.ControlClient, before model.Report, named string,
) error {
	old, limit := before.State.Primary, failoverWait
	if old.Lease != nil {
		limit += old.Lease.Over()
	}
	last, err := k.Await(c, client, limit, func(r model.Report) (bool, error) {
		return r.State.Failover == nil && cli.CanCommit(r) == nil, nil
	})
	now := last.State.Primary
	switch wanted, _ := before.State.Member(named); {
	case errors.Is(err, cli.ErrStillWaiting) && now.Epoch > old.Epoch:
		return cmp.Or(cli.CanCommit(last), err)
	case errors.Is(err, cli.ErrStillWaiting):
		return cmp.Or(failoverWaitReason(last), fmt.Errorf("no new primary: %w; see `ferryman status`", err))
	case err != nil:
		return err
	case named != "" && wanted.ID != now.Node:
		return fmt.Errorf("the new primary is %s, not %s as requested; run `ferryman switchover %[2]s` to change that",
			cli.PrimaryOf(last), named)
	case now.Epoch == old.Epoch:
		cli.Say(c, "%s accepts writes and remains the primary", cli.PrimaryOf(last))
	default:
		cli.Say(c, "%s is the primary of epoch %d", cli.PrimaryOf(last), now.Epoch)
	}
	return nil
}

// failoverWaitReason returns the planner's reason why a requested failover has not finished, or
// nil.
func failoverWaitReason(r model.Report) error {
	for _, w := range r.Decision.Waits {
		if w.Rule == model.RulePrimary {
			return fmt.Errorf("%w: no new primary has been promoted yet: %s", model.ErrUnavailable, w.Reason)
		}
	}
	return nil
}

// errPrimaryServes is the reason for a refusal that the operator can override.
var errPrimaryServes = errors.New("is reachable and accepts writes")

// checkFailoverAllowed refuses a failover from a primary that accepts writes, and one that would
// wait for an extended lease.
func checkFailoverAllowed(r model.Report, req model.Request) error {
	s := r.State
	primary := s.Members[s.Primary.Node]
	if s.Primary.Epoch == 0 {
		return fmt.Errorf("%w: there is no primary yet; see `ferryman status`", model.ErrRefused)
	}
	if _, ok := s.Member(req.Node); !ok && req.Node != "" {
		return fmt.Errorf("%w: there is no node %q; `ferryman nodes` lists them", model.ErrRefused, req.Node)
	}
	reachable := r.View.Nodes[primary.ID].Reachable
	svc, _ := r.View.Nodes[primary.ID].Status.Service(s.Primary.Slot)
	suspended := s.FailoverSuspension(r.Time) != "" || slices.ContainsFunc(r.Decision.Waits, func(w model.Wait) bool {
		return w.Rule == model.RulePrimary && w.Code == "flapping"
	})
	liftsSuspension := suspended && !req.Dead && req.Node == ""
	// With --primary-is-dead, allow a failover from a primary that hangs, rejects writes or cannot
	// be queried. That needs FormatOperations, because older leaders would not fence it first.
	in, killable := svc.Instance, s.Format >= model.FormatOperations
	broken := req.Dead && killable && (!in.Running || in.Refuses != "" || in.Unobservable != "")
	switch {
	case req.AcceptLoss && !reachable:
		return fmt.Errorf("%w: the primary %s is unreachable, so its database cannot be killed; make sure that it is "+
			"down, then pass --primary-is-dead instead of --accept-data-loss", model.ErrRefused, primary.Name)
	case req.AcceptLoss, liftsSuspension, broken:
		return nil
	case reachable && in.Writable && killable && in.Unobservable != "":
		return fmt.Errorf("%w: the primary %s cannot be queried (%s), but may still serve its clients; to kill "+
			"it and accept possible data loss, add --primary-is-dead", model.ErrRefused, primary.Name, in.Unobservable)
	case reachable && in.Writable:
		return fmt.Errorf("%w: the primary %s %w; use `ferryman switchover` to replace it with a replica that "+
			"has caught up", model.ErrRefused, primary.Name, errPrimaryServes)
	case req.Dead:
		return nil
	}
	return plan.CheckFailoverDelay(r)
}

// confirmForcedFailover states what a failover from a running primary loses. Unless req accepts
// that, it asks the operator or, without a terminal, extends the refusal.
func confirmForcedFailover(c *cobra.Command, r model.Report, req model.Request, refusal error) error {
	named, _ := r.State.Member(req.Node)
	preview, err := plan.PreviewForcedFailover(r, named.ID)
	switch {
	case req.AcceptLoss && err == nil:
		cli.Say(c, "%s", preview)
	case req.AcceptLoss:
		return err
	case err != nil:
		return refusal
	case !cli.IsTerminal(c.InOrStdin()):
		return fmt.Errorf("%w; if that is impossible, add --accept-data-loss: %s", refusal, preview)
	default:
		cli.Say(c, "the primary %s accepts writes, and `ferryman switchover` would keep all of them; %s",
			cli.PrimaryOf(r), preview)
		if !cli.Agreed(c, "Force the failover?") {
			return cli.ErrDeclined
		}
	}
	return nil
}
