package main

import (
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/when"
	"ferryman/internal/text/render"
	"ferryman/model"
)

// scheduleSwitchover implements `switchover [NODE] --at TIME`.
func (k *console) scheduleSwitchover(c *cobra.Command, args []string, at string, yes bool) error {
	due, err := when.Parse(at, time.Now())
	if err != nil {
		return usage("--at: %w", err)
	}
	request := model.Request{Kind: model.RequestScheduleSwitchover, At: due}
	if len(args) > 0 {
		request.Node = args[0]
	}
	return k.with(c, func(client *rpc.ControlClient) error {
		r, err := k.report(c, client)
		if err != nil {
			return err
		}
		if err := confirmDifferences(c, r, request.Node, yes); err != nil {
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

// cancelSwitchover implements `switchover --cancel`.
func (k *console) cancelSwitchover(c *cobra.Command) error {
	return k.with(c, func(client *rpc.ControlClient) error {
		err := k.submit(c, client, model.Request{Kind: model.RequestCancelSwitchover})
		if err == nil {
			say(c, "the scheduled switchover is cancelled")
		}
		return err
	})
}
