//go:build e2e

package e2e

import (
	"testing"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

func TestRedisBootstrapWithSmallerMaxmemory(t *testing.T) {
	t.Parallel()
	repository := model.Repository{Path: t.TempDir(), Unencrypted: true}
	create := func(maxmemory string, bootstrap *model.BackupBootstrap) *localCluster {
		c := newCluster(t, realRedis(t), keepLostHosts)
		c.serve(t)
		c.Doc.Nodes, c.Doc.Database.Failover = 1, model.FailoverPolicy{}
		c.Doc.Database.Parameters = map[string]string{"maxmemory": maxmemory, "maxmemory-policy": "allkeys-lru"}
		c.Doc.Backups = &model.BackupPolicy{Repository: repository, Bootstrap: bootstrap}
		c.publish(t)
		return c
	}
	source := create("64mb", nil)
	r := source.settle(t)
	redisCommand(t, r, r.State.Primary.Node, "eval", "for i = 1, 100 do redis.call('setrange', i, 1e5, 'x') end return 0", 0)
	last := source.settle(t).State.LastStep
	source.submit(t, model.Request{Kind: model.RequestBackup, By: "a test"})
	source.awaitSuccess(t, model.OpBackupCreate, last)
	source.killHost(t, harness.PrimaryHost(r))

	c := create("4mb", &model.BackupBootstrap{})
	c.await(t, "the event that explains the refusal", harness.EventContains("raise maxmemory"))
	c.Doc.Database.Parameters["maxmemory"] = "64mb"
	c.publish(t)
	r = c.settle(t)
	if keys := redisCommand(t, r, r.State.Primary.Node, "dbsize"); keys != "100" {
		t.Errorf("the new cluster has %s keys, want 100", keys)
	}
}
