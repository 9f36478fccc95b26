//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

func TestMajorUpgradeOfAStandbyCluster(t *testing.T) {
	withPgBackRest(t)
	policy := unencrypted(t)
	policy.VerifyEvery = model.Never
	plan := func(id string, nodes int) majorTest {
		c := prepareMajorTest(t, "")
		c.setID(t, id)
		c.Doc.Nodes, c.Doc.Backups = nodes, &policy
		c.Doc.Database.Access = []string{"host all,replication all 127.0.0.0/8 md5"}
		return c
	}
	east, west := plan("demo-east", 1), plan("demo-west", 2)
	east.bootstrapOld(t)
	source, standby := east.localCluster, west.localCluster
	source.onPrimary(t, createRows, insertRow(1))
	standby.setStandby(t, model.StandbyPolicy{Sources: databaseAddresses(source.awaitOwnBackup(t))})
	before := standby.awaitTableRows(t, "1")

	west.publishNewVersion(t)
	if m := west.awaitPhase(t, before.State.LastEvent, model.MajorFailed).State.Major; !strings.Contains(m.Reason, "upgrade the source first") {
		t.Fatalf("the standby's upgrade failed for another reason: %s", m.Reason)
	}

	if risks := east.upgrade(t).State.Major.Risks(); len(risks) != 1 || !strings.Contains(risks[0], "outside the cluster") {
		t.Errorf("the source's risks are %q", risks)
	}
	source.onPrimary(t, insertRow(2))
	before = west.awaitWith(t, longWait, "the standby reports the version that it needs", func(r model.Report) error {
		for id := range r.State.Members {
			if _, why := r.View.Nodes[id].Status.Healthy(); !strings.Contains(why, "set database.version") {
				return fmt.Errorf("%s reports %q", harness.NameOf(r, id), why)
			}
		}
		return nil
	})

	west.proceed(t)
	west.awaitPhase(t, before.State.LastEvent, model.MajorRehearsed)
	west.proceed(t)
	west.awaitWith(t, longWait, "one node serves while the other is cloned", func(r model.Report) error {
		var withData int
		for _, n := range r.View.Nodes {
			if n.Status.Services[0].Instance.Initialised {
				withData++
			}
		}
		if withData == 0 {
			t.Fatalf("no node has data\n%s", harness.EventLog(r))
		}
		if r.State.Rollout.Open() {
			return errors.New("the rollout is in progress")
		}
		return nil
	})
	source.onPrimary(t, insertRow(3))
	if n := preservedCopies(standby.awaitTableRows(t, "1 2 3")); n != 2 {
		t.Errorf("%d nodes have preserved their data, want 2", n)
	}
}
