package operations

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"ferryman/cmd/agent/internal/cli"
	"ferryman/internal/wait"
	"ferryman/model"
)

// This file compares --primary-is-dead with what the cluster observes.

// reportDelay exceeds the time within which a replica's position reaches the leader's report.
const reportDelay = 2500 * time.Millisecond

// awaitNewsOfPrimary returns a report in which the leader has polled the primary again, or r if
// that takes too long. A script may declare the primary dead right after powering it off.
func awaitNewsOfPrimary(ctx context.Context, r model.Report, next func() (model.Report, error)) (model.Report, error) {
	// The leader published r some time ago, so only the next report's time is known to lie ahead.
	since := r.Time
	for began := time.Now(); time.Since(began) < 4*reportDelay; {
		if !wait.Sleep(ctx, cli.PollEvery) {
			return r, ctx.Err()
		}
		later, err := next()
		switch v := later.View.Nodes[r.State.Primary.Node]; {
		case err != nil:
			return r, err
		case later.State.Primary.Epoch != r.State.Primary.Epoch:
			return r, primaryChanged(later)
		case isUnreachable(v):
			return later, nil
		case since.Equal(r.Time):
			since = later.Time
		case v.Reachable && v.Contact.After(since):
			return later, nil
		}
	}
	return r, nil
}

// isUnreachable reports whether the leader has polled a node in vain. A new one may not have yet.
func isUnreachable(v model.NodeView) bool { return !v.Reachable && (v.Known || v.Error != "") }

// primaryChanged refuses a request that was meant for another state of the primary. The request
// names no epoch, so it would declare whichever node is now the primary dead.
func primaryChanged(now model.Report) error {
	return fmt.Errorf("%w: the primary has returned or was replaced meanwhile, and is now %s; "+
		"check `ferryman status` before you try again", model.ErrRefused, cli.PrimaryOf(now))
}

// checkPrimaryIsSilent refuses to take a primary for dead while replicas receive its writes, as
// when only its agent is down. They must advance twice, because the first time may be old news.
func checkPrimaryIsSilent(ctx context.Context, r model.Report, next func() (model.Report, error)) error {
	s := r.State
	if r.View.Nodes[s.Primary.Node].Reachable || s.Failover != nil && s.Failover.Proof != "" {
		return nil
	}
	advancing := streamingReplicas(r)
	for round := 0; round < 2 && len(advancing) > 0; round++ {
		if !wait.Sleep(ctx, reportDelay) {
			return ctx.Err()
		}
		later, err := next()
		if err != nil {
			return err
		}
		if p := later.State.Primary; p.Epoch != s.Primary.Epoch || later.View.Nodes[p.Node].Reachable {
			return primaryChanged(later)
		}
		before := advancing
		advancing = streamingReplicas(later)
		maps.DeleteFunc(advancing, func(name string, position uint64) bool {
			old, known := before[name]
			return !known || position <= old
		})
	}
	if len(advancing) == 0 {
		return nil
	}
	return fmt.Errorf("%w: the database on %s is still running and sends new data to %s, so a failover would cause "+
		"split brain; start the agent on %[2]s, or power off or disconnect its host and try again",
		model.ErrRefused, cli.PrimaryOf(r), strings.Join(slices.Sorted(maps.Keys(advancing)), " and "))
}

// streamingReplicas returns the positions of the nodes that stream from the primary, by name.
func streamingReplicas(r model.Report) map[string]uint64 {
	primary, positions := r.State.Primary, map[string]uint64{}
	for id, v := range r.View.Nodes {
		svc, _ := v.Status.Service(primary.Slot)
		isSource := func(s model.Service) bool { return s.Address == svc.Instance.Following }
		if v.Reachable && svc.Instance.Streaming && slices.ContainsFunc(r.State.Members[primary.Node].Services, isSource) {
			positions[r.State.Members[id].Name] = svc.Instance.Position
		}
	}
	return positions
}
