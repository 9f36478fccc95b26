package postgres_test

import (
	"context"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"ferryman/dbhooks/postgres"
	"ferryman/model"
)

// observed is a primary and a replica whose agents use the role "agent".
type observed struct {
	primary, replica *instance
	passwordFile     atomic.Value
	// admin runs statements on the primary in a session that no lockout affects.
	admin func(sql string) string
}

var passwordLiteral = "'" + strings.ReplaceAll(password, "'", "''") + "'"

func newObserved(t *testing.T, parameters map[string]string) *observed {
	t.Helper()
	o := &observed{primary: newInstance(t, server(t), nil), replica: newInstance(t, server(t), nil)}
	o.passwordFile.Store(password)
	for _, n := range o.both() {
		n.must(model.OpConfigure, model.Args{Parameters: parameters})
		n.start()
	}
	o.primary.must(model.OpInitialise, model.Args{})
	o.primary.must(model.OpPromote, model.Args{Epoch: 1})
	o.primary.ask("create role agent superuser login password " + passwordLiteral)
	o.primary.ask("create database app")
	from := model.Args{Epoch: 1, From: o.primary.cfg.Address}
	o.replica.must(model.OpClone, from)
	<-o.replica.ended
	for _, n := range o.both() {
		n.cfg.Username = "agent"
		n.cfg.ReadPassword = func() (string, error) { return o.passwordFile.Load().(string), nil }
		n.replaceEngine()
	}
	o.replica.start()
	o.replica.must(model.OpFollow, from)
	o.admin = o.primary.openSession("app")
	return o
}

func (o *observed) both() []*instance { return []*instance{o.primary, o.replica} }

// replicate runs sql on the primary and waits until the replica has replayed it.
func (o *observed) replicate(sql string) {
	o.admin(sql)
	at := o.admin("select pg_current_wal_lsn()")
	o.admin(`do $$ begin
		while not exists (select from pg_stat_get_wal_senders() where replay_lsn >= '` + at + `') loop
			perform pg_sleep(0.01);
		end loop; end $$`)
}

// replaceEngine simulates a restart of the agent.
func (n *instance) replaceEngine() {
	n.Close()
	n.Engine = postgres.New(n.cfg)
}

// openSession returns a function that runs statements in one session and returns the first value.
func (n *instance) openSession(database string) func(string) string {
	c, err := client(n.t.Context(), n.cfg, database)
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { c.Close(context.Background()) })
	return func(sql string) string {
		n.t.Helper()
		ctx, cancel := context.WithTimeout(n.t.Context(), patience)
		defer cancel()
		results, err := c.Exec(ctx, sql).ReadAll()
		if err != nil {
			n.t.Fatalf("%s: %v", sql, err)
		}
		if len(results[0].Rows) == 0 {
			return ""
		}
		return string(results[0].Rows[0][0])
	}
}

func observable(in model.Instance) bool { return in.Healthy && in.Unobservable == "" }

func unobservable(cause string) func(model.Instance) bool {
	return func(in model.Instance) bool {
		return in.Healthy && strings.Contains(in.Unobservable, cause)
	}
}

func warnsOf(text string) func(model.Instance) bool {
	return func(in model.Instance) bool {
		return observable(in) && strings.Contains(strings.Join(in.Warnings, "\n"), text)
	}
}

func noWarnings(in model.Instance) bool { return observable(in) && len(in.Warnings) == 0 }

func TestLockedOutServersStayInService(t *testing.T) {
	t.Parallel()
	o := newObserved(t, nil)
	before := o.primary.until("it is healthy", observable)
	for _, tt := range []struct{ lock, unlock, cause string }{
		{"password 'other'", "password " + passwordLiteral, "password_file"},
		{"valid until '2001-01-01'", "valid until 'infinity'", "expired"},
		{"nologin", "login", "LOGIN"},
		{"nosuperuser", "superuser", "superuser"},
		{"nosuperuser replication", "superuser", "superuser"},
	} {
		written := o.primary.until("it is healthy", observable).Position
		o.replicate("alter role agent " + tt.lock)
		for _, n := range o.both() {
			n.replaceEngine()
			in := n.until(tt.lock, func(in model.Instance) bool {
				return unobservable(tt.cause)(in) && in.Position > written
			})
			if in.Writable != (n == o.primary) || in.Streaming != (n == o.replica) || in.PID == 0 ||
				in.Version != before.Version || in.History != before.History {
				t.Errorf("%s: got %+v, want the same role, version and timeline as before", tt.lock, in)
			}
		}
		o.replicate("alter role agent " + tt.unlock)
	}

	o.primary.Close()
	for exhausted := false; !exhausted; {
		other := postgres.New(o.primary.cfg)
		defer other.Close()
		in, err := other.Status(t.Context())
		if err != nil || !in.Healthy {
			t.Fatalf("using up max_wal_senders: got %+v, %v; want a healthy server", in, err)
		}
		exhausted = strings.Contains(in.Unobservable, "max_wal_senders")
	}

	o.primary.cfg.Extra = map[string]string{postgres.TLSCA: os.DevNull}
	o.primary.replaceEngine()
	o.primary.until("TLS fails", unobservable("certificate"))
}

func TestAgentRegainsAccess(t *testing.T) {
	t.Parallel()
	o := newObserved(t, map[string]string{"unix_socket_directories": t.TempDir()})
	n := o.primary
	o.admin("create role app")
	for _, setting := range []string{
		"statement_timeout = 1", "default_transaction_read_only = on", "search_path = nowhere",
		"idle_session_timeout = 500", "role = app", "default_transaction_isolation = serializable",
	} {
		o.replicate("alter role agent set " + setting)
	}
	for _, n := range o.both() {
		n.replaceEngine()
		n.until("the role's settings are overridden", noWarnings)
		n.must(model.OpCheckpoint, model.Args{})
	}

	for _, tt := range [][2]string{
		{"alter database postgres allow_connections false", "alter database postgres allow_connections true"},
		{"alter database postgres rename to other", "alter database other rename to postgres"},
		{"drop database postgres", "create database postgres"},
	} {
		n.Close()
		o.admin(tt[0])
		n.until(tt[0], warnsOf("template1"))
		n.must(model.OpCheckpoint, model.Args{})
		o.admin(tt[1])
		n.until(tt[1], noWarnings)
	}

	setRules := func(rules string) {
		if err := os.WriteFile(filepath.Join(n.cfg.Dir, "data", "pg_hba.conf"), []byte(rules), 0o600); err != nil {
			t.Fatal(err)
		}
		o.admin("select pg_reload_conf()")
	}
	setRules("host all all all reject\n")
	n.untilWithUpkeep("the open session survives", warnsOf("pg_hba.conf"))
	n.replaceEngine()
	n.until("a new agent is locked out", unobservable("pg_hba.conf"))
	me, err := user.Current()
	if err != nil {
		t.Fatal(err)
	}
	if me.Username != "postgres" {
		o.admin(fmt.Sprintf("create role %q superuser login", me.Username))
	}
	setRules("local all all peer\n")
	n.until("it uses the socket", warnsOf("pg_hba.conf"))
}

func TestCatalogLocksLeaveNoBackendsBehind(t *testing.T) {
	t.Parallel()
	o := newObserved(t, nil)
	n := o.primary
	impatientLooks := func() {
		for range 6 {
			ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
			_, err := n.Status(ctx)
			if cancel(); err != nil {
				t.Fatal(err)
			}
		}
	}
	main, fallback := n.openSession("postgres"), n.openSession("template1")
	n.until("it has a session", observable)
	main("begin; reindex table pg_class")
	n.until("it is observed despite the lock", observable)
	n.replaceEngine()
	impatientLooks()
	n.until("a new agent uses template1", warnsOf("template1"))
	fallback("begin; reindex table pg_class")
	impatientLooks()
	n.until("both databases are locked", unobservable("pg_locks"))
	if got := o.admin("select count(*) from pg_locks where not granted"); got != "2" {
		t.Errorf("%s backends wait for a lock, want one in each database", got)
	}
	main("rollback")
	fallback("rollback")
	n.until("it recovers", noWarnings)
}

func TestPasswordRotation(t *testing.T) {
	t.Parallel()
	o := newObserved(t, map[string]string{"update_process_title": "off", "track_activities": "off"})
	reconnect := func() {
		o.admin("select pg_terminate_backend(pid, 60000) from pg_stat_replication where state <> 'startup'")
		o.replicate("create table t (); drop table t")
	}
	o.passwordFile.Store("second")
	for _, n := range o.both() {
		n.cfg.Password = "second"
		n.replaceEngine()
		n.untilWithUpkeep("the file is ahead of the role", warnsOf("previous one"))
	}
	reconnect()
	o.replicate("alter role agent password 'second'")
	for _, n := range o.both() {
		n.untilWithUpkeep("the rotation is complete", noWarnings)
	}
	reconnect()

	o.replicate("alter role agent password 'third'")
	o.replica.replaceEngine()
	o.replica.until("it streams without process titles", unobservable("password_file"))
	for _, n := range o.both() {
		n.Tend(t.Context()) // the first round only notes the role
	}
	o.primary.untilWithUpkeep("the role is ahead of the file", warnsOf("password_file"))
	o.passwordFile.Store("third")
	for _, n := range o.both() {
		if err := n.Tend(t.Context()); err != nil {
			t.Log(err)
		}
		n.untilWithUpkeep("the rotation is complete", noWarnings)
	}
	reconnect()
}

func TestSyncAndPromotionWithoutSessionsOrTitles(t *testing.T) {
	t.Parallel()
	o := newObserved(t, map[string]string{
		"update_process_title": "off", "max_standby_streaming_delay": "-1",
	})
	o.replicate("create table t ()")
	o.replica.openSession("app")("begin; select from t")
	o.replicate("alter role agent nologin")
	for _, sync := range []model.Sync{{Replicas: 1, Of: []string{o.replica.cfg.Address}}, {}} {
		o.primary.must(model.OpSync, model.Args{Sync: &sync})
		o.primary.until("it has reloaded", func(model.Instance) bool {
			return (o.admin("show synchronous_standby_names") == "") == (sync.Replicas == 0)
		})
	}
	o.admin("drop table t") // its replay waits for the reader
	o.primary.must(model.OpFence, model.Args{Epoch: 1})
	o.replica.promoteAt(2)
}
