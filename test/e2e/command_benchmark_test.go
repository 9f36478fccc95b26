//go:build e2e

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// TestCommandBenchmark times the everyday commands on a node and from outside, first on an empty
// cluster, and then with 300 databases, 20,000 tables and 100 logical slots.
func TestCommandBenchmark(t *testing.T) {
	operator := computer{t, builtCommand(t), t.TempDir()}
	c := newRemoteCluster(t, operator.program, operator.run(0, "alice:", "operators key --name alice"), t.TempDir())
	c.wait = harness.Wait{Timeout: 10 * time.Minute, Interval: time.Second} // for the replay of the large cluster
	c.serve(t)
	c.Doc.Database.Failover = harness.AutomaticFailover(model.DefaultLeaseTTL.Std())
	c.Doc.Rollout.StepDeadline = 0
	c.Doc.Database.Parameters = map[string]string{"wal_level": "logical", "max_replication_slots": "110"}
	c.publish(t)
	c.awaitFailoverReady(t)
	operator.run(0, "", c.addContext())
	operator.run(0, "backups are on", "backups enable --yes "+t.TempDir())
	t.Run("small", func(t *testing.T) { c.timeCommands(t, operator, "small") })

	r, err := c.observe(t.Context())
	must(t, err)
	for i := range 300 {
		queryPrimary(t, r, fmt.Sprintf("create database d%d strategy file_copy", i))
	}
	for i := range 100 {
		queryPrimary(t, r, fmt.Sprintf(`do $$ begin for i in 1..200 loop
			execute format('create table t%d_%%s (id int primary key)', i); end loop; end $$`, i))
	}
	for i := range 100 {
		queryPrimary(t, r, fmt.Sprintf("select pg_create_logical_replication_slot('s%d', 'pgoutput')", i))
	}
	// Before PostgreSQL 16, each replica restarts once to load its copies of the slots.
	c.await(t, "all nodes have the slots, and the replicas have caught up", func(r model.Report) error {
		for id, n := range r.View.Nodes {
			svc, _ := n.Status.Service(r.State.Primary.Slot)
			for i := range 100 {
				if !svc.Instance.Slots.Find(fmt.Sprint("s", i)).Usable || len(svc.Instance.Upkeep) > 0 {
					return fmt.Errorf("%s has not loaded the slot s%d", harness.NameOf(r, id), i)
				}
			}
		}
		if behind := queryPrimary(t, r, "select count(*) from pg_stat_replication where sent_lsn - replay_lsn > 0"); behind != "0" {
			return fmt.Errorf("%s replicas are behind", behind)
		}
		return nil
	})
	t.Run("large", func(t *testing.T) { c.timeCommands(t, operator, "large") })
}

func (c *localCluster) timeCommands(t *testing.T, operator computer, size string) {
	r, err := c.observe(t.Context())
	must(t, err)
	primary, file := harness.PrimaryHost(r), filepath.Join(operator.home, "desired.yaml")
	must(t, os.WriteFile(file, []byte(operator.run(0, "", "desired show")+"\n"), 0o600))
	table := fmt.Sprintf("\n%-36s %10s %10s", "", "on a node", "outside")
	for _, command := range []string{
		"status", "status -o json", "nodes", "events", "logs --database", "review", "haproxy --check-port 8008", "plan",
		"plan -f desired.yaml", "desired show", "rollout status", "rollout history", "hosts status", "backups list",
		"operators", "set-aside", "switchover --dry-run", "restore --to latest --dry-run",
	} {
		outside := command
		if strings.HasPrefix(command, "logs") || command == "set-aside" {
			outside += " --on " + primary
		}
		table += fmt.Sprintf("\n%-36s %10s %10s", command,
			operator.median(command+" --config "+filepath.Join(c.hostDir(primary), "agent.yaml")), operator.median(outside))
	}
	table += fmt.Sprintf("\n%-36s %10s %10s", "clusters", "", operator.median("clusters"))
	for _, command := range []string{"freeze", "unfreeze", "app create " + size + " --yes --network 127.0.0.0/8",
		"desired set --wait database.parameters.application_name=" + size} {
		began := time.Now()
		operator.run(0, "", command)
		table += fmt.Sprintf("\n%-36.36s %10s %10s", command, "", time.Since(began).Round(time.Millisecond))
	}
	t.Log(table)
}

// median returns the median duration of a command that succeeds, or that reports a risk or a loss.
func (o computer) median(command string) time.Duration {
	var all []time.Duration
	for range 5 {
		began := time.Now()
		_, out, code := o.try(command)
		all = append(all, time.Since(began))
		if judges := command == "review" || strings.HasPrefix(command, "review ") || strings.Contains(command, "--dry-run"); code != 0 &&
			(!judges || code != 1 && code != 4) {
			o.t.Errorf("ferryman %s exited with %d: %s", command, code, out)
			break
		}
	}
	slices.Sort(all)
	return all[len(all)/2].Round(time.Millisecond)
}
