package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/when"
	"ferryman/internal/text/render"
	"ferryman/model"
)

// scheduleSwitchover implements `switchover [NODE] --at TIME`.
func scheduleSwitchover(c *cobra.Command, k *console, args []string, at string, yes bool) error {
	due, err := when.Parse(at, time.Now())
	if err != nil {
		return usage("--at: %w", err)
	}
	request := model.Request{Kind: model.RequestScheduleSwitchover, At: due}
	if len(args) > 0 {
		request.Node = args[0]
	}
	return k.withReport(c, func(_ context.Context, client *rpc.ControlClient, r model.Report) error {
		if err := confirmSwitchover(c, differences(r, request.Node), yes); err != nil {
			return err
		}
		if err := k.submit(c, client, request); err != nil {
			return err
		}
		say(c, "switchover scheduled for %s (in %s); `ferryman switchover --cancel` withdraws it",
			render.Timestamp(due), time.Until(due).Round(time.Second))
		if _, err := switchoverCandidate(r, args); err != nil {
			say(c, "warning: if the switchover were due now, it would be %v", err)
		}
		return nil
	})
}
