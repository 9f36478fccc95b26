package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/model"
)

// listedToken is a join token as it is listed, without its secret.
type listedToken struct {
	ID      string    `json:"id"`
	Node    string    `json:"node,omitempty"`
	Expires time.Time `json:"expires"`
}

func certsTokensCommand() *cobra.Command {
	var k console
	var o output
	c := &cobra.Command{Use: "tokens", Short: "List or revoke unused join tokens", Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			return k.withReport(c, func(_ context.Context, _ *rpc.ControlClient, report model.Report) error {
				open := listTokens(report.State, time.Now())
				switch {
				case o.form != formTable:
					return o.write(c.OutOrStdout(), open)
				case len(open) == 0:
					say(c, "there are no unused join tokens; `ferryman certs token` creates one")
					return nil
				}
				t := tabwriter.NewWriter(c.OutOrStdout(), 0, 0, 2, ' ', 0)
				fmt.Fprintln(t, "TOKEN\tNODE\tEXPIRES")
				for _, i := range open {
					fmt.Fprintf(t, "%s\t%s\t%s\n", i.ID, cmp.Or(i.Node, "any node"), i.Expires.UTC().Format(time.DateTime+" MST"))
				}
				return t.Flush()
			})
		}}
	k.flags(c)
	o.flags(c)
	c.AddCommand(certsTokensRevokeCommand())
	return c
}

// listTokens returns the unexpired tokens, ordered by expiry.
func listTokens(s model.State, now time.Time) []listedToken {
	open := []listedToken{}
	for _, id := range slices.Sorted(maps.Keys(s.Tokens)) {
		if t := s.Tokens[id]; now.Before(t.Expires) {
			open = append(open, listedToken{ID: id, Node: t.Node, Expires: t.Expires})
		}
	}
	slices.SortStableFunc(open, func(a, b listedToken) int { return a.Expires.Compare(b.Expires) })
	return open
}

func certsTokensRevokeCommand() *cobra.Command {
	var k console
	c := &cobra.Command{Use: "revoke TOKEN...", Short: "Revoke join tokens by ID", Args: cobra.MinimumNArgs(1),
		RunE: func(c *cobra.Command, ids []string) error {
			return k.call(c, func(ctx context.Context, client *rpc.ControlClient) error {
				for _, id := range ids {
					if err := client.Request(ctx, model.Request{Kind: model.RequestDropToken, TokenID: id}); err != nil {
						return err
					}
					say(c, "token %s was revoked", id)
				}
				return nil
			})
		}}
	k.flags(c)
	return c
}
