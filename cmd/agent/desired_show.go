package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/model"
)

func desiredShowCommand() *cobra.Command {
	var k console
	var o output
	var defaults bool
	c := &cobra.Command{
		Use:   "show",
		Short: "Print the active desired state",
		Args:  cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if o.form != formYAML && o.form != formJSON {
				return usage("-o %s: must be yaml or json", o.form)
			}
			return k.call(c, func(ctx context.Context, client *rpc.ControlClient) error {
				local, err := client.Local(ctx)
				if err != nil {
					return err
				}
				s := local.State
				if r, err := client.Report(ctx); err == nil {
					s = r.State
				} else {
					say(c, "warning: no leader of the Raft cluster is reachable; this node's copy "+
						"of the desired state may be out of date")
				}
				if s.Accepted == nil {
					return errors.New("no desired state has been accepted; `ferryman status` says why")
				}
				doc := activeDocument(s)
				if defaults {
					doc = doc.WithDefaults()
				}
				return o.write(c.OutOrStdout(), doc)
			})
		},
	}
	k.flags(c)
	c.Flags().StringVarP(&o.form, "output", "o", formYAML, "yaml or json")
	c.Flags().BoolVar(&defaults, "defaults", false, "include the default values")
	return c
}

// activeDocument returns the accepted desired state in a form that can be published again. The
// minimal form implies automatic failover, which a document with a generation has to state.
func activeDocument(s model.State) model.Document {
	doc := s.Accepted.Document
	if s.FailoverMode() == model.FailoverAutomatic {
		doc.Database.Failover.Mode = model.FailoverAutomatic
	}
	return doc
}
