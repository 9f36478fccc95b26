//go:build lab

package lab

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// TestTemporaryHostVerifiesBackups verifies backups and replaces a host while the disks are 80%
// full.
func TestTemporaryHostVerifiesBackups(t *testing.T) {
	s := newProvisionedCluster(t, "orders")
	commands := strings.Split(s.guide(t, "Create the cluster")[0], "\n")
	// On a smaller disk, the minimum reserve would be most of the free space even of an empty host.
	s.createOnSmallDisks(t, "1600M", "postgresql", strings.TrimSpace(commands[1])+" --set database.parameters.max_wal_size=64MB "+
		"--set database.parameters.min_wal_size=32MB --set database.parameters.wal_keep_size=16MB")
	s.operate(t, commands[2])
	query, _ := s.application(t)
	psql := func(host, sql string) string { return s.run(t, host, "cd /; "+asPostgres+`psql -Atc "`+sql+`" shop`) }
	nodes, primary := s.hosts(t), harness.PrimaryHost(s.awaitReplaced(t))
	psql(primary, "create table big (n serial primary key, pad text)")
	for used := 0; used < 80; used, _ = strconv.Atoi(s.run(t, primary, "df --output=pcent /small | tr -dc 0-9")) {
		psql(primary, "insert into big (pad) select repeat(md5(n::text), 30) from generate_series(1, 40000) n; select pg_switch_wal()")
		harness.Slow.Until(t, "the WAL has been recycled", func() error {
			for _, host := range append([]string{primary}, nodes...) {
				if psql(host, "checkpoint"); psql(host, "select sum(size) > 90e6 from pg_ls_waldir()") == "t" {
					return fmt.Errorf("%s still has it", host)
				}
			}
			return nil
		})
	}
	if _, err := query(t.Context(), "create table orders (n int primary key)"); err != nil {
		t.Fatal(err)
	}
	s.startWrites(t, func(ctx context.Context, row int) error {
		_, err := query(ctx, fmt.Sprintf("insert into orders values (%d)", row))
		return err
	})
	s.operate(t, "ferryman backups create --full; ferryman review 2>&1 | grep 'a verification runs on a temporary host'")

	// The cluster must end as it began, with the newest backup restored by another host.
	awaitVerified := func() {
		t.Helper()
		replacementWait.ForReport(t, "a temporary host has restored the backup", s.status, func(r model.Report) error {
			for id, m := range r.State.Members {
				if m.IsTemporary() && r.View.Raft[id] == model.Voter {
					t.Fatalf("%s has a vote", m.Name)
				}
			}
			if b := r.State.Backups; b.Checked != nil {
				t.Fatalf("the backup was only checked, on %s", b.Checked.Node)
			} else if b.Verified == nil || b.Verified.Backup != b.Catalog.Newest().ID || slices.Contains(nodes, b.Verified.Node) {
				return fmt.Errorf("verified: %+v; waits: %+v", b.Verified, r.Decision.Waits)
			}
			return nil
		})
		if r := s.awaitReplaced(t); !slices.Equal(slices.Sorted(slices.Values(harness.Names(r))), slices.Sorted(slices.Values(nodes))) {
			t.Fatalf("the nodes are %v; want %v", harness.Names(r), nodes)
		}
	}
	s.operate(t, "ferryman backups verify")
	awaitVerified()

	s.operate(t, "ferryman backups create; ferryman backups verify --no-wait")
	replacementWait.Until(t, "a temporary host restores", func() error {
		for _, host := range s.hosts(t) {
			if _, err := s.try(host, "pgrep", "-f", `restore:local|\.verify`); err == nil && !slices.Contains(nodes, host) {
				s.run(t, host, "systemctl kill -s KILL ferryman")
				s.operate(t, "ferryman status || true; ferryman nodes")
				return nil
			}
		}
		return errors.New("none does")
	})
	awaitVerified()

	rows := psql(primary, checksumQuery)
	s.replaceByFailure(t, harness.Replicas(s.awaitReplaced(t))[0])
	for _, host := range s.hosts(t) {
		if got := psql(host, checksumQuery); got != rows {
			t.Errorf("%s has the rows %s; want %s", host, got, rows)
		}
	}
	s.operate(t, "ferryman events | tail -n 50")
	s.checkRows(t, func(ctx context.Context) ([]string, error) { return query(ctx, "table orders") })
}
