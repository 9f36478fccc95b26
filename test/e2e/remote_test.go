//go:build e2e

package e2e

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/demo/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// computer is an operator's computer, which has no access to the hosts.
type computer struct {
	t             *testing.T
	program, home string
}

func (o computer) try(command string) (stdout, all string, code int) {
	var out, messages bytes.Buffer
	cmd := exec.CommandContext(o.t.Context(), o.program, strings.Fields(command)...)
	cmd.Env, cmd.Dir = []string{"HOME=" + o.home, "PATH=" + os.Getenv("PATH")}, o.home
	cmd.Stdout, cmd.Stderr = &out, &messages
	_ = cmd.Run() // the caller checks the exit code
	return out.String(), out.String() + messages.String(), cmd.ProcessState.ExitCode()
}

// run checks a command's exit code and output, and returns its standard output.
func (o computer) run(code int, want, command string) string {
	o.t.Helper()
	stdout, all, got := o.try(command)
	o.t.Logf("ferryman %s\n%.1500q", command, all)
	if got != code || !strings.Contains(all, want) {
		o.t.Fatalf("got exit code %d, want %d and %q:\n%s", got, code, want, all)
	}
	return strings.TrimSpace(stdout)
}

// newRemoteCluster returns a PostgreSQL cluster that has not been bootstrapped, and that obeys key.
func newRemoteCluster(t *testing.T, program, key, secrets string) *localCluster {
	t.Helper()
	c := newClusterWithAgent(t, realPostgreSQL(t), program,
		keepLostHosts+fmt.Sprintf("remote: {operator_keys: [%q]}\nbackups: {secrets_dir: %q}\n", key, secrets))
	must(t, os.WriteFile(filepath.Join(c.Cluster.Dir, sandbox.AdminTokenFile), []byte("admin-secret\n"), 0o600))
	return c
}

func (c *localCluster) addContext() string {
	return "context add demo --api-server http://" + c.Cluster.Address + " --token-file " + filepath.Join(c.Cluster.Dir, sandbox.AdminTokenFile)
}

func TestCommandsThroughAPIServer(t *testing.T) {
	const failed, invalid, unreachable, refused = 1, 2, 3, 4
	eng, err := sandbox.NewPostgresEngine()
	if err != nil {
		t.Skip(err)
	}
	program := builtCommand(t)
	alice, bob := computer{t, program, t.TempDir()}, computer{t, program, t.TempDir()}
	key, secrets, repository := alice.run(0, "alice:", "operators key --name alice"), t.TempDir(), t.TempDir()
	c := newRemoteCluster(t, program, key, secrets)
	c.bootstrap(t)
	addContext := c.addContext()
	alice.run(0, "", addContext)
	before := c.settle(t)
	primary := harness.PrimaryHost(before)
	hosts, err := c.Cluster.Hosts()
	must(t, err)
	replicas := slices.DeleteFunc(hosts, func(name string) bool { return name == primary })

	// Reading.
	for _, command := range []string{"status", "nodes", "plan", "rollout status", "hosts status", "desired show", "clusters"} {
		alice.run(0, "", command)
	}
	alice.run(failed, "backups", "review")
	alice.run(invalid, "--on NODE", "set-aside")
	alice.run(0, "database system is ready", "logs --database -n 1000 --on "+primary)
	z, err := gzip.NewReader(strings.NewReader(alice.run(0, "", "debug bundle --out - --on "+primary)))
	must(t, err)
	var files []string
	for archive := tar.NewReader(z); !slices.Contains(files, "report.json") || !slices.Contains(files, "database.log"); {
		h, err := archive.Next()
		if err != nil {
			t.Fatalf("the bundle has only %q: %v", files, err)
		}
		files = append(files, filepath.Base(h.Name))
	}
	alice.run(0, "", "freeze")
	alice.run(0, "", "unfreeze")

	// Changing.
	alice.run(0, "", "switchover "+replicas[0])
	alice.run(0, "alice (key "+key[len("alice:"):][:8]+") requested `switchover "+replicas[0], "events")
	c.settle(t)
	alice.run(0, "", "reinit --yes "+primary)
	c.settle(t)
	preserved := regexp.MustCompile(`/\S+`).FindString(alice.run(0, "PATH", "set-aside --on "+primary))
	alice.run(0, "removed", "set-aside remove --on "+primary+" "+preserved)
	if _, err := os.Stat(preserved); err == nil {
		t.Errorf("%s still exists", preserved)
	}
	alice.run(refused, "is being kept", "hosts release "+primary)
	alice.run(0, "BEGIN CERTIFICATE", "certs database-ca --create")
	alice.run(0, "", "desired set --wait database.parameters.work_mem=9MB")
	alice.run(refused, "not the active one", "desired set --if-generation 1 database.parameters.work_mem=8MB")
	connection := alice.run(0, "", "app create shop --yes --network 127.0.0.0/8")
	out, err := exec.CommandContext(t.Context(), "psql", "-XAtc", "select current_user, current_setting('work_mem')", connection).CombinedOutput()
	if strings.TrimSpace(string(out)) != "shop|9MB" {
		t.Errorf("the application got %s, %v", out, err)
	}
	alice.run(0, "requested `app create shop`", "events")

	// Only a login reveals this obstacle, and by then the former password is gone.
	current, err := c.observe(t.Context())
	must(t, err)
	queryPrimary(t, current, "alter role shop set session_preload_libraries = missing")
	connection = alice.run(failed, "keep the URL", "app create shop --new-password")
	queryPrimary(t, current, "alter role shop reset all")
	must(t, exec.CommandContext(t.Context(), "psql", "-Xc", "revoke connect on database shop from public, shop", connection).Run())
	if alice.run(failed, "CONNECT", "app create shop --new-password") != "" {
		t.Error("`app create` has printed a URL that is refused")
	}

	// Exit status 0 means that the nodes have the change.
	for _, test := range []struct {
		change             string
		nodes, synchronous int
	}{
		{"nodes=4", 4, 0},
		{"database.durability=required database.syncReplicas=2", 4, 2},
		{"nodes=3 database.failover.mode=manual --unset database.durability --unset database.syncReplicas", 3, 0},
	} {
		alice.run(0, "", "desired set --wait "+test.change)
		r, err := c.observe(t.Context())
		must(t, err)
		if len(r.State.Members) != test.nodes || r.State.Primary.SyncReplicas != test.synchronous {
			t.Errorf("after %s, there are %d nodes and %d synchronous replicas", test.change, len(r.State.Members), r.State.Primary.SyncReplicas)
		}
	}
	_, next, _ := eng.Versions()
	alice.run(0, next, "upgrade --dry-run "+next)
	if harness.Long(t, "backups") {
		alice.run(0, "backups are on", "backups enable --yes "+repository)
		// The pattern is valid.
		copies, _ := filepath.Glob(filepath.Join(alice.home, ".config/ferryman/backups/*.key"))
		if len(copies) != 1 || exec.Command("cmp", copies[0], filepath.Join(secrets, "encryption-key")).Run() != nil {
			t.Errorf("the operator has %q, not one copy of the backups' key", copies)
		}
		alice.run(0, "full", "backups list")
		alice.run(0, "becomes the primary", "restore --to latest --dry-run")
	}
	r, err := c.observe(t.Context())
	must(t, err)
	c.Doc.Generation = r.State.Accepted.Document.Generation

	git := filepath.Join(c.Cluster.Dir, ".git")
	must(t, os.Mkdir(git, 0o700))
	alice.run(invalid, "commit it to the git repository", "desired set database.parameters.work_mem=7MB")
	must(t, os.Remove(git))

	// Keys.
	bob.run(0, "", addContext)
	bob.run(refused, "unknown or revoked", "freeze")
	alice.run(0, "", "operators add "+bob.run(0, "bob:", "operators key --name bob"))
	bob.run(0, "", "operators revoke alice")
	alice.run(refused, "revoked", "freeze")
	bob.run(refused, "your own key", "operators revoke bob")
	if out := bob.run(0, "", "status -o json"); strings.Contains(out, "clusterKey") {
		t.Error("the status has the cluster's key")
	}

	// The api-server's absence harms nothing, and the agents find it again.
	must(t, c.Cluster.Server.Process.Signal(syscall.SIGTERM))
	<-c.Cluster.Done
	bob.run(unreachable, "", "freeze")
	c.awaitWrites(t)
	must(t, c.Cluster.Serve(t.Context()))
	c.await(t, "the api-server has a report", func(model.Report) error {
		if _, out, _ := bob.try("clusters"); !strings.Contains(out, "3/3") {
			return fmt.Errorf("it shows\n%s", out)
		}
		return nil
	})
	bob.run(0, "", "nodes")
	c.checkWrites(t)

	// Without a quorum.
	c.killAgent(t, replicas[0])
	c.killAgent(t, replicas[1])
	for lost := time.Now(); ; time.Sleep(250 * time.Millisecond) {
		if _, out, _ := bob.try("clusters demo"); strings.Contains(out, primary+" has had no Raft leader") {
			if t.Logf("`clusters` shows the loss after %s:\n%s", time.Since(lost), out); strings.Contains(out, " available ") {
				t.Error("it still says that writes are available")
			}
			break
		} else if time.Since(lost) > time.Minute {
			t.Fatalf("`clusters` shows\n%s", out)
		}
	}
	bob.run(unreachable, "this is the local view of "+primary, "status")
	bob.run(0, "database system", "logs --database -n 1000 --on "+primary)
	bob.run(unreachable, "no agent on "+replicas[0], "logs --on "+replicas[0])
	bob.run(unreachable, "leader", "freeze --timeout 2s")
}
