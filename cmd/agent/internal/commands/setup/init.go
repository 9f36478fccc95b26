package setup

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"ferryman/agent/cluster"
	"ferryman/agent/config"
	"ferryman/agent/identity"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/host"
	"ferryman/model"

	"github.com/spf13/cobra"
)

const certificateLife = 365 * 24 * time.Hour

func initCommand() *cobra.Command {
	var path string
	var again cli.Rerun
	c := &cobra.Command{Use: "init CLUSTER", Short: "Make this host the first node of a new cluster", Args: cobra.ExactArgs(1),
		Long: `Make this host the first node of a new cluster. The command creates the certificate
authority and this node's certificate. The agent bootstraps the cluster when it
first starts.

CLUSTER is the cluster name. The cluster ID is that name followed by 8 random
digits.`,
		RunE: func(c *cobra.Command, args []string) error {
			cfg, err := cli.LoadConfig(path)
			if err != nil {
				return err
			}
			if err := checkNotRunning(c.Context(), cfg, args[0]); err != nil {
				return fmt.Errorf("init %s: %w", args[0], err)
			}
			if again.Asked() {
				done, err := isInitialised(cfg, args[0])
				if err != nil {
					return fmt.Errorf("init %s: %w", args[0], err)
				}
				if done {
					return again.Done(c, "%s already belongs to cluster %s", cfg.Node.Name, args[0])
				}
				if again.Check {
					return again.Pending(c, "make %s the first node of a new cluster %s", cfg.Node.Name, args[0])
				}
			}
			id, err := prepareBootstrap(cfg, args[0])
			if err != nil {
				return fmt.Errorf("init %s: %w", args[0], err)
			}
			_, err = fmt.Fprintf(c.OutOrStdout(), `cluster %s, first node %s

Next:
  systemctl enable --now %s   start the agent here (or: ferryman agent --config %s)
  ferryman status                   see the cluster
For every other node:
  ferryman certs token              here: prints a token, which admits one node
  ferryman join                     there: asks for the token; then start its agent
`, id, cfg.Node.Name, cli.AgentUnit(path), path)
			if err == nil && cfg.Instance != "" {
				_, err = fmt.Fprintf(c.OutOrStdout(), "Add%s to each ferryman command.\n", cfg.Instance.Flag())
			}
			return err
		}}
	cli.ConfigFlag(c, &path)
	again.AddFlags(c, "this node already belongs to the cluster")
	return c
}

// isInitialised reports whether the node already belongs to the named cluster. Otherwise it returns
// any error that would prevent the bootstrap.
func isInitialised(cfg config.Config, name string) (bool, error) {
	if err := checkClusterName(name); err != nil {
		return false, err
	}
	cert, exists, err := ownCertificate(cfg.TLS.Dir, cfg.Node.Name)
	if err != nil {
		return false, err
	}
	if exists && cert.Cluster != name && model.ClusterName(cert.Cluster) != name {
		return false, fmt.Errorf("%w: the certificate in %s is for cluster %s", model.ErrConflict,
			cfg.TLS.Dir, cert.Cluster)
	}
	err = checkNeverMember(cfg, cert.Foreign)
	if exists && errors.Is(err, model.ErrConflict) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	if exists { // from an external CA, so only the marker shows whether init has run
		_, err := os.Stat(filepath.Join(cfg.DataDir, "bootstrap.json"))
		return err == nil, nil
	}
	_, err = leftoverCA(cfg.TLS.Dir, name)
	return false, err
}

// checkNotRunning fails if a node without a certificate finds a cluster of that name at one of its
// join addresses. A reinstalled host would otherwise create a second cluster beside the first.
func checkNotRunning(ctx context.Context, cfg config.Config, name string) error {
	if identity.Exists(cfg.TLS.Dir) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	var asked sync.WaitGroup
	peers := make([]identity.Peer, len(cfg.Join))
	for i, address := range cfg.Join {
		// An error is normal: before the first init, no agent listens, and its host may not exist.
		asked.Go(func() { peers[i], _ = identity.ClaimAt(ctx, address) })
	}
	asked.Wait()
	for i, peer := range peers {
		if peer.Cluster != "" && model.ClusterName(peer.Cluster) == name {
			return fmt.Errorf("%w: node %s at %s already belongs to cluster %s; run `ferryman join` to add this "+
				"host to it, or remove that address from `join` in agent.yaml to create another cluster",
				model.ErrConflict, peer.Name, cfg.Join[i], peer.Cluster)
		}
	}
	return nil
}

func checkClusterName(name string) error {
	if !identity.ValidName(name) || len(name) > 100 {
		return fmt.Errorf("%w cluster name %q: use at most 100 letters and digits, "+
			"separated by single -, _ or . characters", model.ErrInvalid, name)
	}
	return nil
}

// prepareBootstrap prepares the bootstrap of a cluster. The node's certificate is written last, so
// that an interrupted init can be repeated.
func prepareBootstrap(cfg config.Config, name string) (string, error) {
	if err := checkClusterName(name); err != nil {
		return "", err
	}
	id, err := externalCertCluster(cfg, name)
	if err != nil {
		return "", err
	}
	if err := checkNeverMember(cfg, id != ""); err != nil {
		return "", err
	}
	var ca *identity.CA
	if id == "" {
		if ca, err = ensureCA(cfg.TLS.Dir, name); err != nil {
			return "", err
		}
		id = ca.Cluster()
	}
	if err := os.MkdirAll(cfg.DataDir, 0o700); err != nil {
		return "", fmt.Errorf("data_dir: %w", err)
	}
	if err := cluster.WriteMarker(cfg.DataDir, cluster.Marker{Cluster: id}); err != nil {
		return "", err
	}
	if ca == nil {
		return id, nil
	}
	return id, issueCertificate(ca, cfg.Node.Name, cfg.TLS.Dir, certificateLife)
}

// externalCertCluster returns the cluster named in a certificate from an external CA, or "" if
// there is no such certificate.
func externalCertCluster(cfg config.Config, name string) (string, error) {
	if !identity.Exists(cfg.TLS.Dir) {
		return "", nil
	}
	id, err := identity.Open(cfg.TLS.Dir, slog.New(slog.DiscardHandler))
	if err != nil {
		return "", err
	}
	self := id.Self()
	switch {
	case !id.Foreign():
		return "", nil
	case self.Name != cfg.Node.Name || self.Cluster != name && model.ClusterName(self.Cluster) != name:
		return "", fmt.Errorf("%w: the certificate in %s is for %s, not for %s",
			model.ErrConflict, cfg.TLS.Dir, self, identity.Peer{Cluster: name, Name: cfg.Node.Name})
	}
	return self.Cluster, nil
}

// checkNeverMember returns an error if the node is or was a cluster member. An externally issued
// certificate alone does not imply membership.
func checkNeverMember(cfg config.Config, brought bool) error {
	if err := host.CheckOwner(cfg.DataDir); err != nil {
		return err
	}
	evidence := []string{"raft", "bootstrap.used.json"}
	if identity.Exists(cfg.TLS.Dir) { // an agent that is started too early also creates the ID
		evidence = append(evidence, "node-id")
	}
	for _, state := range evidence {
		path := filepath.Join(cfg.DataDir, state)
		if _, err := os.Stat(path); err == nil {
			return fmt.Errorf("%w: %s exists, so this node is or was a cluster member (see `ferryman status`); "+
				"to bootstrap a new cluster here, move %s away", model.ErrConflict, path, cfg.DataDir)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("data_dir: %w", err)
		}
	}
	if !brought && identity.Exists(cfg.TLS.Dir) {
		return fmt.Errorf("%w: %s already contains a node certificate (see `ferryman certs show`); "+
			"start the agent, or move the directory away to bootstrap a new cluster", model.ErrConflict, cfg.TLS.Dir)
	}
	return nil
}

// leftoverCA returns the CA that an interrupted init left for the same name, or nil.
func leftoverCA(dir, name string) (*identity.CA, error) {
	ca, err := identity.LoadCA(dir)
	switch {
	case err == nil && model.ClusterName(ca.Cluster()) == name:
		return ca, nil
	case err == nil:
		return nil, fmt.Errorf("%w: %s contains the CA of cluster %s; move it away first",
			model.ErrConflict, dir, ca.Cluster())
	case !errors.Is(err, fs.ErrNotExist):
		return nil, err
	}
	return nil, nil
}

// ensureCA creates the cluster's CA, or reuses a leftover one.
func ensureCA(dir, name string) (*identity.CA, error) {
	ca, err := leftoverCA(dir, name)
	if ca != nil || err != nil {
		return ca, err
	}
	random := make([]byte, 4)
	rand.Read(random) // never fails
	if ca, err = identity.CreateCA(name + "-" + hex.EncodeToString(random)); err != nil {
		return nil, err
	}
	return ca, ca.Save(dir)
}

// issueCertificate creates a node's key and certificate in dir.
func issueCertificate(ca *identity.CA, node, dir string, life time.Duration) error {
	request, key, err := identity.NewRequest(node)
	if err != nil {
		return err
	}
	cert, err := ca.Sign(node, request, life)
	if err != nil {
		return err
	}
	return identity.WriteNode(dir, ca.CertPEM(), cert, key)
}
