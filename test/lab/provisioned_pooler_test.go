//go:build lab

package lab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/internal/wait"
	"ferryman/test/internal/harness"
)

// TestProvisionedPooler replaces all hosts, and reboots one, under clients of dns.pooler.
func TestProvisionedPooler(t *testing.T) {
	s := newProvisionedCluster(t, "orders")
	s.setUpServer(t, "/usr/local/bin/provisioner")
	create := strings.Split(s.guide(t, "Create the cluster")[0], "\n")[1]
	s.operate(t, create+" --pooler --set "+acceptVulnerability+"\nferryman app create shop --pooled >shop.url\n"+quickRollouts)
	query, _ := s.application(t)
	harness.Slow.Until(t, "the application creates its table", func() error {
		_, err := query(t.Context(), "create table orders (n int primary key)")
		return err
	})
	var disconnected atomic.Int64
	stop := s.startPooledWrites(t, &disconnected)
	// Every pooler's host is removed, so errors between transactions are only counted.
	s.startPooledClients(t, "api", "/etc/resolv.conf", "nameserver "+strings.TrimSuffix(nameServer, ":53")+"\n", " --proxy "+poolersName+":6432").
		During(t, func() { s.replaceByTemplate(t, "large") })
	t.Logf("%d clients were disconnected between transactions", disconnected.Swap(0))

	stop()
	stop = s.startPooledWrites(t, &disconnected) // spreads the clients over the new hosts
	s.checkPoolsFromOutside(t)
	s.run(t, harness.Replicas(s.awaitReplaced(t))[0], "systemd-run -q --on-active=1 --timer-property=AccuracySec=100ms systemctl reboot")
	for _, want := range []int{2, 3} {
		replacementWait.Until(t, fmt.Sprint("the name has ", want, " addresses"), func() error {
			if all, err := labResolver.LookupHost(t.Context(), poolersName); len(all) != want {
				return fmt.Errorf("it has %v (%w)", all, err)
			}
			return nil
		})
	}
	s.awaitReplaced(t)
	s.awaitWrite(t)
	stop()
	if disconnected.Load() == 0 {
		t.Error("the rebooted host had no client")
	}
	s.checkRows(t, func(ctx context.Context) ([]string, error) { return query(ctx, "table orders") })
}

// checkPoolsFromOutside finds the test's own address among a pooler's clients.
func (s *provisionedCluster) checkPoolsFromOutside(t *testing.T) {
	host := harness.PrimaryHost(s.awaitReplaced(t))
	s.operate(t, fmt.Sprintf("ferryman pools renew --on %s\nferryman pools --on %[1]s >pools.txt", host))
	if pools := s.file(t, "pools.txt"); !strings.Contains(pools, " 10.77.0.1:") {
		t.Errorf("the clients' address is missing:\n%s", pools)
	}
}

const poolersName = "orders-pool." + dnsZone

// startPooledWrites runs clients that keep their connections, and one that logs in for each
// transaction. The only error that they accept, and count, is that a pooler which has left the DNS
// name has closed their connection between two transactions.
func (s *provisionedCluster) startPooledWrites(t *testing.T, disconnected *atomic.Int64) (stop func()) {
	ca := filepath.Join(t.TempDir(), "ca.pem")
	err := os.WriteFile(ca, []byte(s.file(t, "orders-ca.pem")), 0o600)
	config, invalid := parseLibpqURL(strings.Replace(s.file(t, "shop.url"), "orders-ca.pem", ca, 1))
	if err = errors.Join(err, invalid); err != nil || config.Host != poolersName {
		t.Fatalf("got %s (%v); want a URL with %s", s.file(t, "shop.url"), err, poolersName)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	var rows atomic.Int64
	rows.Store(int64(len(s.written())) * 2) // beyond those of earlier clients
	stop = func() {
		cancel()
		clients.Wait()
	}
	t.Cleanup(stop)
	for client := range 4 {
		config := config.Copy()
		config.LookupFunc = func(ctx context.Context, name string) ([]string, error) { // each pooler gets a client
			all, err := labResolver.LookupHost(ctx, name)
			slices.Sort(all)
			first := client % max(1, len(all))
			return slices.Concat(all[first:], all[:first]), err
		}
		clients.Go(func() {
			for ctx.Err() == nil {
				if err := s.writeThroughPooler(ctx, config, client == 3, &rows); errors.Is(err, errPoolerLeft) {
					disconnected.Add(1)
				} else if err != nil && ctx.Err() == nil {
					t.Errorf("%s: %v", time.Now().Format("15:04:05.000"), err)
				}
				wait.Sleep(ctx, s.writeInterval)
			}
		})
	}
	s.awaitWrite(t)
	return stop
}

var errPoolerLeft = errors.New("the pooler has left")

// writeThroughPooler is in a transaction for half of the time.
func (s *provisionedCluster) writeThroughPooler(ctx context.Context, config *pgconn.Config, once bool, rows *atomic.Int64) error {
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	address, _, _ := net.SplitHostPort(conn.Conn().RemoteAddr().String())
	for {
		if err := conn.Exec(ctx, "begin").Close(); err != nil {
			if listed, failed := labResolver.LookupHost(ctx, poolersName); failed == nil && !slices.Contains(listed, address) {
				return errPoolerLeft
			}
			return fmt.Errorf("%s is still in the DNS name: %w", address, err)
		}
		row := int(rows.Add(1))
		err := conn.Exec(ctx, fmt.Sprintf("insert into orders values (%d)", row)).Close()
		if wait.Sleep(ctx, s.writeInterval/2); err == nil {
			err = conn.Exec(ctx, "commit").Close()
		}
		if err != nil {
			return fmt.Errorf("a transaction through %s was interrupted: %w", address, err)
		}
		s.mu.Lock()
		s.rows[row] = time.Now()
		s.mu.Unlock()
		if once || !wait.Sleep(ctx, s.writeInterval/2) {
			return nil
		}
	}
}
