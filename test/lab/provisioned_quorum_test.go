//go:build lab

package lab

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"ferryman/test/internal/harness"
)

var errIdle = errors.New("the application is idle")

// TestProvisionedQuorumLoss loses two of three hosts, and later all. The application keeps its URL
// and its CA file throughout.
func TestProvisionedQuorumLoss(t *testing.T) {
	s := newProvisionedCluster(t, "orders")
	s.operate(t, s.guide(t, "Create the cluster")[0])
	s.operate(t, `for name in bob carol; do
		ferryman operators add $(XDG_CONFIG_HOME=/srv/$name ferryman operators key --name $name); done
		ferryman rotate password >new-password`)
	checkOperators := func() {
		t.Helper()
		s.operate(t, "ferryman operators --operator-key bob/ferryman/operator.key")
		s.mustFail(t, "api", "ferryman operators --operator-key carol/ferryman/operator.key", "revoked")
	}
	query, _ := s.application(t)
	read := func(ctx context.Context) ([]string, error) { return query(ctx, "table orders") }
	if _, err := query(t.Context(), "create table orders (n int primary key)"); err != nil {
		t.Fatal(err)
	}
	var idle atomic.Bool
	stopWrites := s.startWrites(t, func(ctx context.Context, row int) error {
		if idle.Load() {
			return errIdle
		}
		_, err := query(ctx, fmt.Sprintf("insert into orders values (%d)", row))
		return err
	})
	r := s.awaitReplaced(t)
	survivor := harness.Replicas(r)[0]
	lost := without(s.hosts(t), survivor)
	s.mustFail(t, "api", "ferryman recover --yes --accept lost-writes,split-brain", "no recovery is needed")

	s.refuseOnPartitionedNode(t, survivor, lost)

	// The majority revokes a key and rotates secrets, and then reaches only the repository.
	idle.Store(true) // no command could save rows that the survivor never gets
	s.operate(t, "ferryman status")
	harness.Slow.Until(t, "the survivor has every row", func() error {
		all, err := read(t.Context())
		has, _ := s.try(survivor, "runuser", "-u", "postgres", "--", "psql", "-Atc", "select count(*) from orders", "shop")
		if err == nil && strings.TrimSpace(has) != fmt.Sprint(len(all)) {
			err = fmt.Errorf("it has %s of %d", has, len(all))
		}
		return err
	})
	s.lab(t, append([]string{"cut", survivor}, lost...)...)
	s.awaitOutput(t, "api", "clusters orders", survivor+" has had no Raft leader")
	s.operate(t, "ferryman operators revoke carol --on "+lost[0])
	harness.Slow.Until(t, "the survivor refuses the revoked key", func() error {
		out, _ := s.try("api", "ferryman", "logs", "--on", survivor, "--operator-key", "/srv/carol/ferryman/operator.key")
		if !strings.Contains(out, "has been revoked") {
			return errors.New("it does not")
		}
		return nil
	})
	s.operate(t, "ferryman rotate password --on "+lost[0]+" >new-password")
	s.run(t, lost[0], "ferryman certs rotate")
	s.awaitOutput(t, "api", "status -o json --on "+lost[0], `"renewal"`)
	s.run(t, survivor, "cp /var/lib/ferryman/tls/node.key /srv/old.key")
	s.lab(t, append([]string{"cut", "api"}, lost...)...)
	s.mustFail(t, "api", "ferryman recover --yes --accept lost-writes,split-brain", "still renews the heartbeat")

	s.lab(t, append([]string{"kill"}, lost...)...)
	s.lab(t, "heal")
	idle.Store(false)
	s.recoverAndKeep(t, lost...)
	harness.Slow.Until(t, "the survivor has repeated the rotations", func() error {
		check := "cmp -s /var/lib/ferryman/tls/node.key /srv/old.key && exit 1; PGPASSWORD=" + s.file(t, "new-password") + superuserLogin
		if out, err := s.try(survivor, "sh", "-c", check); err != nil {
			return errors.New(out)
		}
		return nil
	})
	s.returnLate(t, survivor, lost)
	s.release(t, lost...)
	s.checkRows(t, read)
	checkOperators()

	stopWrites()
	s.operate(t, "ferryman backups create")
	s.lab(t, append([]string{"kill"}, s.hosts(t)...)...)
	s.awaitOutput(t, "api", "clusters orders", "stale|critical")
	replace := strings.TrimSpace(s.guide(t, "Replace a lost cluster")[0]) + " --yes"
	s.mustFail(t, "api", replace, "restore point: 20", "operator: bob", "--accept lost-writes")
	old := s.hosts(t)
	s.operate(t, replace+" --accept lost-writes 2>&1 | tee said; grep -q 'kept its last password' said")
	s.checkRows(t, read)
	checkOperators()
	for _, host := range s.hosts(t) {
		if !slices.Contains(old, host) && s.run(t, host, "cat /etc/ferryman/database-password") != s.file(t, "new-password") {
			t.Errorf("%s has another password", host)
		}
	}
}

// refuseOnPartitionedNode runs the recovery on a replica whose peers keep serving.
func (s *provisionedCluster) refuseOnPartitionedNode(t *testing.T, node string, others []string) {
	t.Helper()
	s.lab(t, append([]string{"cut", node}, others...)...)
	s.run(t, node, "systemctl stop ferryman")
	s.mustFail(t, node, "runuser -u postgres -- ferryman recover --yes --accept lost-writes,split-brain", "a partitioned majority")
	s.lab(t, "heal")
	s.run(t, node, "systemctl start ferryman")
	s.awaitReplaced(t)
}

// recoverWithout follows the guide after the loss of a quorum, until the cluster is whole again.
func (s *provisionedCluster) recoverWithout(t *testing.T, lost ...string) {
	t.Helper()
	s.recoverAndKeep(t, lost...)
	s.release(t, lost...)
}

// recoverAndKeep runs the recovery, and checks that the lost hosts are kept.
func (s *provisionedCluster) recoverAndKeep(t *testing.T, lost ...string) {
	t.Helper()
	command := strings.TrimSpace(s.guide(t, "When most hosts are lost")[0])
	harness.Slow.Until(t, "the lost hosts have been silent for long enough", func() error {
		out, _ := s.try("api", "sh", "-c", command+" </dev/null")
		if !strings.Contains(out, "nothing was changed") {
			return errors.New(out)
		}
		return nil
	})
	s.mustFail(t, "api", command+" --yes", "--accept lost-writes,split-brain")
	began := time.Now()
	s.operate(t, command+" --yes --accept lost-writes,split-brain")
	s.awaitWrite(t)
	t.Logf("the application could write %s after `%s`; the events are\n%s", time.Since(began).Round(time.Second), command,
		s.run(t, "api", "ferryman events | tail -n 30"))
	for _, host := range lost {
		replacementWait.Until(t, host+" is kept", func() error {
			if out, _ := s.try("api", "ferryman", "status"); !strings.Contains(out, "hosts release "+host) {
				return errors.New(out)
			}
			return nil
		})
		if !slices.Contains(s.hosts(t), host) {
			t.Fatalf("%s was destroyed", host)
		}
	}
}

func (s *provisionedCluster) release(t *testing.T, lost ...string) {
	t.Helper()
	for _, host := range lost {
		s.mustFail(t, "api", "ferryman hosts release "+host, "only copy", "--accept lost-writes")
		s.operate(t, "ferryman hosts release --accept lost-writes "+host)
	}
	s.awaitReplaced(t, lost...)
}

// returnLate boots the lost majority when only the api-server can tell it of the recovery. The
// hosts are partitioned from the survivor, as if it had been replaced.
func (s *provisionedCluster) returnLate(t *testing.T, survivor string, lost []string) {
	t.Helper()
	s.lab(t, append([]string{"cut", survivor}, lost...)...)
	began := time.Now()
	var boots sync.WaitGroup
	for _, host := range lost {
		boots.Go(func() {
			if out, err := exec.Command(s.script, "start", host).CombinedOutput(); err != nil {
				t.Errorf("cannot start %s: %v: %s", host, err, out)
			}
		})
	}
	boots.Wait()
	for _, host := range lost {
		var log string
		harness.Slow.Until(t, host+" departs", func() error {
			log, _ = s.try(host, "sh", "-c", "journalctl -q -b -o cat -u ferryman | grep -v 'past event'")
			if !strings.Contains(log, "this node left its cluster") {
				return errors.New(log)
			}
			return nil
		})
		if !strings.Contains(log, "according to the api-server") || strings.Contains(log, "updated the cluster's DNS names") ||
			strings.Contains(log, "op=promote") || strings.Contains(log, "op=unfence") {
			t.Errorf("%s acted as a member, or did not learn of its removal from the api-server:\n%s", host, log)
		}
		s.run(t, host, "! pgrep -x postgres && ls /var/lib/postgresql/*/main/global/pg_control")
	}
	s.awaitWrite(t)
	t.Logf("the longest write downtime during the return was %s", s.downtimeSince(began).Round(time.Millisecond))
	s.lab(t, "heal")
}
