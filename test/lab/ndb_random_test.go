//go:build lab

package lab

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"ferryman"
	"ferryman/test/internal/harness"
	"ferryman/test/internal/random"
)

// TestNDBRandom runs what an NDB administrator does by hand, in random order.
func TestNDBRandom(t *testing.T) {
	s := newNDBSite(t)
	s.bootstrap(t)
	s.asRoot(t, "n1", "CREATE TABLE shop.random (id BIGINT PRIMARY KEY) ENGINE=NDB")
	random.Test{
		Cluster: ndbCluster{s},
		Actions: []random.Action{
			{Name: "restart-by-hand", Kind: random.Task, Do: s.restartByHand("RESTART")},
			{Name: "stop-by-hand", Kind: random.Task, Do: s.restartByHand("STOP")},
			{Name: "stop-management-by-hand", Kind: random.Task, Do: s.stopManagementByHand},
			{Name: "ddl", Kind: random.Task, Do: s.changeSchema},
			{Name: "backup", Kind: random.Task, Do: s.backUpByHand},
			{Name: "single-user", Kind: random.Fault, Do: s.singleUserMode},
			{Name: "password", Kind: random.Task, Do: s.changePassword},
			{Name: "ddl-while-sql-node-starts", Kind: random.Fault, Do: s.changeSchemaWhileStarting},
		},
		Defaults: random.Options{Seed: 1, Actions: "all"},
		Command:  `scripts/lab/test "NDB random on hosts"`,
		Diagnose: func(*testing.T, time.Time) {}, // the site logs the cluster's state
	}.Run(t)
	s.load.verify(t)
}

// dataHost maps the SQL host that a step has chosen to a data host.
func dataHost(target random.Target) string {
	return map[string]string{"n1": "n2", "n4": "n3"}[target.Replica]
}

func (s *ndbSite) restartByHand(command string) func(*testing.T, random.Target) {
	return func(t *testing.T, target random.Target) {
		r := s.now(t)
		p := placedOn(t, r, "data", dataHost(target))
		s.ndbMgm(t, fmt.Sprint(p.ID, " ", command))
		s.awaitRestart(t, p, placedInstance(r, p).PID)
	}
}

func (s *ndbSite) stopManagementByHand(t *testing.T, target random.Target) {
	r := s.now(t)
	p := placedOn(t, r, "management", target.Replica)
	s.ndbMgm(t, fmt.Sprint(p.ID, " STOP"))
	s.awaitRestart(t, p, placedInstance(r, p).PID)
}

func (s *ndbSite) changeSchema(t *testing.T, target random.Target) {
	s.asRoot(t, target.Replica, `CREATE TABLE shop.scratch (id INT PRIMARY KEY, a INT) ENGINE=NDB;
		INSERT INTO shop.scratch VALUES (1, 1);
		ALTER TABLE shop.scratch ALGORITHM=INPLACE, ADD INDEX (a);
		ALTER TABLE shop.scratch ALGORITHM=COPY, ADD COLUMN b TEXT;`)
	s.asRoot(t, target.Others[0], "DROP TABLE shop.scratch")
}

func (s *ndbSite) changeSchemaWhileStarting(t *testing.T, target random.Target) {
	r := s.now(t)
	p := placedOn(t, r, "sql", target.Others[0])
	s.killUnit(t, p.Host, ndbUnit("sql"))
	s.asRoot(t, target.Replica, "CREATE TABLE shop.meanwhile (id INT PRIMARY KEY) ENGINE=NDB")
	s.awaitRestart(t, p, placedInstance(r, p).PID)
	s.asRoot(t, p.Host, "DROP TABLE shop.meanwhile")
}

func (s *ndbSite) backUpByHand(t *testing.T, _ random.Target) {
	if out := s.ndbMgm(t, "START BACKUP WAIT COMPLETED"); !strings.Contains(out, "completed") {
		t.Errorf("the backup did not complete: %s", out)
	}
}

// singleUserMode checks that Ferryman restarts nothing while only one SQL node is admitted.
func (s *ndbSite) singleUserMode(t *testing.T, target random.Target) {
	before := s.now(t)
	s.ndbMgm(t, fmt.Sprint("ENTER SINGLE USER MODE ", placedOn(t, before, "sql", target.Replica).ID))
	entered := time.Now()
	harness.Soon(t, "the status has shown single user mode for a while", func() error {
		out := s.says(t, "n1", "status || true")
		if !strings.Contains(strings.ToLower(out), "single user") || time.Since(entered) < 10*time.Second {
			return errors.New(out)
		}
		return nil
	})
	s.ndbMgm(t, "EXIT SINGLE USER MODE")
	if after := s.settle(t, s.version); fmt.Sprint(pids(after)) != fmt.Sprint(pids(before)) {
		t.Errorf("the processes changed from %v to %v", pids(before), pids(after))
	}
}

// changePassword locks an agent out of its SQL node, and corrects its password file a little later.
func (s *ndbSite) changePassword(t *testing.T, target random.Target) {
	before := s.now(t)
	p, password := placedOn(t, before, "sql", target.Replica), fmt.Sprint("changed", time.Now().UnixNano())
	s.asRoot(t, p.Host, "ALTER USER root@localhost IDENTIFIED BY '"+password+"'")
	// Some builds of mysqld accept the old password until the new one has been used.
	s.run(t, p.Host, fmt.Sprintf(`export MYSQL_PWD=%s; mysql="%s -uroot -S /var/lib/ndb/sql/mysql.sock -NB"
		kills=$($mysql -e "SELECT CONCAT('KILL ', id, ';') FROM information_schema.processlist
			WHERE user = 'root' AND id <> CONNECTION_ID()")
		echo "$kills" | $mysql --force || true # a session may have ended`, password, s.tool("mysql")))
	s.await(t, "the refused login is reported", func(r ferryman.Report) error {
		if in := placedInstance(r, p); !strings.Contains(in.Unobservable, "Access denied") {
			return errors.New(in.Reason)
		}
		return nil
	})
	s.run(t, p.Host, "echo "+password+" >/etc/ferryman/database-password")
	if after := s.settle(t, s.version); pids(after)[p.ID] != pids(before)[p.ID] {
		t.Error("the SQL node was restarted")
	}
}

// ndbCluster presents the SQL nodes to package random.
type ndbCluster struct{ s *ndbSite }

func (ndbCluster) Nodes() []string { return []string{"n1", "n4"} }

func (ndbCluster) Client(node string, _ bool) random.Client { return ndbClient{openSQL(node)} }

func (ndbCluster) Rows(ctx context.Context, node string) (map[int64]bool, error) {
	db := openSQL(node)
	defer db.Close()
	return readRows(ctx, db, "random")
}

func (c ndbCluster) Converged(ctx context.Context) (random.Roles, error) {
	r, err := c.s.report(ctx)
	if err != nil {
		return random.Roles{}, err
	}
	return random.Roles{}, ndbSettled(r)
}

func (c ndbCluster) Writable(ctx context.Context) (bool, error) {
	r, err := c.s.report(ctx)
	if err == nil && r.AssessWrites().Status == ferryman.WritesUnknown {
		err = errors.New(r.AssessWrites().Reason)
	}
	return err == nil && r.AssessWrites().Status == ferryman.WritesAvailable, err
}

const erDuplicateKey = 1062

// ndbClient retries temporary errors, as NDB expects of an application.
type ndbClient struct{ db *sql.DB }

func (c ndbClient) Write(ctx context.Context, row int64) error {
	for retried, ticks := false, time.Tick(400*time.Millisecond); ; retried = true {
		<-ticks // also keeps the load light
		_, err := c.db.ExecContext(ctx, "INSERT INTO random VALUES (?)", row)
		if retried && mysqlErrorNumber(err) == erDuplicateKey {
			return nil
		}
		if !isTemporary(err) {
			return err
		}
	}
}

func (c ndbClient) Close() { c.db.Close() }
