//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ferryman/demo/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// tlsClient runs a command on a server. It verifies the server with caFile, or else uses plaintext.
type tlsClient func(ctx context.Context, host, port, caFile, command string) (string, error)

func psqlClient(ctx context.Context, host, port, caFile, command string) (string, error) {
	mode := "sslmode=disable"
	if caFile != "" {
		mode = "sslmode=verify-full sslrootcert=" + caFile
	}
	return textOf(exec.CommandContext(ctx, "psql", "-XAtq", "-c", command,
		fmt.Sprintf("host=%s port=%s user=postgres password=%s %s", host, port, sandbox.PostgresPassword, mode)))
}

func redisCLIClient(ctx context.Context, host, port, caFile, command string) (string, error) {
	args := []string{"-e", "--no-auth-warning", "-a", harness.Password, "-h", host, "-p", port}
	if caFile != "" {
		args = append(args, "--tls", "--cacert", caFile)
	}
	return textOf(exec.CommandContext(ctx, "redis-cli", append(args, strings.Fields(command)...)...))
}

// silentCluster is a cluster whose desired state says nothing about TLS.
type silentCluster struct {
	*localCluster
	client tlsClient
}

// newSilentCluster gives the hosts addresses of their own, because PostgreSQL admits plaintext from
// its own host.
func newSilentCluster(t *testing.T, engine sandbox.Engine, client tlsClient, network lan, id string) silentCluster {
	configuration := keepLostHosts
	if _, isRedis := engine.(harness.AuthRedis); isRedis {
		password := filepath.Join(t.TempDir(), "password")
		must(t, os.WriteFile(password, []byte(harness.Password), 0o600))
		configuration += fmt.Sprintf("database: {password_file: %q}\n", password)
	}
	c := silentCluster{newCluster(t, engine, configuration), client}
	c.setID(t, id)
	c.Cluster.Network, c.Cluster.Address, c.Cluster.DefaultTLS = network, network.address(apiServer)+":8000", true
	c.serve(t)
	c.Doc.Database.Failover, c.Doc.Rollout.Canary = model.FailoverPolicy{}, new(0)
	return c
}

// run runs a command on a member, with verified TLS or in plaintext.
func (c silentCluster) run(t *testing.T, r model.Report, id model.NodeID, verified bool, command string) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	var caFile string
	if verified {
		caFile = filepath.Join(c.Cluster.Dir, "database-ca.pem")
		must(t, os.WriteFile(caFile, []byte(strings.Join(r.State.DatabaseCA.Trusted(), "")), 0o600))
	}
	host, port, _ := net.SplitHostPort(serviceAddress(r, id))
	return c.client(ctx, host, port, caFile, command)
}

func (c silentCluster) write(t *testing.T, command string) {
	t.Helper()
	c.settle(t)
	c.await(t, command, func(r model.Report) error {
		_, err := c.run(t, r, r.State.Primary.Node, true, command)
		return err
	})
}

// awaitSecure waits until every node verifies its source, answers read with want over verified TLS,
// and refuses plaintext.
func (c silentCluster) awaitSecure(t *testing.T, read, want string) {
	t.Helper()
	c.awaitWith(t, longWait, "only TLS", func(r model.Report) error {
		if len(r.State.Members) != c.Doc.Nodes {
			return fmt.Errorf("the cluster has %d nodes", len(r.State.Members))
		}
		for id, m := range r.State.Members {
			if got, err := c.run(t, r, id, true, read); err != nil || got != want {
				return fmt.Errorf("%s with TLS: got %q, %v", m.Name, got, err)
			}
			if got, err := c.run(t, r, id, false, read); err == nil {
				t.Fatalf("%s has answered %q in plaintext", m.Name, got)
			}
			for _, svc := range r.View.Nodes[id].Status.Services {
				if tls := svc.Instance.TLS; tls == nil || tls.Unverified || tls.Plaintext != "" {
					return fmt.Errorf("%s reports %+v", m.Name, tls)
				}
			}
		}
		return nil
	})
}

// restoreSilently replaces the cluster by one from its backups, with an equally silent desired
// state.
func (c silentCluster) restoreSilently(t *testing.T, engine sandbox.Engine) silentCluster {
	c.awaitOwnBackup(t)
	last := c.settle(t).State.LastStep
	c.submit(t, model.Request{Kind: model.RequestBackup, By: "a test"})
	r := c.awaitSuccess(t, model.OpBackupCreate, last)
	for _, m := range r.State.Members {
		c.killHost(t, m.Name)
	}
	next := newSilentCluster(t, engine, c.client, newLAN(t), "demo-restored")
	next.Doc.Nodes, next.Doc.Backups = 2, new(*c.Doc.Backups)
	next.Doc.Backups.Bootstrap = &model.BackupBootstrap{TakeOverFrom: r.State.Cluster}
	next.publish(t)
	return next
}

func TestDefaultTLSOfRedis(t *testing.T) {
	engine := harness.AuthRedis{Engine: realRedis(t)}
	c := newSilentCluster(t, engine, redisCLIClient, newLAN(t), "demo-first")
	c.publish(t)
	c.write(t, "set k 1")
	c.awaitSecure(t, "get k", "1")

	c.Doc.Database.RestartGeneration++
	c.Doc.Backups = new(unencrypted(t))
	c.publish(t)
	c.write(t, "set k 2")
	c.awaitSecure(t, "get k", "2")

	c.restoreSilently(t, engine).awaitSecure(t, "get k", "2")
}

func TestDefaultTLSOfPostgreSQL(t *testing.T) {
	const read = "select max(k) from rows"
	engine := withPgBackRest(t)
	c := newSilentCluster(t, engine, psqlClient, newLAN(t), "demo-first")
	c.Doc.Nodes = 2
	c.publish(t)
	c.write(t, createRows+";"+insertRow(1))
	c.awaitSecure(t, read, "1")

	c.Doc.Database.RestartGeneration++
	c.Doc.Backups = new(unencrypted(t))
	c.publish(t)
	c.write(t, insertRow(2))
	c.awaitSecure(t, read, "2")

	c.restoreSilently(t, engine).awaitSecure(t, read, "2")
}

// Both clusters are on loopback, where they can reach each other.
func TestDefaultTLSOfAStandbyCluster(t *testing.T) {
	east, west := newSiteCluster(t, "demo-east", 1, nil), newSiteCluster(t, "demo-west", 1, nil)
	east.Cluster.DefaultTLS, west.Cluster.DefaultTLS = true, true
	east.publish(t)
	east.onPrimary(t, createRows, insertRow(1))
	source := east.awaitTrue(t, "a certificate", func(r model.Report) bool { return len(r.State.DatabaseCA.Verifiable()) > 0 })

	west.setStandby(t, model.StandbyPolicy{Sources: databaseAddresses(source)})
	west.await(t, "the wait for a CA", harness.WaitsBecause("cannot verify"))
	west.setStandby(t, model.StandbyPolicy{Sources: databaseAddresses(source), SourceCA: source.State.DatabaseCA.Current})
	west.awaitTableRows(t, "1")
	west.awaitTrue(t, "a certificate", func(r model.Report) bool { return len(r.State.DatabaseCA.Verifiable()) > 0 })
	east.awaitTrue(t, "encrypted replication", func(model.Report) bool {
		return east.onPrimary(t, "select bool_and(ssl) from pg_stat_replication join pg_stat_ssl using (pid)") == "t"
	})

	west.setStandby(t, model.StandbyPolicy{Sources: databaseAddresses(source)})
	west.await(t, "the refusal", harness.EventContains("would not be verified"))
}
