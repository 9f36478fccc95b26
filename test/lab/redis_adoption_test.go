//go:build lab

package lab

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"ferryman/agent/identity"
	"ferryman/test/internal/harness"
)

// existingRedisConfig is the redis.conf of an existing installation, with extra databases, TLS
// only, and ACL users.
const existingRedisConfig = `bind 0.0.0.0
port 0
tls-port 6379
tls-ca-cert-file /etc/redis/tls/ca.crt
tls-cert-file /etc/redis/tls/redis.crt
tls-key-file /etc/redis/tls/redis.key
tls-replication yes
databases 32
maxmemory 64mb
maxmemory-policy noeviction
dir /var/lib/redis
user default off
user ferryman on ">` + harness.Password + `" +@admin +@connection +info +time
user app on >of-the-application ~* &* +@all -@admin -@dangerous
`

// database20 is where the application keeps its data.
const database20 = 20

// redisApp is an application that writes continuously to whichever node accepts writes. It logs in
// as an ACL user that predates the cluster.
type redisApp struct {
	tlsConfig      *tls.Config
	clients        map[string]*goredis.Client
	cancel         context.CancelFunc
	work           sync.WaitGroup
	followsPrimary atomic.Bool // off at first, when the other hosts briefly run unrelated servers

	mu         sync.Mutex
	acked      []string // keys
	last       time.Time
	longestGap time.Duration // the longest time without a write
	lastErr    error
}

func newRedisApp(t *testing.T, secure *tls.Config) *redisApp {
	t.Helper()
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	a := &redisApp{tlsConfig: secure, cancel: cancel, clients: map[string]*goredis.Client{}}
	for _, h := range labHosts {
		a.clients[h] = goredis.NewClient(&goredis.Options{Addr: addressOf(h) + ":6379", Username: "app", Password: "of-the-application", DB: database20, TLSConfig: secure,
			PoolSize: 1, MaxRetries: -1, DialTimeout: time.Second, ReadTimeout: time.Second, ContextTimeoutEnabled: true, DisableIdentity: true})
	}
	a.work.Go(func() { a.write(ctx) })
	t.Cleanup(a.stop)
	return a
}

func (a *redisApp) stop() {
	a.cancel()
	a.work.Wait()
}

func (a *redisApp) write(ctx context.Context) {
	at := labHosts[0]
	for n := 0; ctx.Err() == nil; n++ {
		key := fmt.Sprint("adopted:", n)
		err := a.clients[at].Set(ctx, key, key, 0).Err()
		a.mu.Lock()
		if a.lastErr = err; err == nil {
			if now := time.Now(); len(a.acked) > 0 {
				a.longestGap = max(a.longestGap, now.Sub(a.last))
			}
			a.acked, a.last = append(a.acked, key), time.Now()
		}
		a.mu.Unlock()
		if err != nil && a.followsPrimary.Load() {
			at = labHosts[(slices.Index(labHosts, at)+1)%len(labHosts)]
		}
		if err != nil {
			time.Sleep(5 * time.Millisecond)
		}
	}
}

// gap returns the longest write downtime since the last call, and the number of writes so far.
func (a *redisApp) gap() (gap time.Duration, writes int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	gap, a.longestGap = a.longestGap, 0
	return gap, len(a.acked)
}

// verify stops the application, and checks that a node has every acknowledged write.
func (a *redisApp) verify(t *testing.T, host string) {
	t.Helper()
	a.stop()
	if len(a.acked) < 1000 {
		t.Errorf("only %d writes were acknowledged; the last error: %v", len(a.acked), a.lastErr)
	}
	var missing []string
	for part := range slices.Chunk(a.acked, 1000) {
		values, err := a.clients[host].MGet(t.Context(), part...).Result()
		if err != nil {
			t.Fatal(err)
		}
		for i, v := range values {
			if v != part[i] {
				missing = append(missing, part[i])
			}
		}
	}
	if len(missing) > 0 {
		t.Errorf("%d of %d acknowledged writes are missing on %s, from %s to %s", len(missing), len(a.acked), host, missing[0], missing[len(missing)-1])
	}
}

// newTLSFiles returns the TLS files for the servers, and a matching client configuration.
func newTLSFiles(t *testing.T) (files map[string]string, client *tls.Config) {
	t.Helper()
	ca, err := identity.CreateCA("databases-00000000")
	if err != nil {
		t.Fatal(err)
	}
	secret, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := ca.Issue("redis", []string{"redis"}, secret.Public(), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := x509.MarshalPKCS8PrivateKey(secret)
	if err != nil {
		t.Fatal(err)
	}
	key := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: raw})
	own, err := tls.X509KeyPair(cert, key)
	if err != nil {
		t.Fatal(err)
	}
	client = &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "redis", Certificates: []tls.Certificate{own}}
	client.RootCAs.AppendCertsFromPEM(ca.CertPEM())
	return map[string]string{"/etc/redis/tls/ca.crt": string(ca.CertPEM()), "/etc/redis/tls/redis.crt": string(cert), "/etc/redis/tls/redis.key": string(key)}, client
}

// TestRedisAdoptionUnderWrites adopts a customized Redis server while a client writes to it.
func TestRedisAdoptionUnderWrites(t *testing.T) {
	s := newRedisCluster(t)
	s.installAPIServer(t, serverFiles)
	s.run(t, "api", startServer)
	files, client := newTLSFiles(t)
	files["/etc/redis/redis.conf"] = existingRedisConfig
	for _, h := range labHosts {
		s.put(t, h, files)
	}
	s.put(t, labHosts[0], map[string]string{"/etc/redis/serves": ""})
	app := newRedisApp(t, client)
	// Redis keeps running on the first host. On the others it is stopped and emptied.
	start := aptInstall + `-o Dpkg::Options::=--force-confold redis-server >/dev/null && chown -R redis:redis /etc/redis
		if [ ! -e /etc/redis/serves ]; then systemctl stop redis-server; rm -f /var/lib/redis/*; fi`
	agents := maps.Clone(hostFiles)
	agents["/etc/ferryman/agent.yaml"] = strings.Replace(hostFiles["/etc/ferryman/agent.yaml"], "engine: redis,",
		"engine: redis, config_file: /etc/redis/redis.conf, username: ferryman, tls_ca_file: /etc/redis/tls/ca.crt, tls_cert_file: /etc/redis/tls/redis.crt, tls_key_file: /etc/redis/tls/redis.key, tls_server_name: redis,", 1)
	s.installRedisCluster(t, start, agents)
	app.followsPrimary.Store(true)

	const process = "systemctl show --value --property=MainPID redis-server"
	before := s.run(t, labHosts[0], process)
	s.awaitWith(t, harness.Fast, "the existing database is detected", harness.WaitsWith("foreign-data"))
	gap, writes := app.gap()
	t.Logf("until it was adopted, %d writes; at most %s without one", writes, gap)
	t.Log(s.ferryman(t, labHosts[0], "adopt "+labHosts[0]+" --dry-run"))
	s.ferryman(t, labHosts[0], "adopt "+labHosts[0])
	r := s.awaitHealthy(t)
	if now := s.run(t, labHosts[0], process); now != before || harness.PrimaryHost(r) != labHosts[0] {
		t.Errorf("after the adoption the primary is process %s on %s; want %s on %s", now, harness.PrimaryHost(r), before, labHosts[0])
	}
	gap, writes = app.gap()
	t.Logf("adopted after %d writes; at most %s without one", writes, gap)

	// The next restart applies the cluster's configuration, and keeps the existing settings.
	processes := map[string]string{}
	for _, h := range labHosts {
		processes[h] = s.run(t, h, process)
	}
	s.ferryman(t, labHosts[0], "restart")
	for _, h := range append(slices.Clone(labHosts[1:]), labHosts[0]) { // the primary last
		harness.Fast.Until(t, "the database of "+h+" was restarted", func() error {
			if now := s.run(t, h, process); now == processes[h] || now == "0" {
				return errors.New("not yet")
			}
			return nil
		})
	}
	r = s.awaitHealthy(t)
	gap, writes = app.gap()
	t.Logf("restarted after %d writes; at most %s without one", writes, gap)
	app.verify(t, harness.PrimaryHost(r))
}
