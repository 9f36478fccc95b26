package judge

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"ferryman/agent/plan"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state/proof"
	"ferryman/model"
)

// ErrPrimaryServes is part of the refusal of a failover that Request.AcceptLoss would force.
var ErrPrimaryServes = errors.New("is reachable and accepts writes")

const (
	// silence is how long a primary must have given no sign of life before it can be declared dead.
	// One failed poll proves nothing.
	silence = facts.ReportGrace
	// silencePatience adds the time that the last signs of a host take to reach the leader's view.
	// A script may declare the primary dead right after powering it off.
	silencePatience = silence + 4*time.Second
	// youngEpoch is how long a request without an epoch may be meant for the previous primary.
	youngEpoch = 10 * time.Second
)

// checkFailover judges a failover, given the result of applying it.
func checkFailover(t *trial, applied error) error {
	r, c := t.request, t.c
	declared := r
	declared.Dead = true
	if _, err := apply(t.report, declared); applied != nil && err != nil { // no flag would help
		return applied
	}
	if c.State.Primary.Epoch == 0 {
		return refusal("there is no primary yet; see `ferryman status`")
	}
	if r.Epoch == 0 && (r.Dead || r.AcceptLoss) && c.PrimaryReachable() && c.Now.Sub(c.State.Primary.Since) < youngEpoch {
		return refusal("%s has only just become the primary, so the request may be meant for its predecessor; check "+
			"`ferryman status` before you try again", c.PrimaryName())
	}
	if r.Dead {
		t.cost(model.CostSplitBrain, "if the database on %s is still running, there will be two primaries", c.PrimaryName())
	}
	if r.AcceptLoss {
		return checkForcedFailover(t)
	}
	if r.Dead || r.Node != "" {
		if loss := plan.PreviewFailoverLoss(t.report, t.member().ID); loss != "" {
			t.cost(model.CostLostWrites, "%s", loss)
		}
	}
	return cmp.Or(checkPrimaryHasFailed(t), applied)
}

func checkForcedFailover(t *trial) error {
	if !t.c.PrimaryReachable() {
		return refusal("the primary %s is unreachable, so its database cannot be killed; make sure that it is "+
			"down, then pass --primary-is-dead instead of --accept-data-loss", t.c.PrimaryName())
	}
	preview, err := plan.PreviewForcedFailover(t.report, t.member().ID)
	if err == nil {
		t.cost(model.CostLostWrites, "%s", preview)
	}
	return err
}

// checkPrimaryHasFailed refuses a failover from a primary that accepts writes, and one that would
// wait for an extended lease.
func checkPrimaryHasFailed(t *trial) error {
	r, c := t.request, t.c
	in := c.PrimaryService().Current()
	broken := !in.Running || in.Refuses != "" || in.Unobservable != ""
	switch {
	case !r.Dead && r.Node == "" && r.Consent == "": // as released, it only resets the failover limit
		return nil
	case r.Dead && !c.PrimaryReachable():
		return checkSilence(t)
	case r.Dead && broken, !r.Dead && r.Node == "" && isSuspended(c):
		return nil
	case in.Writable && in.Unobservable != "":
		return refusal("the primary %s cannot be queried (%s), but may still serve its clients; to kill "+
			"it, add --primary-is-dead", c.PrimaryName(), in.Unobservable)
	case in.Writable:
		if r.Dead { // the next poll may fail
			t.Patience = silence
		}
		return fmt.Errorf("%w: the primary %s %w; use `ferryman switchover` to replace it with a replica that "+
			"has caught up", model.ErrRefused, c.PrimaryName(), ErrPrimaryServes)
	case r.Dead:
		return nil
	}
	return plan.CheckFailoverDelay(t.report)
}

// isSuspended reports whether automatic failover waits for an operator after too many failovers.
func isSuspended(c *facts.Cluster) bool {
	flapping := func(w model.Wait) bool { return w.Rule == model.RulePrimary && w.Code == "flapping" }
	return proof.FailoverSuspension(c.State, c.Now) != "" || slices.ContainsFunc(plan.Next(c.State, c.View, c.Now).Waits, flapping)
}

// checkSilence refuses to take an unreachable primary for dead while it shows signs of life, as
// when only its agent is down.
func checkSilence(t *trial) error {
	c, s := t.c, &t.c.State
	primary, _ := c.Node(s.Primary.Node)
	renews := s.Primary.Lease != nil && c.View.Lease.Epoch == s.Primary.Epoch && c.View.Lease.Quiet.Std() < silence
	switch receivers := receivingReplicas(c); {
	case s.Failover != nil && s.Failover.Proof != "":
		return nil
	case c.UnreachableFor(primary) < silence || renews:
		t.Patience = silencePatience
		return refusal("the agent on %s may still be running, because it has been unreachable for less than %s; power "+
			"off or disconnect its host and try again", c.PrimaryName(), silence)
	case len(receivers) > 0:
		t.Patience = silencePatience
		return refusal("the database on %s is still running and sends new data to %s, so a failover would cause "+
			"split brain; start the agent on %[1]s, or power off or disconnect its host and try again",
			c.PrimaryName(), strings.Join(receivers, " and "))
	}
	return nil
}

// receivingReplicas returns the names of the nodes that have just received writes from the primary.
func receivingReplicas(c *facts.Cluster) (names []string) {
	for _, n := range c.Nodes {
		in := c.ServiceOn(n).Current()
		isSource := func(svc model.Service) bool { return svc.Address == in.Following }
		if in.Streaming && c.Now.Sub(n.View.Advanced) < silence &&
			slices.ContainsFunc(c.State.Members[c.State.Primary.Node].Services, isSource) {
			names = append(names, n.Name())
		}
	}
	return names
}
