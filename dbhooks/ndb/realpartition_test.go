package ndb

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/model"
)

func TestRealLoserOfArbitrationWaits(t *testing.T) {
	partition := newPartitioner(t)
	timeouts := map[string]string{"StartPartialTimeout": "1000", "StartPartitionedTimeout": "1000"}
	defaults := ""
	for name, value := range timeouts {
		defaults += name + "=" + value + "\n"
	}
	c := newHandmadeCluster(t, defaults)
	for name, value := range timeouts {
		c.parameters["data/"+name] = value
	}

	c.step("a cluster that allows partitioned starts is adopted without a restart")
	for _, id := range []int{1, 2, 49} {
		c.awaitStatus(id, func(in model.Instance) bool { return in.Healthy })
	}
	c.change(func() { c.topology.Created, c.topology.Adopted = true, true })
	for _, id := range []int{49, 1, 2} {
		if c.succeed(id, model.OpConfigure, model.Args{}).RestartNeeded {
			t.Errorf("node %d needs a restart", id)
		}
		c.expectNeeds("", id)
	}
	if warnings := c.status(49).Warnings; !strings.Contains(fmt.Sprint(warnings), "StartPartitionedTimeout") {
		t.Errorf("warnings: %q", warnings)
	}

	c.step("global checkpoints complete, so that no node repeats its initial start")
	checkpoints := map[string]bool{}
	c.await(func() error {
		sysfile, err := os.ReadFile(c.nodes[1].cfg.Dir + "/ndb_1_fs/D1/DBDIH/P0.sysfile")
		if checkpoints[string(sysfile)] = true; len(checkpoints) < 5 {
			return errors.Join(errors.New("too few have completed"), err)
		}
		return nil
	})

	c.step("the loser of the arbitration is restarted, and waits for the winner")
	partition(c, "add")
	loser := 0
	c.await(func() error {
		select {
		case <-c.nodes[1].exited:
			loser = 1
		case <-c.nodes[2].exited:
			loser = 2
		default:
			return errors.New("both data nodes are running")
		}
		return nil
	})
	clusterLog := func() string {
		text, _ := os.ReadFile(c.nodes[49].cfg.Dir + "/output")
		return string(text)
	}
	before := len(clusterLog())
	c.launch(loser)
	c.await(func() error {
		log := clusterLog()[before:]
		if strings.Contains(log, "Start potentially partitioned") || c.status(loser).Healthy {
			t.Fatalf("node %d has formed a second cluster:\n%s", loser, log)
		}
		if strings.Contains(log, "Initial start") {
			t.Fatalf("node %d has not recovered from its files:\n%s", loser, log)
		}
		if !strings.Contains(log, "Waiting for non partitioned start") {
			return fmt.Errorf("node %d has not decided yet:\n%s", loser, log)
		}
		return nil
	})

	c.step("the losing node rejoins when the partition heals")
	partition(c, "del")
	c.awaitHealthy(loser)
}

func TestRealPartialStart(t *testing.T) {
	c := newEmptyCluster(t)
	c.parameters["data/StartPartialTimeout"] = "1000"
	c.place(model.StageActive, 49, 1, 2, sqlID)
	for _, role := range product.NDB.Tiers() {
		c.startAll(role)
	}
	c.change(func() { c.topology.Created = true })
	c.write(10)
	c.await(func() error { // a backup completes only when the rows are on disk
		return c.management().StartBackup(t.Context(), 0)
	})

	c.step("after a power loss, a data node waits for its peer and the status names the remedy")
	c.kill(1, 2, sqlID)
	outage := time.Now()
	c.launch(1)
	c.awaitStatus(1, func(in model.Instance) bool {
		return in.Healthy || strings.Contains(fmt.Sprint(in.Warnings), "ferryman partial-start")
	})

	c.step("a peer without its files does not end the data node's wait")
	files := filepath.Join(c.nodes[2].cfg.Dir, "ndb_2_fs")
	must(t, os.Rename(files, files+".unmounted"))
	_, err := c.nodes[2].Command(t.Context(), c.releases[0])
	expectError(t, err, "ferryman partial-start")
	must(t, os.Rename(files+".unmounted", files))

	c.step("with the operator's consent the data node starts alone, with all rows")
	must(t, c.nodes[1].Engine.(*dataNode).PartialStart(t.Context(), func(absent string, saved time.Time) bool {
		return strings.HasPrefix(absent, "data node 2 on ") && saved.Before(outage)
	}))
	<-c.nodes[1].exited
	c.start(1)
	c.start(sqlID)
	c.write(10)
	c.expectNeeds("", 1)

	c.step("the peer returns after all, and the consent ends with a restart")
	c.start(2)
	c.expectNeeds(model.NeedsRestart, 1)
	c.stop(1)
	c.write(1)
	c.launch(1)
	if args := fmt.Sprint(c.nodes[1].cmd.Args); strings.Contains(args, "nowait") {
		t.Errorf("the next start has the arguments %s", args)
	}
}
