//go:build lab

package lab

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"ferryman/agent/plan/assess"
	"ferryman/agent/state/proof"
	"ferryman/internal/wait"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// smallDiskUnits is where the hosts' image gets its small disk from, before any server starts.
const smallDiskUnits = "/run/lab/.template/etc/systemd/system/systemd-tmpfiles-setup.service.d"

// createOnSmallDisks runs the commands that create a cluster. Its hosts have one small file system,
// /small, for the agent and for the database in /var/lib/DIR.
func (s *provisionedCluster) createOnSmallDisks(t *testing.T, size, dir, commands string) {
	t.Helper()
	unit := "[Service]\nExecStartPost=sh -ec 'mkdir /small; mount -t tmpfs -o size=" + size + ",mode=755 small /small; cd /var/lib; " +
		"for d in ferryman " + dir + "; do mkdir -p $$d; cp -a $$d /small; mount --bind /small/$$d $$d; done'\n"
	if err := errors.Join(os.MkdirAll(smallDiskUnits, 0o755), os.WriteFile(smallDiskUnits+"/disk.conf", []byte(unit), 0o644)); err != nil {
		t.Fatal(err)
	}
	s.setUpServer(t, "/usr/local/bin/provisioner")
	s.operate(t, strings.TrimSpace(commands)+" --set rollout.bake=1s --set rollout.minHealthy=1s")
	t.Cleanup(func() { _ = os.RemoveAll(smallDiskUnits) })
}

// outgrowDisks fills the disks, runs fault on all hosts, crashes their agents, and follows the
// guide. The application keeps calling load until a new host is the primary.
func (s *provisionedCluster) outgrowDisks(t *testing.T, fault string, load func(context.Context) error) {
	t.Helper()
	if err := os.RemoveAll(smallDiskUnits); err != nil { // new hosts are larger
		t.Fatal(err)
	}
	old := s.hosts(t)
	s.onEach(t, "for i in $(seq 30); do find /small -name '*ballast' -size +127M | grep . && exit; sleep 1; done; df; exit 1", old...)
	ctx, stop := context.WithCancel(t.Context())
	var loader sync.WaitGroup
	defer loader.Wait()
	defer stop()
	loader.Go(func() {
		for wait.Sleep(ctx, 500*time.Millisecond) {
			bounded, cancel := context.WithTimeout(ctx, 5*time.Second)
			_ = load(bounded) // it fails while the disks are full
			cancel()
		}
	})
	s.awaitOutput(t, "api", "status", `will be full in about \w+ at the present rate; .*(?s:.*)provisioning.template=`)

	s.onEach(t, "cat /dev/zero 2>&1 >/small/grown | grep 'No space left'; "+fault+
		"; cat /dev/zero 2>&1 >>/small/grown | grep 'No space left'; systemctl kill -s KILL ferryman", old...)
	harness.Slow.ForReport(t, "all nodes are failing", s.status, func(r model.Report) error {
		for id, m := range r.State.Members {
			if since := r.View.Nodes[id].DownSince; since.IsZero() || r.Time.Sub(since) < 20*time.Second {
				return fmt.Errorf("%s has been down since %v", m.Name, since)
			}
		}
		if assess.Writes(r).Status == model.WritesAvailable {
			return errors.New("writes are available")
		}
		return nil
	})
	s.operate(t, "ferryman status || true")
	if r, err := s.status(t.Context()); err != nil || len(r.State.Failovers) > 0 {
		t.Errorf("there were failovers to full disks at %v (%v)", r.State.Failovers, err)
	}

	began := time.Now()
	s.operate(t, s.guide(t, "When the disks fill up")[0])
	harness.Slow.ForReport(t, "a new host is the primary", s.status, harness.Holds(func(r model.Report) bool {
		return !strings.Contains(strings.Join(old, " "), harness.PrimaryHost(r))
	}))
	s.awaitWrite(t)
	t.Logf("writes were back on a new host after %s", time.Since(began).Round(time.Second))
	stop()
	r := s.awaitReplaced(t, old...)
	t.Logf("%v were replaced in %s", old, time.Since(began).Round(time.Second))
	s.operate(t, "ferryman events | tail -n 150")
	zones := map[string]bool{}
	for _, m := range r.State.Members {
		zones[m.Zone] = true
	}
	if len(zones) != len(old) {
		t.Errorf("the new hosts are only in the zones %v", zones)
	}
	if why := proof.FailoverSuspension(r.State, r.Time); why != "" {
		t.Error(why)
	}
	s.awaitWrite(t)
}

func TestFullDisksOfPostgreSQL(t *testing.T) {
	s := newProvisionedCluster(t, "orders")
	commands := strings.Split(s.guide(t, "Create the cluster")[0], "\n")
	s.createOnSmallDisks(t, "900M", "postgresql", commands[1])
	s.operate(t, commands[2])
	query, _ := s.application(t)
	for _, table := range []string{"orders (n int primary key)", "bulk (n int, filler char(1000))"} {
		if _, err := query(t.Context(), "create table "+table); err != nil {
			t.Fatal(err)
		}
	}
	s.startWrites(t, func(ctx context.Context, row int) error {
		_, err := query(ctx, fmt.Sprintf("insert into orders values (%d)", row))
		return err
	})
	s.outgrowDisks(t, "pkill -KILL -u postgres -x postgres", func(ctx context.Context) error {
		_, err := query(ctx, "insert into bulk select generate_series(1, 1000), ''")
		return err
	})
	s.checkRows(t, func(ctx context.Context) ([]string, error) { return query(ctx, "table orders") })
}

func TestFullDisksOfRedis(t *testing.T) {
	s := newProvisionedCluster(t, "cache")
	s.createOnSmallDisks(t, "900M", "redis", s.guide(t, "Redis and NDB Cluster")[0])
	do := s.redisClient(t)
	s.startWrites(t, func(ctx context.Context, row int) error { return do(ctx, "sadd", "rows", row).Err() })
	filler := strings.Repeat("x", 300<<10)
	// Redis survives a full disk. A crash could lose writes, for which the old hosts would be kept.
	s.outgrowDisks(t, "true", func(ctx context.Context) error { return do(ctx, "set", "bulk", filler).Err() })
	s.checkRows(t, func(ctx context.Context) ([]string, error) { return do(ctx, "smembers", "rows").StringSlice() })
}

// redisClient returns a function that runs a command on a new connection to the cluster cache.
func (s *provisionedCluster) redisClient(t *testing.T) func(context.Context, ...any) *goredis.Cmd {
	authorities := x509.NewCertPool()
	authorities.AppendCertsFromPEM([]byte(s.file(t, "cache-ca.pem")))
	password := s.file(t, "cache-password")
	return func(ctx context.Context, args ...any) *goredis.Cmd {
		dialer := &tls.Dialer{NetDialer: &net.Dialer{Resolver: labResolver}, Config: &tls.Config{RootCAs: authorities}}
		client := goredis.NewClient(&goredis.Options{Addr: "cache." + dnsZone + ":6379", Password: password, MaxRetries: -1,
			Dialer: dialer.DialContext})
		defer client.Close()
		return client.Do(ctx, args...)
	}
}
