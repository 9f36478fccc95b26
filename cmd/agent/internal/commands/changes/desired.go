package changes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"ferryman/agent/rpc"
	"ferryman/agent/source"
	"ferryman/agent/state"
	"ferryman/apiserver"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/model"

	"github.com/spf13/cobra"
)

func desiredCommand() *cobra.Command {
	return cli.Parent("desired", "Show, edit, validate and sign the desired state",
		desiredShowCommand(), desiredEditCommand(), desiredSetCommand(), desiredArchiveCommand(),
		desiredValidateCommand(), desiredKeygenCommand(), desiredSignCommand(), desiredVerifyCommand())
}

func desiredValidateCommand() *cobra.Command {
	var strict bool
	c := &cobra.Command{Use: "validate FILE...",
		Short: "Check signed or unsigned desired states (- for standard input)", Args: cobra.MinimumNArgs(1),
		Long: `Check signed or unsigned desired states (- for standard input), without a cluster.

A valid file causes a warning if it names an unknown engine, if its keys defeat each
other, or if an api-server for many clusters would refuse its name. The name is not
checked for the standard input, or for a single cluster's file desired.yaml.`,
		RunE: func(c *cobra.Command, args []string) (last error) {
			for _, name := range args {
				err := validateDocument(c, name, strict)
				if err != nil && last != nil {
					cli.PrintError(c.ErrOrStderr(), last)
				}
				last = cmp.Or(err, last)
			}
			return last
		}}
	c.Flags().BoolVar(&strict, "strict", false, "exit with status 2 after a warning")
	return c
}

func validateDocument(c *cobra.Command, name string, strict bool) error {
	raw, err := readDocument(c, name)
	if err != nil {
		return err
	}
	doc, err := source.Read(raw, name)
	if err != nil {
		return cli.InvalidInput(err)
	}
	if why := expiryWarning(doc); why != "" {
		return cli.InvalidInput(fmt.Errorf("%s: %s", name, why))
	}
	if err := state.CheckApplicable(model.State{}, model.View{}, doc); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	warnings := source.Warnings(doc)
	if base := filepath.Base(name); name != "-" && !strings.HasPrefix(base, "desired.") {
		if err := apiserver.CheckFileName(base, doc); err != nil {
			warnings = append(warnings, "an api-server for many clusters would not serve it: "+err.Error())
		}
	}
	for _, warning := range warnings {
		cli.Say(c, "warning: %s: %s", name, warning)
	}
	switch {
	case strict && len(warnings) > 0:
		return cli.Usage("%s has warnings, which --strict does not allow", name)
	case source.Signed(raw):
		cli.Say(c, "%s is valid: generation %d, nodes: %d; `ferryman desired verify` checks its signatures",
			name, doc.Generation, doc.Nodes)
	case doc.Generation == 0:
		cli.Say(c, "%s is valid, but has no generation number; a cluster whose desired state already has "+
			"one will reject it", name)
	default:
		cli.Say(c, "%s is valid: generation %d, nodes: %d", name, doc.Generation, doc.Nodes)
	}
	return nil
}

// expiryWarning returns a warning if the desired state has expired, or "".
func expiryWarning(d model.Document) string {
	if d.Expires.IsZero() || time.Now().Before(d.Expires) {
		return ""
	}
	return fmt.Sprintf("the desired state expired at %s and will be rejected; "+
		"clusters that already use it are not affected", d.Expires.Format("2006-01-02 15:04:05 MST"))
}

// readDocument reads a signed or unsigned desired state from a file, or from standard input if name
// is "-".
func readDocument(c *cobra.Command, name string) ([]byte, error) {
	in := c.InOrStdin()
	if name != "-" {
		f, err := os.Open(name)
		if err != nil {
			return nil, cli.InvalidInput(err)
		}
		defer f.Close()
		in = f
	}
	raw, err := io.ReadAll(io.LimitReader(in, source.MaxEnvelope+1)) // the extra byte detects oversized input
	if err != nil {
		return nil, cli.InvalidInput(fmt.Errorf("cannot read the desired state: %w", err))
	} else if len(raw) > source.MaxEnvelope {
		return nil, cli.InvalidInput(fmt.Errorf("the desired state is more than %d bytes long; the limit is %d, or %[1]d with signatures",
			source.MaxEnvelope, source.MaxDocument))
	}
	return raw, nil
}

func desiredShowCommand() *cobra.Command {
	var k cli.Console
	var o cli.Output
	var defaults bool
	c := &cobra.Command{
		Use:   "show",
		Short: "Print the active desired state",
		Args:  cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if o.Form != cli.FormYAML && o.Form != cli.FormJSON {
				return cli.Usage("-o %s: must be yaml or json", o.Form)
			}
			return k.Call(c, func(ctx context.Context, client *rpc.ControlClient) error {
				local, err := client.Local(ctx)
				if err != nil {
					return err
				}
				s := local.State
				if r, err := client.ReportNow(ctx); err == nil {
					s = r.State
				} else {
					cli.Say(c, "warning: no leader of the Raft cluster is reachable; this node's copy "+
						"of the desired state may be out of date")
				}
				if s.Accepted == nil {
					return errors.New("no desired state has been accepted; `ferryman status` says why")
				}
				doc := activeDocument(s)
				if defaults {
					doc = doc.WithDefaults()
				}
				return o.Write(c.OutOrStdout(), doc)
			})
		},
	}
	k.AddFlags(c)
	c.Flags().StringVarP(&o.Form, "output", "o", cli.FormYAML, "yaml or json")
	c.Flags().BoolVar(&defaults, "defaults", false, "include the default values")
	return c
}

// activeDocument returns the accepted desired state, ready to be published again. It makes
// automatic failover explicit, because only the minimal form, which has no generation, implies it.
// It does the same for the TLS that a new database has got by default.
func activeDocument(s model.State) model.Document {
	doc := s.Accepted.Document
	if s.HasDefaultTLS() {
		doc.Database.Engine, doc.Database.TLS = s.DatabaseEngine(), s.TLSPolicy()
	}
	if s.FailoverMode() == model.FailoverAutomatic && doc.Database.Failover.Mode == "" {
		doc.Database.Failover.Mode = model.FailoverAutomatic
	}
	return doc
}
