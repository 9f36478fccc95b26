//go:build e2e

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

const (
	// sentinelPort is the port of each agent's Sentinel-compatible API.
	sentinelPort = "26379"
	masterName   = "mymaster"
)

// manualSettings returns the code that the manual gives for a Redis library, with the hosts of the
// given Sentinels.
func manualSettings(t *testing.T, library string, sentinels []string) string {
	t.Helper()
	page, err := os.ReadFile("../../docs/availability/clients.md")
	code := regexp.MustCompile("(?s)\n" + library + ":\n\n```\\w+\n(.*?)```").FindSubmatch(page)
	if code == nil {
		t.Fatalf("the manual has no settings for %s (%v)", library, err)
	}
	return regexp.MustCompile(`\bn[123]\b`).ReplaceAllStringFunc(string(code[1]), func(name string) string {
		host, _, _ := net.SplitHostPort(sentinels[name[1]-'1'])
		return host
	})
}

// startApplications starts one client for each Redis library, with the manual's settings and the
// password. They write until the test ends.
func startApplications(t *testing.T, sentinels []string) []*harness.Application {
	t.Helper()
	url := ""
	for _, literal := range regexp.MustCompile(`"(.*)"`).FindAllStringSubmatch(manualSettings(t, "go-redis", sentinels), -1) {
		url += literal[1]
	}
	options, err := goredis.ParseFailoverURL(url)
	if err != nil {
		t.Fatal(err)
	}
	options.Password = harness.Password
	client := goredis.NewFailoverClient(options)
	t.Cleanup(func() { client.Close() })
	script := func(library, before, password string) *harness.Application {
		code := strings.Replace(manualSettings(t, library, sentinels), before, before+fmt.Sprintf(password, harness.Password), 1)
		return harness.StartDriver(t, library, code)
	}
	return []*harness.Application{
		harness.StartWriter(t, "go-redis", func(ctx context.Context) error { return client.Set(ctx, "go-redis", "1", 0).Err() }),
		harness.StartWriter(t, "redis-cli", func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			return writeWithRedisCLI(ctx, sentinels)
		}),
		script("redis-py", `"mymaster",`, "password=%q,"),
		script("ioredis", `"mymaster",`, "password: %q,"),
		script("node-redis", "nodeClientOptions: {", "password: %q,"),
	}
}

// writeWithRedisCLI asks each Sentinel in turn for the primary, and writes to the first address
// that it gets.
func writeWithRedisCLI(ctx context.Context, sentinels []string) error {
	var silent []error
	for _, s := range sentinels {
		host, port, _ := net.SplitHostPort(s)
		ask, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
		out, err := exec.CommandContext(ask, "redis-cli", "-h", host, "-p", port, "sentinel", "get-master-addr-by-name", masterName).Output()
		cancel()
		at := strings.Fields(string(out))
		if err != nil || len(at) != 2 {
			silent = append(silent, fmt.Errorf("%s returned %q, %w", s, at, err))
			continue
		}
		cmd := exec.CommandContext(ctx, "redis-cli", "-h", at[0], "-p", at[1], "-e", "set", "redis-cli", "1")
		cmd.Env = append(os.Environ(), "REDISCLI_AUTH="+harness.Password)
		if out, err = cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, strings.TrimSpace(string(out)))
		}
		return nil
	}
	return errors.Join(silent...)
}

// Sentinel clients, and clients behind the shipped HAProxy configuration, resume writing after a
// switchover, a partition and a power loss. With FERRYMAN_LONG, a real Redis Sentinel cluster goes
// through the same events for comparison.
func TestRedisClientsFindThePrimary(t *testing.T) {
	l := newLAN(t)
	harness.RequireDrivers(t)
	var real *sentinelCluster
	if harness.Long(t, "comparison with Redis Sentinel") {
		real = newSentinelCluster(t, l)
	}
	file := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(file, []byte(harness.Password), 0o600); err != nil {
		t.Fatal(err)
	}
	c := newCluster(t, harness.AuthRedis{Engine: realRedis(t)}, fmt.Sprintf("%sdatabase: {password_file: %q, health_listen: \":8008\", sentinel_listen: \":%s\", sentinel_master: %s}\n",
		keepLostHosts, file, sentinelPort, masterName))
	c.failover = harness.AutomaticFailover(model.DefaultLeaseTTL.Std())
	c.Cluster.Network, c.Cluster.Address = l, l.address(apiServer)+":8000"
	c.bootstrap(t)
	db := harness.Redis("", harness.Password)
	c.visitor.Add(db.Sentinel(sentinelPort, masterName), db.LoadBalancer(healthPort))
	var sentinels []string
	c.awaitFailoverReady(t)
	for _, host := range driverHosts {
		sentinels = append(sentinels, l.address(host)+":"+sentinelPort)
	}
	ours, theirs := append(startApplications(t, sentinels), startHAProxyClient(t, l)), []*harness.Application(nil)
	if real != nil {
		theirs = startApplications(t, real.sentinels())
	}
	harness.AwaitWrites(t, "the first write", time.Now(), ours)
	harness.AwaitWrites(t, "the first write with Redis Sentinel", time.Now(), theirs)

	cluster := startReference(t, l, func(addr string) func(context.Context) error {
		client := goredis.NewClient(&goredis.Options{Addr: addr, Password: harness.Password, MaxRetries: -1, ContextTimeoutEnabled: true})
		t.Cleanup(func() { client.Close() })
		return func(ctx context.Context) error { return client.Set(ctx, "reference", "1", 0).Err() }
	})
	c.measureDrivers(t, l, cluster, ours)
	if real == nil {
		return
	}
	// With Sentinel, some clients stay connected to a partitioned primary until the fault ends.
	for _, f := range []struct {
		name   string
		strike func(primary string)
	}{
		{"partition", func(primary string) { l.cut(t, between(primary, real.others(primary)...)) }},
		{"switchover", func(string) { real.failover(t) }},
		{"host loss", func(primary string) { l.cut(t, between(primary, append(real.others(primary), clients)...)) }},
	} {
		old, began := real.settle(t), time.Now()
		f.strike(old)
		harness.Fast.Until(t, "Sentinel reports a new primary", func() error {
			if now := real.primary(t); now == "" || now == old {
				return errors.New("the primary has not changed")
			}
			return nil
		})
		l.heal(t)
		harness.AwaitWrites(t, f.name+" with Redis Sentinel", began, theirs)
	}
}

// startHAProxyClient starts HAProxy with the shipped configuration, and a client that writes
// through it.
func startHAProxyClient(t *testing.T, l lan) *harness.Application {
	t.Helper()
	startExampleHAProxy(t, l, "haproxy.cfg", "7001")
	client := goredis.NewClient(&goredis.Options{Addr: "127.0.0.1:6380", Password: harness.Password})
	t.Cleanup(func() { client.Close() })
	return harness.StartWriter(t, "go-redis, HAProxy", func(ctx context.Context) error { return client.Set(ctx, "HAProxy", "1", 0).Err() })
}
