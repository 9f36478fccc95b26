//go:build lab

package lab

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// corruptReplica rotates a replica's server log and corrupts its data files. The agent must
// diagnose the corruption, although it cannot read the systemd journal.
func (s redisCluster) corruptReplica(t *testing.T, _ *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.Replicas(before)[0]
	if groups := s.run(t, host, "id -Gn redis"); strings.Contains(groups, "systemd-journal") {
		t.Fatalf("the agent's user can read the journal: %s", groups)
	}
	preserved := len(instanceOn(before, host).SetAside)
	s.run(t, host, `journalctl --no-pager --unit=redis-server | grep -q 'Redis is starting'
systemctl stop ferryman redis-server
mv /var/log/redis/redis-server.log /var/log/redis/redis-server.log.1
for f in /var/lib/redis/dump.rdb /var/lib/redis/appendonlydir/*.rdb; do echo 'not a snapshot' >$f; done
systemctl start ferryman`)
	s.awaitWith(t, harness.Fast, host+" has preserved its corrupt files", func(r model.Report) error {
		if in := instanceOn(r, host); len(in.SetAside) == preserved {
			return fmt.Errorf("reason %q, last error %q", in.Reason, in.LastError)
		}
		return nil
	})
	s.awaitHealthy(t)
}

// pausePrimary runs CLIENT PAUSE on the primary for longer than Ferryman tolerates a hung primary.
// The primary must be neither replaced nor restarted.
func (s redisCluster) pausePrimary(t *testing.T, _ *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	if out := s.redisCLI(host, "client", "pause", "20000", "all"); out != "OK" {
		t.Fatalf("CLIENT PAUSE: %s", out)
	}
	harness.Slow.Until(t, "the status names the pause", func() error {
		if in := instanceOn(s.currentReport(t), host); !strings.Contains(in.Unobservable, "CLIENT PAUSE") {
			return errors.New(in.Reason)
		}
		return nil
	})
	if out := s.redisCLI(host, "ping"); out != "PONG" { // returns when the pause expires
		t.Errorf("PING during the pause: %s", out)
	}
	after := s.awaitHealthy(t)
	if after.State.Primary.Epoch != before.State.Primary.Epoch ||
		harness.StartID(t, after, host) != harness.StartID(t, before, host) {
		t.Errorf("the paused primary was replaced or restarted\n%s", harness.EventLog(after))
	}
}
