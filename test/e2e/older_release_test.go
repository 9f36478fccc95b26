//go:build e2e

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"ferryman/internal/sandbox"
	"ferryman/model"
)

// releasedAgent is the agent of the release that this build has to get on with.
func releasedAgent(t *testing.T) string {
	t.Helper()
	program := os.Getenv("FERRYMAN_RELEASED")
	if program == "" {
		t.Skip("FERRYMAN_RELEASED names no agent made by scripts/released-agent; scripts/lab/test runs this")
	}
	return program
}

// Three agents of this build start with the data directories that those of the release left.
// Nothing is lost, and the cluster goes on.
func TestStartsFromOlderReleaseData(t *testing.T) {
	t.Parallel()
	c, was := startFromSavedCluster(t, smallDemo{})
	c.checkResumesFrom(t, was, smallDemoVersion(1))
}

// The same with Redis, of which the release had snapshots alone: each instance gets its log.
func TestRedisStartsFromOlderReleaseData(t *testing.T) {
	t.Parallel()
	eng := realRedis(t)
	c, was := startFromSavedCluster(t, eng)
	_, next, _ := eng.Versions()
	c.checkResumesFrom(t, was, next)
	for _, m := range was.State.Members {
		if logs, _ := filepath.Glob(filepath.Join(c.hostDir(m.Name), "db", "appendonlydir", "*.aof")); len(logs) == 0 {
			t.Errorf("%s has no log of commands", m.Name)
		}
	}
}

// checkResumesFrom wants the cluster to be what it was, with all that was written; then it is
// written to, and its database is upgraded.
func (c *localCluster) checkResumesFrom(t *testing.T, was savedCluster, version string) {
	r := c.await(t, "the cluster is back", func(r model.Report) error {
		if p := r.State.Primary; p.Epoch == 0 || !r.View.Nodes[p.Node].Reachable {
			return errors.New("its primary does not answer")
		}
		return c.idle()(r)
	})
	for what, pair := range map[string][2]any{
		"cluster":           {r.State.Cluster, was.State.Cluster},
		"accepted document": {r.State.Accepted, was.State.Accepted},
		"rollout":           {r.State.Rollout, was.State.Rollout},
		"earlier rollouts":  {r.State.Past, was.State.Past},
		"pause":             {r.State.Paused, was.State.Paused},
		"members":           {identities(r.State), identities(was.State)},
	} {
		if !reflect.DeepEqual(pair[0], pair[1]) {
			t.Errorf("%s: got %s\nwant %s", what, asJSON(pair[0]), asJSON(pair[1]))
		}
	}
	c.checkSavedKeys(t, was)

	c.submit(t, model.Request{Kind: model.RequestResume, By: "a test"})
	c.Writer.Start(t.Context(), "test")
	c.awaitWrites(t)
	c.setVersion(t, version)
	c.publish(t)
	c.settle(t)
	c.checkWrites(t)
	c.checkSavedKeys(t, was)
}

// checkSavedKeys wants the primary to have every key that the release was acknowledged.
func (c *localCluster) checkSavedKeys(t *testing.T, was savedCluster) {
	t.Helper()
	var keys []string
	for i := range was.Writes {
		keys = append(keys, sandbox.Key(i))
	}
	found, err := c.Cluster.Engine.Read(t.Context(), c.Writer.Instances()[0], keys)
	if err != nil {
		t.Fatal(err)
	}
	lost := 0
	for i, k := range keys {
		if found[k] != sandbox.Value(i) {
			lost++
		}
	}
	if lost > 0 || len(keys) == 0 {
		t.Errorf("of %d keys of the release %d are lost", len(keys), lost)
	}
}

// identities are what never changes of members.
func identities(s model.State) map[model.NodeID]string {
	out := map[model.NodeID]string{}
	for id, m := range s.Members {
		out[id] = fmt.Sprint(m.Name, m.Address, m.Services, m.Joined.UnixNano())
	}
	return out
}

func asJSON(v any) string {
	raw, err := json.Marshal(v)
	if err != nil {
		return err.Error()
	}
	return string(raw)
}
