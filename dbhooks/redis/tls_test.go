package redis_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	goredis "github.com/redis/go-redis/v9"

	"ferryman/dbhooks"
	"ferryman/dbhooks/conformance"
	"ferryman/dbhooks/redis"
	"ferryman/model"
)

// With TLS-only ports for clients and replicas, switchovers in both directions keep every write and
// every replica.
func TestSwitchoverOverTLS(t *testing.T) {
	t.Parallel()
	program := server(t)
	ca, cert, key := certify(t, t.TempDir())
	pair, err := tls.LoadX509KeyPair(cert, key)
	if err != nil {
		t.Fatal(err)
	}
	open := func(cfg dbhooks.Config) *goredis.Client {
		return goredis.NewClient(&goredis.Options{Addr: cfg.Address, Password: "secret", Protocol: 2, DisableIdentity: true, ContextTimeoutEnabled: true, MaxRetries: -1,
			TLSConfig: &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{pair}}}) // the agent checks the server's
	}
	s := suite(program)
	s.New = func(cfg dbhooks.Config) dbhooks.Engine {
		_, port, _ := net.SplitHostPort(cfg.Address)
		own := filepath.Join(t.TempDir(), "redis.conf")
		text := fmt.Sprintf("port 0\ntls-port %s\ntls-replication yes\ntls-ca-cert-file %s\ntls-cert-file %s\ntls-key-file %s\n", port, ca, cert, key)
		if err := os.WriteFile(own, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		cfg.Program, cfg.Password = program, "secret"
		cfg.Extra = map[string]string{redis.ConfigFile: own, redis.TLSCA: ca, redis.TLSCert: cert, redis.TLSKey: key, redis.TLSServerName: "redis.test"}
		return redis.New(cfg)
	}
	s.Put = func(ctx context.Context, cfg dbhooks.Config, key, value string) error {
		c := open(cfg)
		defer c.Close()
		conn := c.Conn()
		defer conn.Close()
		if err := conn.Set(ctx, key, value, 0).Err(); err != nil {
			return err
		}
		return redis.WaitForReplica(ctx, conn)
	}
	s.Get = func(ctx context.Context, cfg dbhooks.Config, key string) (string, bool, error) {
		c := open(cfg)
		defer c.Close()
		value, err := c.Get(ctx, key).Result()
		if errors.Is(err, goredis.Nil) {
			return "", false, nil
		}
		return value, err == nil, err
	}
	s.AfterSwitchovers = nil
	conformance.Switchovers(t, s)
}

func TestTLSRefusalIsNotAHang(t *testing.T) {
	t.Parallel()
	ca, cert, key := certify(t, t.TempDir())
	e, cfg := withOwnFile(t, dbhooks.Config{Program: server(t), Password: "secret", Extra: map[string]string{
		redis.TLSCA: ca, redis.TLSCert: cert, redis.TLSKey: key, redis.TLSServerName: "redis.test"}},
		fmt.Sprintf("tls-ca-cert-file %s\ntls-cert-file %s\ntls-key-file %s\n", ca, cert, key))
	pair, err := tls.LoadX509KeyPair(cert, key)
	if err != nil {
		t.Fatal(err)
	}
	m := &managed{Engine: e, t: t, cfg: cfg, admin: goredis.NewClient(&goredis.Options{
		Addr: cfg.Address, Password: "secret", Protocol: 2,
		TLSConfig: &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{pair}}})}
	defer m.admin.Close()
	m.start()
	m.do(model.OpInitialise, model.Args{})
	m.do(model.OpPromote, model.Args{Epoch: 1})
	serving := func(what string, e *redis.Engine, unobservable bool, cause string) {
		t.Helper()
		in, err := e.Status(timeout(t))
		if err != nil || in.Version == "" || !in.Writable || (in.Unobservable != "") != unobservable ||
			!strings.Contains(in.Unobservable+in.Reason, cause) {
			t.Errorf("%s: got %+v, %v; want a writable primary, and %q as the cause", what, in, err, cause)
		}
	}
	if in := m.tended(); in.TLS == nil || !in.TLS.Ends.Equal(pair.Leaf.NotAfter) || in.TLS.Unverified || len(in.Advice) > 0 {
		t.Errorf("got %+v, %q; want the expiry of the user's certificate, and no advice", in.TLS, in.Advice)
	}
	plain, badKey := cfg, cfg
	plain.Extra, badKey.Extra = nil, maps.Clone(cfg.Extra)
	badKey.Extra[redis.TLSKey] = cert
	serving("an agent without TLS", redis.New(plain), true, "TLS")
	serving("an invalid key file", redis.New(badKey), true, "tls_key_file")

	m.command("CONFIG SET maxclients 1")
	serving("a restarted agent", redis.New(cfg), true, "maxclients")
	redis.Renew(e)
	serving("an open connection", e, false, "maxclients")
	m.command("CONFIG SET maxclients 100")
}

// Redis logs an error for a connection to its TLS port that is closed without a handshake.
func TestProbesLeaveNoErrorsInTheLog(t *testing.T) {
	t.Parallel()
	ca, cert, key := certify(t, t.TempDir())
	log := filepath.Join(t.TempDir(), "redis.log")
	e, cfg := withOwnFile(t, dbhooks.Config{Program: server(t), Extra: map[string]string{
		redis.TLSCA: ca, redis.TLSCert: cert, redis.TLSKey: key, redis.TLSServerName: "redis.test"}},
		fmt.Sprintf("tls-ca-cert-file %s\ntls-cert-file %s\ntls-key-file %s\nlogfile %s\n", ca, cert, key, log))
	m := &managed{Engine: e, t: t, cfg: cfg}
	m.start()
	other := cfg
	other.Address = "127.0.0.1:1"
	for range 20 {
		must(t, e.ProbePeer(timeout(t), cfg.Address))
		must(t, redis.New(other).ProbePeer(timeout(t), cfg.Address))
	}
	m.do(model.OpInitialise, model.Args{}) // the server accepts connections in order
	m.stop()
	if text, err := os.ReadFile(log); err != nil || strings.Contains(string(text), "Error accepting") {
		t.Errorf("got %v and the log\n%s", err, text)
	}
	if redis.New(other).ProbePeer(timeout(t), cfg.Address) == nil {
		t.Error("the probe of a stopped server succeeded")
	}
}
