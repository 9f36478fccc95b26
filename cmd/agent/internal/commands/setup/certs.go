package setup

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent/identity"
	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/model"
)

func certsCommand() *cobra.Command {
	return cli.Parent("certs", "Manage certificates and join tokens", certsIssueCommand(),
		certsTokenCommand(), certsTokensCommand(), certsRotateCommand(), certsShowCommand(), certsDatabaseCACommand())
}

func certsIssueCommand() *cobra.Command {
	var k cli.Console
	var dir string
	var life time.Duration
	var again cli.Rerun
	c := &cobra.Command{Use: "issue NODE", Short: "Issue a certificate for another node", Args: cobra.ExactArgs(1),
		Long: `Issue a certificate for another node. Copy the resulting directory to tls.dir on
that node. Run this command on a cluster member or, before the first agent starts,
on the host where you ran "ferryman init".`,
		RunE: func(c *cobra.Command, args []string) error {
			name := args[0]
			if !identity.ValidName(name) {
				return cli.Usage("%q is not a valid node name: use letters and digits, separated by single -, _ or . characters",
					name)
			}
			if life <= 0 {
				return cli.Usage("--ttl %s: must be positive", life)
			}
			dir = cmp.Or(dir, name+"-tls")
			if again.Asked() {
				if done, err := hasCertificate(k.ConfigFile, dir, name); err != nil {
					return err
				} else if done {
					return again.Done(c, "%s already contains a certificate for %s", dir, name)
				} else if again.Check {
					return again.Pending(c, "issue a certificate for %s in %s", name, dir)
				}
			}
			if identity.Exists(dir) {
				return fmt.Errorf("%w: %s already contains a certificate; move it away, "+
					"or choose another directory with --dir", model.ErrConflict, dir)
			}
			cfg, err := cli.LoadConfig(k.ConfigFile)
			if err != nil {
				return err
			}
			ca, err := identity.LoadCA(cfg.TLS.Dir)
			if errors.Is(err, fs.ErrNotExist) {
				return admit(c, &k, cfg.TLS.Dir, name, dir, life)
			}
			if err != nil {
				return err
			}
			if err := issueCertificate(ca, name, dir, life); err != nil {
				return err
			}
			cli.Say(c, "issued a certificate for %s in cluster %s; copy the files in %s to that node's tls.dir, "+
				"readable only by the agent", name, ca.Cluster(), dir)
			return nil
		}}
	k.AddLocalFlags(c)
	c.Flags().StringVar(&dir, "dir", "", "output directory (default: ./NODE-tls)")
	c.Flags().DurationVar(&life, "ttl", certificateLife, "validity period of the certificate")
	again.AddFlags(c, "the directory already has a certificate for the node")
	return c
}

// hasCertificate reports whether dir has a usable certificate for a node of this host's cluster.
func hasCertificate(configPath, dir, node string) (bool, error) {
	cert, exists, err := ownCertificate(dir, node)
	if !exists || err != nil {
		return false, err
	}
	cfg, err := cli.LoadConfig(configPath)
	if err != nil {
		return false, err
	}
	own, err := readCertificate(cfg.TLS.Dir)
	if err == nil && (own.Cluster != cert.Cluster || time.Now().After(cert.NotAfter)) {
		err = fmt.Errorf("%w: the certificate in %s has expired or is not for cluster %s; move it away",
			model.ErrConflict, dir, own.Cluster)
	}
	return err == nil, err
}

// admit creates a certificate for a node of a cluster with key-based membership, and registers its
// key with the cluster.
func admit(c *cobra.Command, k *cli.Console, own, name, dir string, life time.Duration) error {
	return k.Call(c, func(ctx context.Context, client *rpc.ControlClient) error {
		local, err := client.Local(ctx)
		if err != nil {
			return err
		}
		ca, err := os.ReadFile(filepath.Join(own, "ca.crt"))
		if err != nil {
			return err
		}
		request, key, err := identity.NewRequest(name)
		if err != nil {
			return err
		}
		fingerprint, err := identity.KeyOf(request)
		if err != nil {
			return err
		}
		cert, err := identity.SignSelf(identity.Peer{Cluster: local.State.Cluster, Name: name}, key, life)
		if err != nil {
			return err
		}
		if err := client.Request(ctx, model.Request{Kind: model.RequestAdmit, Node: name,
			Key: fingerprint, For: model.Duration(life)}); err != nil {
			return err
		}
		if err := rpc.Introduce(dir, rpc.Present(local.State)); err != nil {
			return err
		}
		if err := identity.WriteNode(dir, ca, cert, key); err != nil {
			return err
		}
		cli.Say(c, "%s can now join cluster %s; copy the files in %s to that node's tls.dir, "+
			"readable only by the agent", name, local.State.Cluster, dir)
		return nil
	})
}

func certsRotateCommand() *cobra.Command {
	var k cli.Console
	c := &cobra.Command{Use: "rotate", Short: "Rotate the keys of all members", Args: cobra.NoArgs,
		Long: `Give every member a new key. The old keys are revoked, as is any certificate
authority whose key was stored on a member. The rotation runs in the background,
needs no restart, and waits for unreachable members.`,
		RunE: func(c *cobra.Command, _ []string) error {
			return k.SubmitAndSay(c, model.Request{Kind: model.RequestKeys},
				"key rotation started; `ferryman status` shows its progress and `ferryman events` its completion")
		}}
	k.AddFlags(c)
	return c
}

// certificate is the output of `certs show`.
type certificate struct {
	Node      string    `json:"node"`
	Cluster   string    `json:"cluster"`
	NotAfter  time.Time `json:"notAfter"`
	Authority string    `json:"authority"` // SHA-256 of the CA's certificate
	MaySign   bool      `json:"maySign"`
	Foreign   bool      `json:"foreign,omitempty"` // issued and renewed by an external CA
	Dir       string    `json:"dir"`
}

func certsShowCommand() *cobra.Command {
	var path, dir string
	var o cli.Output
	c := &cobra.Command{Use: "show", Short: "Show this node's certificate and its expiry date", Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if dir == "" {
				cfg, err := cli.LoadConfig(path)
				if err != nil {
					return err
				}
				dir = cfg.TLS.Dir
			}
			cert, err := readCertificate(dir)
			if err != nil {
				return err
			}
			if o.Form != cli.FormTable {
				return o.Write(c.OutOrStdout(), cert)
			}
			sign := "no"
			if cert.MaySign {
				sign = "yes"
			}
			left := "expired; the running agent renews it automatically"
			if cert.Foreign {
				left = "expired; renew it with your CA"
			}
			if d := time.Until(cert.NotAfter); d > 0 {
				left = fmt.Sprintf("%d days", int(d.Hours()/24))
			}
			_, err = fmt.Fprintf(c.OutOrStdout(), "node        %s\ncluster     %s\nvalid until %s (%s)\n"+
				"authority   sha256:%s\nmay sign    %s\nfiles       %s\n",
				cert.Node, cert.Cluster, cert.NotAfter.UTC().Format(time.RFC3339), left, cert.Authority, sign, cert.Dir)
			return err
		}}
	cli.ConfigFlag(c, &path)
	o.AddFlags(c)
	c.Flags().StringVar(&dir, "dir", "", "certificate directory (default: tls.dir in agent.yaml)")
	return c
}

func readCertificate(dir string) (certificate, error) {
	id, err := identity.Open(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		return certificate{}, fmt.Errorf("%w; `ferryman init` or `ferryman join` creates the certificates", err)
	}
	raw, err := os.ReadFile(filepath.Join(dir, "ca.crt"))
	if err != nil {
		return certificate{}, err
	}
	cert := certificate{Node: id.Self().Name, Cluster: id.Self().Cluster, NotAfter: id.NotAfter(),
		Foreign: id.Foreign(), Dir: dir}
	if block, _ := pem.Decode(raw); block != nil {
		sum := sha256.Sum256(block.Bytes)
		cert.Authority = hex.EncodeToString(sum[:])
	}
	_, err = id.CA()
	cert.MaySign = err == nil
	return cert, nil
}

// ownCertificate returns the certificate in dir, if there is one. A certificate for another node is
// an error. So is an unreadable directory, which must not be mistaken for an empty one.
func ownCertificate(dir, node string) (cert certificate, exists bool, err error) {
	if _, err := os.Stat(filepath.Join(dir, "node.crt")); errors.Is(err, fs.ErrNotExist) {
		return cert, false, nil
	}
	if cert, err = readCertificate(dir); err == nil && cert.Node != node {
		err = fmt.Errorf("%w: the certificate in %s is for node %s, not for %s", model.ErrConflict,
			dir, cert.Node, node)
	}
	return cert, true, err
}
