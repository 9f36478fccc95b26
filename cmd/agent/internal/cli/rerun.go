package cli

import (
	"fmt"

	"github.com/spf13/cobra"
)

// CheckUsage is the help text of --check.
const CheckUsage = "change nothing; exit with 0 if there is nothing to do, or with 5 if the command " +
	"would change something"

// Rerun holds the flags with which a set-up command can be repeated. Without them, the command
// refuses work that is already done.
type Rerun struct{ Check, ifNeeded bool }

// AddFlags adds the flags. done is the condition under which the command has nothing to do.
func (r *Rerun) AddFlags(c *cobra.Command, done string) {
	c.Flags().BoolVar(&r.ifNeeded, "if-needed", false, "succeed without a change if "+done)
	c.Flags().BoolVar(&r.Check, "check", false, CheckUsage)
}

// Asked reports whether either flag was given.
func (r *Rerun) Asked() bool { return r.Check || r.ifNeeded }

// Done prints that the command has nothing to do, and returns nil.
func (*Rerun) Done(c *cobra.Command, format string, args ...any) error {
	Say(c, format+"; no changes made", args...)
	return nil
}

// Pending prints the change that --check has found necessary, and returns ExitPending.
func (*Rerun) Pending(c *cobra.Command, format string, args ...any) error {
	fmt.Fprintf(c.OutOrStdout(), "would "+format+"\n", args...)
	return Exit(ExitPending, nil)
}
