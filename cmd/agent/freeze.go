package main

import (
	"github.com/spf13/cobra"

	"ferryman/model"
)

func freezeCommand() *cobra.Command {
	return requestCommand{kind: model.RequestFreeze, use: "freeze", short: "Suspend rollouts, switchovers and repairs", lasts: true,
		said: "the cluster is frozen: rollouts, switchovers and repairs are suspended until `ferryman unfreeze`"}.command()
}

func unfreezeCommand() *cobra.Command {
	return requestCommand{kind: model.RequestUnfreeze, use: "unfreeze", short: "End a freeze",
		said: "the cluster is no longer frozen"}.command()
}
