package setup

import (
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"ferryman/agent/source"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/contexts"
	"ferryman/internal/remote"
)

func contextCommand() *cobra.Command {
	c := &cobra.Command{Use: "context", Short: "List or change the saved ways to reach a cluster from outside", Args: cobra.NoArgs,
		Long: `A context names an api-server and its CA, a cluster, and your key or token. Commands use the
current context, unless this host is a node. --context and $FERRYMAN_CONTEXT select one anywhere.`,
		RunE: func(c *cobra.Command, _ []string) error {
			all, err := contexts.List()
			if err != nil {
				return err
			}
			t := tabwriter.NewWriter(c.OutOrStdout(), 0, 0, 2, ' ', 0)
			fmt.Fprintln(t, "CURRENT\tNAME\tSERVER\tCLUSTER\tFINGERPRINT")
			for _, saved := range all {
				current := ""
				if saved.Name == contexts.Current() {
					current = "*"
				}
				known, err := saved.Known()
				if err != nil {
					return err
				}
				fingerprint := cmp.Or(known.Expected, "-")
				if known.Cluster != "" {
					fingerprint = known.Fingerprint()
				}
				fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\n", current, saved.Name, saved.Server, cmp.Or(saved.Cluster, "-"), fingerprint)
			}
			return t.Flush()
		}}
	c.AddCommand(contextAddCommand(), contextImportCommand(),
		&cobra.Command{Use: "use NAME", Short: "Make a context the current one", Args: cobra.ExactArgs(1),
			RunE: func(_ *cobra.Command, args []string) error { return contexts.Use(args[0]) }},
		&cobra.Command{Use: "remove NAME", Short: "Delete a context, but not the files that it names", Args: cobra.ExactArgs(1),
			RunE: func(_ *cobra.Command, args []string) error { return contexts.Remove(args[0]) }})
	return c
}

func contextAddCommand() *cobra.Command {
	var server cli.ServerFlags
	var readOnly bool
	var fingerprint string
	c := &cobra.Command{Use: "add NAME", Short: "Save a context, and make it the current one", Args: cobra.ExactArgs(1),
		Long: `Save or replace a context, and make it the current one. It stores the paths of the files, not their
contents. Without --operator-key it uses your own key, which is created if necessary.

Replies must match the cluster's fingerprint, which 'ferryman operators' prints on a node or for
another operator. Without --fingerprint, the first reply is trusted, and sets it. With only that
flag, an existing context keeps its other settings.`,
		Example: `ferryman context add orders --api-server https://api.example.com:7480 --token-file admin-token --ca-file ca.pem --cluster orders`,
		RunE: func(c *cobra.Command, args []string) error {
			digest, err := base64.RawURLEncoding.DecodeString(fingerprint)
			if c.Flags().Changed("fingerprint") && (err != nil || len(digest) != sha256.Size) {
				return cli.Usage("--fingerprint %q: expected the 43 characters that `ferryman operators` prints", fingerprint)
			}
			var amended string
			if saved, _ := contexts.Load(args[0]); saved.KeyFile != "" && fingerprint != "" {
				amended = args[0]
			}
			to, err := server.Resolve(amended)
			if err != nil {
				return err
			} else if to.Server == "" {
				return cli.Usage("--api-server is required")
			}
			if _, err = source.NewClient(source.Remote{URL: to.Server, CAFile: to.CAFile}); err == nil && to.TokenFile != "" {
				_, err = source.ReadToken(to.TokenFile)
			}
			switch {
			case err != nil || readOnly:
			case to.KeyFile != "":
				_, err = remote.ReadOperator(to.KeyFile)
			default:
				to.KeyFile, _, err = contexts.EnsureKey()
			}
			if err != nil {
				return cli.InvalidInput(err)
			}
			to.Name = args[0]
			if err := contexts.Save(to); err != nil {
				return err
			}
			if err := to.Remember(contexts.Known{Expected: fingerprint}); err != nil {
				return err
			}
			cli.Say(c, "%s is the current context", to.Name)
			if fingerprint == "" && !readOnly {
				cli.Say(c, "without --fingerprint, the first reply will be trusted to come from the cluster")
			}
			return nil
		}}
	server.AddFlags(c)
	server.AddClusterFlags(c)
	c.Flags().BoolVar(&readOnly, "read-only", false, "save no key, for a viewer's token; commands then show the last report")
	c.Flags().StringVar(&fingerprint, "fingerprint", "", "accept only replies of the cluster with this `fingerprint`")
	c.MarkFlagsMutuallyExclusive("read-only", "operator-key")
	c.MarkFlagsMutuallyExclusive("read-only", "fingerprint")
	return c
}
