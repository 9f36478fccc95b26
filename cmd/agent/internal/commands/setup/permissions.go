package setup

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"ferryman/systemd"

	"github.com/spf13/cobra"
)

// checkPermissionsCommand is how quickstart, which runs as root, tries the permissions of the
// database's user. It prints one problem per line, and fails only if it cannot check.
func checkPermissionsCommand() *cobra.Command {
	var guard string
	c := &cobra.Command{Use: "check-permissions UNIT...", Short: "Print what keeps this user from controlling units",
		Hidden: true, Args: cobra.MinimumNArgs(1),
		RunE: func(c *cobra.Command, units []string) error {
			ctx, cancel := context.WithTimeout(c.Context(), 30*time.Second)
			defer cancel()
			bus, err := systemd.NewBus(ctx, slog.New(slog.DiscardHandler))
			if err != nil {
				return err
			}
			defer bus.Close()
			for _, problem := range bus.Problems(ctx, guard, units...) {
				fmt.Fprintln(c.OutOrStdout(), problem)
			}
			return nil
		}}
	c.Flags().StringVar(&guard, "guard", "", "the guard's `unit`, if the databases are fenced")
	return c
}
