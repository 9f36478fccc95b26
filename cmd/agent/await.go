package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/model"
)

// pollEvery is how often a command that waits for a result asks for the leader's report.
const pollEvery = 100 * time.Millisecond

// errStillWaiting means that await reached its limit.
var errStillWaiting = errors.New("still waiting")

// report returns the leader's report, within --timeout.
func (k *console) report(c *cobra.Command, client *rpc.ControlClient) (model.Report, error) {
	ctx, cancel := context.WithTimeout(c.Context(), k.timeout)
	defer cancel()
	return client.Report(ctx)
}

// submit sends a request to the agent, within --timeout.
func (k *console) submit(c *cobra.Command, client *rpc.ControlClient, r model.Request) error {
	return k.within(c, func(ctx context.Context) error { return submitRequest(ctx, client, r) })
}

// await polls until done reports true, and returns the last report with done's error. It keeps
// polling across leader changes. An explicit --timeout replaces limit; zero means no limit.
func (k *console) await(c *cobra.Command, client *rpc.ControlClient, limit time.Duration,
	done func(model.Report) (bool, error),
) (last model.Report, err error) {
	if c.Flags().Changed("timeout") {
		limit = k.timeout
	}
	var expired <-chan time.Time
	if limit > 0 {
		expired = time.After(limit)
	}
	for answered := time.Now(); ; {
		if r, err := k.report(c, client); err == nil {
			last, answered = r, time.Now()
			if finished, err := done(r); finished {
				return last, err
			}
		} else if time.Since(answered) > time.Minute {
			return last, err
		}
		select {
		case <-time.After(pollEvery):
		case <-c.Context().Done():
			return last, c.Context().Err()
		case <-expired:
			return last, fmt.Errorf("%w after %s", errStillWaiting, limit)
		}
	}
}

// canCommit returns nil if the recorded primary can commit, and otherwise the reason.
func canCommit(r model.Report) error {
	r.Writes = model.Writes{} // the leader may have assessed the previous primary
	w := r.AssessWrites()
	if w.Status == model.WritesAvailable || w.Code == model.CodeReadOnlyDefault {
		return nil
	}
	return fmt.Errorf("%s is the primary of epoch %d, but writes are %s: %s; see `ferryman status`",
		primaryOf(r), r.State.Primary.Epoch, w.Status, w.Reason)
}

// request submits r over a connection of its own, and prints a message once it is accepted.
func (k *console) request(c *cobra.Command, r model.Request, format string, args ...any) error {
	err := k.with(c, func(client *rpc.ControlClient) error { return k.submit(c, client, r) })
	if err == nil {
		say(c, format, args...)
	}
	return err
}
