//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"ferryman/test/internal/harness"
)

// sentinelCluster is three hosts with Redis and the real Sentinel, configured so that a partitioned
// primary stops accepting writes before a replica is promoted.
type sentinelCluster struct {
	lan
	hosts []string
}

func newSentinelCluster(t *testing.T, l lan) *sentinelCluster {
	t.Helper()
	w := &sentinelCluster{lan: l, hosts: []string{"n7", "n8", "n9"}}
	dir := t.TempDir()
	tm := harness.SentinelSafe
	for _, host := range w.hosts {
		if _, _, err := l.Add(host); err != nil {
			t.Fatal(err)
		}
		first := l.address(w.hosts[0])
		redis := fmt.Sprintf("bind %s\nport 6379\nrequirepass %q\nmasterauth %[2]q\nsave \"\"\nrepl-diskless-sync-delay 0\nmin-replicas-to-write %d\nmin-replicas-max-lag %d\n",
			l.address(host), harness.Password, tm.MinReplicas, tm.MinReplicasMaxLag)
		if host != w.hosts[0] {
			redis += "replicaof " + first + " 6379\n"
		}
		sentinel := fmt.Sprintf("bind %[1]s\nport %[2]s\nprotected-mode no\nsentinel monitor %[3]s %[4]s 6379 2\nsentinel auth-pass %[3]s %[5]q\nsentinel down-after-milliseconds %[3]s %[6]d\nsentinel failover-timeout %[3]s %[7]d\n",
			l.address(host), sentinelPort, masterName, first, harness.Password, tm.DownAfter.Milliseconds(), tm.FailoverTimeout.Milliseconds())
		for program, conf := range map[string]string{"redis-server": redis, "redis-sentinel": sentinel} {
			at := filepath.Join(dir, host, program)
			path := filepath.Join(at, "conf")
			if err := errors.Join(os.MkdirAll(at, 0o700), os.WriteFile(path, fmt.Appendf(nil, "dir %s\nlogfile %s\n%s", at, filepath.Join(at, "log"), conf), 0o600)); err != nil {
				t.Fatal(err)
			}
			enter := append(l.Enter(host), program, path)
			cmd := exec.Command(enter[0], enter[1:]...)
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
		}
	}
	return w
}

func (w *sentinelCluster) sentinels() (all []string) {
	for _, host := range w.hosts {
		all = append(all, w.address(host)+":"+sentinelPort)
	}
	return all
}

func (w *sentinelCluster) others(host string) []string {
	return slices.DeleteFunc(slices.Clone(w.hosts), func(h string) bool { return h == host })
}

// ask sends a SENTINEL command to one host.
func (w *sentinelCluster) ask(t *testing.T, host string, args ...any) (any, error) {
	c := goredis.NewClient(&goredis.Options{Addr: w.address(host) + ":" + sentinelPort, Protocol: 2, DisableIdentity: true, MaxRetries: -1, DialTimeout: harness.WriteTimeout, ReadTimeout: harness.WriteTimeout})
	defer c.Close()
	return c.Do(t.Context(), append([]any{"sentinel"}, args...)...).Result()
}

// primary returns the host that a majority of Sentinels report as the primary, or "".
func (w *sentinelCluster) primary(t *testing.T) string {
	votes := map[string]int{}
	for _, host := range w.hosts {
		answer, err := w.ask(t, host, "get-master-addr-by-name", masterName)
		if at, ok := answer.([]any); err == nil && ok && len(at) == 2 {
			for _, h := range w.hosts {
				if w.address(h) == at[0] {
					votes[h]++
				}
			}
		}
	}
	for host, n := range votes {
		if n >= 2 {
			return host
		}
	}
	return ""
}

// settle waits until every Sentinel sees a healthy primary, two replicas and two other Sentinels.
// It returns the primary's host.
func (w *sentinelCluster) settle(t *testing.T) string {
	t.Helper()
	harness.Fast.Until(t, "Redis and its Sentinels are healthy", func() error {
		time.Sleep(50 * time.Millisecond)
		for _, host := range w.hosts {
			m, err := harness.RedisMap(w.ask(t, host, "master", masterName))
			if err != nil {
				return err
			}
			if m["flags"] != "master" || m["num-slaves"] != "2" || m["num-other-sentinels"] != "2" {
				return fmt.Errorf("%s sees a primary that is %s, %s replicas, %s others", host, m["flags"], m["num-slaves"], m["num-other-sentinels"])
			}
			list, err := w.ask(t, host, "replicas", masterName)
			if err != nil {
				return err
			}
			for _, one := range list.([]any) {
				if r, err := harness.RedisMap(one, nil); err != nil || r["flags"] != "slave" || r["master-link-status"] != "ok" || r["master-host"] != m["ip"] {
					return fmt.Errorf("%s sees a replica that is %s of %s, link %s (%v)", host, r["flags"], net.JoinHostPort(r["master-host"], r["master-port"]), r["master-link-status"], err)
				}
			}
		}
		return nil
	})
	return w.primary(t)
}

// failover starts a planned failover.
func (w *sentinelCluster) failover(t *testing.T) {
	t.Helper()
	if answer, err := w.ask(t, w.hosts[0], "failover", masterName); err != nil {
		t.Fatalf("%v: %s", err, strings.TrimSpace(fmt.Sprint(answer)))
	}
}
