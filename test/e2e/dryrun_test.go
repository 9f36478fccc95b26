//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// awaitOutput repeats a command on a host until it exits with code and prints want.
func (c *localCluster) awaitOutput(t *testing.T, cli, host string, code int, want string, args ...string) {
	t.Helper()
	harness.Fast.Until(t, strings.Join(args, " "), func() error {
		cmd := exec.CommandContext(t.Context(), cli, append(args, "--socket", c.Cluster.Socket(host))...)
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != code || !strings.Contains(string(out), want) {
			return fmt.Errorf("%v; want exit code %d and %q in:\n%s", err, code, want, out)
		}
		t.Logf("%v:\n%s", args, out)
		return nil
	})
}

// writeNextDocument writes the next generation of the desired state, with a change, to a file.
func (c *localCluster) writeNextDocument(t *testing.T, change func(*model.Document)) string {
	t.Helper()
	doc, path := c.Doc, filepath.Join(t.TempDir(), "next.json")
	doc.Generation++
	change(&doc)
	if err := os.WriteFile(path, []byte(asJSON(doc)), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// Dry runs and `restart` report problems that are visible only on the database hosts, and stop no
// process.
func TestRedisDryRunsReportBlockers(t *testing.T) {
	t.Parallel()
	const refused = 4
	cli, dir := harness.BuildAgent(t, "0.1.0-dev"), t.TempDir()
	config, users := filepath.Join(dir, "redis.conf"), filepath.Join(dir, "users.acl")
	if err := errors.Join(os.WriteFile(config, []byte("aclfile "+users+"\n"), 0o600), os.WriteFile(users, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	c := newClusterWithAgent(t, realRedis(t), cli, fmt.Sprintf("database: {config_file: %q}\n", config))
	c.bootstrap(t)
	before := c.settle(t)
	replica := harness.Replicas(before)[0]
	expect := func(code int, want string, args ...string) {
		t.Helper()
		c.awaitOutput(t, cli, harness.PrimaryHost(before), code, want, args...)
	}

	expect(0, replica+" would replace", "switchover", replica, "--dry-run")
	redisCommand(t, before, before.State.Primary.Node, "acl", "setuser", "app", "on", ">secret", "~*", "+@all")
	expect(refused, "ACL SETUSER", "switchover", replica, "--dry-run")
	redisCommand(t, before, before.State.Primary.Node, "acl", "deluser", "app")

	withParameter := func(name string) string {
		return c.writeNextDocument(t, func(d *model.Document) { d.Database.Parameters = map[string]string{name: "20"} })
	}
	expect(0, "parameters will be applied", "plan", "--file", withParameter("hz"))
	expect(refused, "blocked: the preflight check on "+replica, "plan", "--file", withParameter("no-such-parameter"))
	expect(refused, "cannot load the RDB format", "plan", "--file", c.writeNextDocument(t, func(d *model.Document) {
		old := model.Archive{URL: "http://" + c.Cluster.Address + "/redis-6.2.0.tar.gz", SHA256: strings.Repeat("1", 64), Size: 1}
		d.Database.Version, d.Releases = "6.2.0", map[string]model.Release{"redis/6.2.0": {Archive: &old}}
	}))

	if err := os.Rename(users, users+".moved"); err != nil {
		t.Fatal(err)
	}
	c.await(t, "the warning", func(r model.Report) error {
		if in := harness.StatusOf(t, r, replica).Services[0].Instance; !strings.Contains(fmt.Sprint(in.Warnings), "users.acl") {
			return fmt.Errorf("the warnings are %q", in.Warnings)
		}
		return nil
	})
	expect(refused, "Redis could not start again", "restart", replica)
	if steps := stepsSince(c.settle(t), before.State.LastStep); len(steps) > 0 {
		t.Errorf("dry runs and a refused restart caused steps: %v", steps)
	}
	if err := os.Rename(users+".moved", users); err != nil {
		t.Fatal(err)
	}
	expect(0, "is complete", "restart", replica)
	c.checkWrites(t)
}
