package operations

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"ferryman/agent/plan/judge"
	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/model"

	"github.com/spf13/cobra"
)

func failoverCommand() *cobra.Command {
	var k cli.Console
	var costs cli.Costs
	r := model.Request{Kind: model.RequestFailover}
	c := &cobra.Command{Use: "failover [NODE]",
		Short: "Replace a failed primary with NODE or the most advanced replica", Args: cobra.MaximumNArgs(1),
		Long: `Replace a failed primary by promoting NODE, or the most advanced replica.

With failover.mode automatic, this command is needed in two cases. After several
failovers within minutes, run it without arguments to allow the next one. If no
reachable replica satisfies durability or maxLagBytes, give NODE or
--primary-is-dead to promote one anyway.

With failover.mode manual, Ferryman cannot know whether an unreachable primary still
accepts writes. To prevent split brain, power off or disconnect its host, then pass
--primary-is-dead.

Unless the new primary is proven to have every acknowledged write, this command asks
for confirmation. In a script, pass --accept lost-writes. To replace a healthy
primary, use "ferryman switchover", which waits for the candidate to catch up.

If the primary accepts writes but a switchover is impossible, as when a firewall
blocks its port, this command shows what a failover would lose and asks for
confirmation. It then kills the primary's database. In a script, pass
--accept-data-loss.`,
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) > 0 {
				r.Node = args[0]
			}
			return k.WithReport(c, func(_ context.Context, client *rpc.ControlClient, report model.Report) error {
				return failover(c, &k, client, report, costs, r)
			})
		}}
	k.AddFlags(c)
	c.Flags().StringVar(&r.Reason, "reason", "", "reason for the request, shown in the list of events")
	c.Flags().BoolVar(&r.Dead, "primary-is-dead", false, "confirm that the old primary is down and will stay down")
	c.Flags().BoolVar(&r.AcceptLoss, "accept-data-loss", false,
		"kill a primary that is still running, and lose the writes that its replacement lacks")
	costs.AddFlags(c, "do not ask for confirmation; this accepts no loss")
	return c
}

// failover requests a failover from the primary in before, and waits for its result.
func failover(
	c *cobra.Command, k *cli.Console, client *rpc.ControlClient, before model.Report, costs cli.Costs, r model.Request,
) error {
	r.Dead = r.Dead && !r.AcceptLoss // its agent must confirm the fence
	r = costs.Scripted(before, r)
	report, verdict, err := awaitVerdict(c, k, client, before, r)
	switch {
	case err != nil:
		return err
	case report.State.Primary.Epoch > r.Epoch:
		cli.Say(c, "%s has been replaced meanwhile, so nothing was requested", cli.PrimaryOf(before))
		return awaitFailover(c, k, client, before, r.Node)
	case errors.Is(verdict.Refusal, judge.ErrPrimaryServes):
		r.Dead, r.AcceptLoss = false, true
		err = confirmForcedFailover(c, report, r, verdict.Refusal, costs.Yes)
	case verdict.Refusal == nil && verdict.Err() != nil:
		r, err = costs.Confirm(c, report, r, cli.Prompt{Question: "Fail over anyway?"})
	default:
		if err = verdict.Err(); err == nil && r.AcceptLoss {
			cli.Say(c, "%s", verdict.Costs[0].Message)
		}
	}
	if err == nil {
		err = k.Submit(c, client, r)
	}
	if err != nil {
		return err
	}
	cli.Say(c, "failover requested; waiting for a primary that accepts writes")
	return awaitFailover(c, k, client, before, r.Node)
}

// awaitVerdict judges r until the verdict is final, as the leader will.
func awaitVerdict(
	c *cobra.Command, k *cli.Console, client *rpc.ControlClient, last model.Report, r model.Request,
) (_ model.Report, verdict judge.Verdict, err error) {
	began := time.Now()
	isFinal := func(report model.Report) (bool, error) {
		verdict = cli.Judge(report, r)
		return time.Since(began) >= verdict.Patience, nil
	}
	if final, _ := isFinal(last); !final {
		last, err = k.Await(c, client, 0, isFinal)
	}
	if errors.Is(err, cli.ErrStillWaiting) { // the refusal says more
		err = nil
	}
	return last, verdict, err
}

// confirmForcedFailover offers the forced failover r in place of one that was refused. Without a
// terminal, it extends the refusal.
func confirmForcedFailover(c *cobra.Command, report model.Report, r model.Request, refusal error, yes bool) error {
	verdict := cli.Judge(report, r)
	if verdict.Refusal != nil {
		return refusal
	}
	loss := verdict.Costs[0].Message
	if yes || !cli.IsTerminal(c.InOrStdin()) {
		return fmt.Errorf("%w; if that is impossible, add --accept-data-loss: %s", refusal, loss)
	}
	cli.Say(c, "the primary %s accepts writes, and `ferryman switchover` would keep all of them; %s", cli.PrimaryOf(report), loss)
	if !cli.Agreed(c, "Force the failover?") {
		return cli.ErrDeclined
	}
	return nil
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
