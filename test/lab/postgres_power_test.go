//go:build lab

package lab

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/dbhooks/postgres"
	"ferryman/test/internal/harness"
)

// setUpFiles lists what set-up commands write, with owners, modes and contents.
const setUpFiles = `cd /etc; paths="ferryman postgresql polkit-1 systemd needrestart group"
	find $paths -printf '%p %u %g %m %l\n' 2>/dev/null | sort; find $paths -type f -exec md5sum {} + 2>/dev/null | sort`

// cutPowerAfter runs a script on a host, and cuts the power as soon as the script has succeeded.
// The host must come back with every file of its set-up.
func (s labCluster) cutPowerAfter(t *testing.T, host, script string) {
	t.Helper()
	_, before, _ := strings.Cut(s.run(t, host, "{\n"+script+"\n} 2>/run/messages || { cat /run/messages; exit 1; }\n"+
		"echo '-- files'; "+setUpFiles), "-- files\n")
	s.lab(t, "kill", "--strict", host)
	s.lab(t, "start", host)
	after := strings.Split(s.run(t, host, setUpFiles), "\n")
	was := strings.Split(before, "\n")
	changed := slices.DeleteFunc(slices.Concat(was, after), func(line string) bool {
		return slices.Contains(was, line) && slices.Contains(after, line)
	})
	if len(changed) > 0 {
		t.Fatalf("a power failure of %s after %q has changed:\n%s", host, script, strings.Join(changed, "\n"))
	}
}

// What the commands of the quick start and of hand-back report as done is on disk.
func TestSetUpSurvivesPowerFailures(t *testing.T) {
	s := newPostgresCluster(t)
	s.logUnitsOnFailure(t)
	create := plainQuickStart(t)
	s.installPackages(t, create[0])
	s.cutPowerAfter(t, "n1", create[1])
	for _, host := range labHosts[1:] {
		// The key with which a token fetches secrets is only in its agent's memory.
		token := s.ferryman(t, "n1", "certs token --with-secrets 2>/dev/null")
		s.cutPowerAfter(t, host, "echo "+token+" | "+create[2])
	}
	s.mustSQL(t, harness.PrimaryHost(s.awaitHealthy(t)), "create table kept as select 1 n")
	s.powerCycle(t)
	primary := harness.PrimaryHost(s.awaitHealthy(t))

	_, handBack, _ := handBackCommands(t)
	for _, host := range labHosts {
		s.cutPowerAfter(t, host, handBack)
	}
	s.awaitSQL(t, primary, "select count(*) = 2 from pg_stat_replication")
	s.mustSQL(t, primary, "insert into kept values (2)")
	s.awaitOutputOnAll(t, localPsql+"'select sum(n) from kept'", "3")
}

// After the quick start, with no other setting, no failover loses an acknowledged row.
func TestDefaultsLoseNoRow(t *testing.T) {
	s := newPostgresCluster(t)
	s.logUnitsOnFailure(t)
	s.createByGuide(t, plainQuickStart(t))
	password := s.generatedPassword(t)
	s.mustSQL(t, harness.PrimaryHost(s.awaitHealthy(t)), "create table ferryman_demo (k text primary key, v text)")
	rec := harness.StartRecorder(t, s.report, "a", harness.Acknowledged, func(addr string) harness.Putter {
		return &superuser{address: reachable(addr), password: password}
	})
	rec.AwaitFirstWrite(t)
	// Two hosts take turns as the primary. In this order, each gets both faults.
	faults := []func(*testing.T, *harness.Recorder){s.partitionFromPeers, s.losePrimaryHost, s.losePrimaryHost, s.partitionFromPeers}
	for round := range harness.Rounds(4, 20) {
		faults[round%len(faults)](t, rec)
		rec.AwaitWrite(t)
	}
	r := s.awaitHealthy(t)
	rec.Stop()
	rec.CheckEpochs(t)
	var keys []string
	for _, w := range rec.Written() {
		if w.Outcome == harness.Acknowledged {
			keys = append(keys, w.Key)
		}
	}
	held, err := postgres.Read(t.Context(), addressOf(harness.PrimaryHost(r))+":5432", "ferryman", password, keys)
	if err != nil {
		t.Fatal(err)
	}
	if lost := harness.MissingWrites(rec.Written(), harness.Acknowledged, held); len(lost) > 0 {
		t.Errorf("%d of %d acknowledged rows are lost\n%s", len(lost), len(keys), harness.EventLog(r))
	}
	t.Logf("%d rows were acknowledged in %d epochs", len(keys), r.State.Primary.Epoch)
}

// reachable returns the address by which the test reaches a member's service.
func reachable(addr string) string {
	if host, _, _ := net.SplitHostPort(addr); net.ParseIP(host) != nil {
		return addr
	}
	return resolve(addr)
}

// superuser writes to one server with the only login that the quick start creates.
type superuser struct {
	address, password string
	conn              *pgconn.PgConn
}

func (u *superuser) Put(ctx context.Context, key, value string) (harness.Outcome, time.Time) {
	var err error
	if u.conn == nil || u.conn.IsClosed() {
		if u.conn, err = harness.ConnectPostgres(ctx, u.address, "ferryman", u.password); err != nil {
			return harness.Refused, time.Now()
		}
	}
	if _, err = u.conn.Exec(ctx, fmt.Sprintf("insert into ferryman_demo values ('%s', '%s')", key, value)).ReadAll(); err != nil {
		return harness.Unknown, time.Now()
	}
	return harness.Acknowledged, time.Now()
}

func (u *superuser) Close() {
	if u.conn != nil {
		_ = u.conn.Conn().Close()
	}
}
