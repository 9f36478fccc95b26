//go:build lab

package lab

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// redisCluster is a lab whose hosts run Redis.
type redisCluster struct{ labCluster }

func newRedisCluster(t *testing.T) redisCluster {
	t.Helper()
	return redisCluster{newLabCluster(t)}
}

// hostFiles are what a person writes on each host of a database, beside the
// packages: as docs/start/install.md has it. NAME and ADDRESS are the host's.
var hostFiles = map[string]string{
	"/etc/ferryman/agent.yaml": `node: {name: NAME, address: "NAME:7440"}
join: ["n1:7440", "n2:7440", "n3:7440"]
source: {url: "http://api:7480"}
database: {engine: redis, address: "ADDRESS:6379", data_dir: /var/lib/redis, password_file: /etc/ferryman/password, supervisor: systemd, unit: redis-server.service}
`,
	"/etc/ferryman/password": harness.Password + "\n", // without one, Redis lets in nobody from another host
}

// installStopped installs Debian's packages of Redis, and has nothing of it run.
func installStopped(packages string) string {
	return aptInstall + packages + " && systemctl stop redis-server && rm -f /var/lib/redis/*"
}

// bootstrapRedis makes all hosts a cluster with an api-server.
func (s redisCluster) bootstrapRedis(t *testing.T) {
	t.Helper()
	s.installAPIServer(t, serverFiles)
	s.run(t, "api", startServer)
	s.installRedisCluster(t, installStopped("redis-server"), hostFiles)
}

// installRedisCluster makes hosts a cluster, one after the other, as a person does, and says
// how long that took until they vote. Redis is how they come by their databases.
func (s redisCluster) installRedisCluster(t *testing.T, redis string, files map[string]string) {
	t.Helper()
	var databases sync.WaitGroup
	for _, h := range labHosts {
		databases.Go(func() {
			if out, err := s.try(h, "sh", "-euc", redis); err != nil {
				t.Errorf("%s: %v: %s", h, err, out)
			}
		})
	}
	databases.Wait()
	file, began := deb(t), map[string]time.Time{}
	voted := s.watchVoters(t)
	for _, h := range labHosts {
		s.copy(t, h, "/srv/ferryman.deb", file)
		token := ""
		if h != labHosts[0] {
			token = s.run(t, labHosts[0], "timeout 30 sh -c 'until ferryman certs token 2>/dev/null; do sleep 0.1; done'") // it elects itself first
		}
		began[h] = time.Now()
		s.run(t, h, aptInstall+"/srv/ferryman.deb >/dev/null 2>&1")
		s.put(t, h, files)
		s.run(t, h, `chgrp -R ferryman /etc/ferryman; chmod -R go-w /etc/ferryman
			ferryman setup >/dev/null`)
		if token == "" {
			s.run(t, h, "runuser -u redis -- ferryman init orders && systemctl enable --now ferryman")
		} else {
			s.run(t, h, "echo '"+token+"' | runuser -u redis -- ferryman join && systemctl enable --now ferryman")
		}
	}
	votes := voted()
	for _, h := range labHosts {
		t.Logf("%s votes %s after its apt install began", h, votes[h].Sub(began[h]).Round(10*time.Millisecond))
	}
	last := slices.MaxFunc(slices.Collect(maps.Values(votes)), time.Time.Compare)
	t.Logf("all %d vote %s after the first apt install began", len(votes), last.Sub(began[labHosts[0]]).Round(10*time.Millisecond))
}

// watchVoters sees who votes and has caught up. What it returns waits until all do.
func (s redisCluster) watchVoters(t *testing.T) func() map[string]time.Time {
	t.Helper()
	votes, all := map[string]time.Time{}, make(chan struct{})
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	go func() {
		defer close(all)
		for ; len(votes) < len(labHosts) && ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
			r, err := s.report(ctx)
			if err != nil {
				continue
			}
			for id, m := range r.State.Members {
				if _, known := votes[m.Name]; !known && r.View.Raft[id] == model.Voter && r.View.Nodes[id].CaughtUp {
					votes[m.Name] = time.Now()
				}
			}
		}
	}()
	return func() map[string]time.Time {
		<-all
		cancel()
		if len(votes) < len(labHosts) {
			t.Fatalf("only these vote: %v", votes)
		}
		return votes
	}
}

// runWriteScenarios has scenes follow each other until one fails, and judges what was written
// in all of them.
func (s redisCluster) runWriteScenarios(t *testing.T, rec *harness.Recorder, scenarios []writeScenario) {
	t.Helper()
	for _, one := range scenarios {
		if !t.Run(one.name, func(t *testing.T) { one.run(t, rec) }) {
			return
		}
	}
	rec.Verify(t, s.awaitHealthy(t), harness.AuthRedis{})
}

// redisCLI asks the database of a host from within.
func (s redisCluster) redisCLI(host string, args ...string) string {
	out, _ := s.try(host, append([]string{"env", "REDISCLI_AUTH=" + harness.Password, "redis-cli", "-h", host}, args...)...)
	return strings.TrimSpace(out)
}
