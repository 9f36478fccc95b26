//go:build lab

package lab

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/internal/wait"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// parseLibpqURL drops the options that only libpq knows, which pgx would send to the server.
func parseLibpqURL(url string) (*pgconn.Config, error) {
	config, err := pgconn.ParseConfig(url)
	if err == nil {
		maps.DeleteFunc(config.RuntimeParams, func(name, _ string) bool {
			return strings.HasPrefix(name, "keepalives_") || name == "tcp_user_timeout"
		})
	}
	return config, err
}

// connectByName connects to PostgreSQL on hosts such as n1, although the clients have no DNS.
func connectByName(ctx context.Context, url string) (*pgconn.PgConn, error) {
	config, err := parseLibpqURL(url)
	if err != nil {
		return nil, err
	}
	config.LookupFunc = func(_ context.Context, host string) ([]string, error) {
		return []string{strings.Replace(host, "n", "10.77.0.1", 1)}, nil
	}
	return pgconn.ConnectConfig(ctx, config)
}

var failedVerification = regexp.MustCompile(`certificate|server refused TLS`)

// keepVerifying connects to each host with verify-full until the test ends. A server may be down,
// but must never fail verification, because libpq would not try the next host. Each host must pass
// with each of the major versions.
func (s labCluster) keepVerifying(t *testing.T, majors ...string) {
	t.Helper()
	s.await(t, "all servers pass verification", harness.Holds(func(r model.Report) bool {
		return len(r.State.DatabaseCA.Verifiable()) == len(labHosts)
	}))
	caFile := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(caFile, []byte(s.ferryman(t, "n1", "certs database-ca")), 0o600); err != nil {
		t.Fatal(err)
	}
	var clients sync.WaitGroup
	t.Cleanup(clients.Wait)
	for _, host := range labHosts {
		url := fmt.Sprintf("host=%s user=postgres password='%s' sslmode=verify-full sslrootcert=%s connect_timeout=5",
			host, ownerPassword, caFile)
		clients.Go(func() {
			passed, err := countVerified(t.Context(), url)
			t.Logf("verified connections to %s, by major version: %v", host, passed)
			for _, major := range majors {
				if passed[major] == 0 {
					err = errors.Join(err, fmt.Errorf("it never connected to version %s", major))
				}
			}
			if err != nil {
				t.Errorf("the client that verifies %s: %v", host, err)
			}
		})
	}
}

// countVerified counts the connections to each major version, until one fails verification.
func countVerified(ctx context.Context, url string) (map[string]int, error) {
	passed := map[string]int{}
	for wait.Sleep(ctx, 500*time.Millisecond) {
		conn, err := connectByName(ctx, url)
		if err == nil {
			major, _, _ := strings.Cut(conn.ParameterStatus("server_version"), ".")
			passed[major]++
			_ = conn.Close(ctx)
		} else if failedVerification.MatchString(err.Error()) {
			return passed, fmt.Errorf("at %s: %w", time.Now().Format(time.TimeOnly), err)
		}
	}
	return passed, nil
}
