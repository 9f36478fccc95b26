package postgres_test

import (
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/model"
)

// connectFrom keeps a session open until the test ends, as a client on the host source would.
func connectFrom(t *testing.T, source, server string) {
	t.Helper()
	cfg, err := pgconn.ParseConfig("postgres://postgres@" + server + "/postgres?sslmode=disable")
	succeed(t, err)
	cfg.Password = password
	cfg.DialFunc = (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(source)}}).DialContext
	c, err := pgconn.ConnectConfig(t.Context(), cfg)
	succeed(t, err)
	t.Cleanup(func() { _ = c.Conn().Close() })
}

func TestSwitchoverPreflight(t *testing.T) {
	t.Parallel()
	primary, n := pair(t, server(t), nil)
	check := func(want string, sync *model.Sync) {
		t.Helper()
		blockers := n.must(model.OpPreflight, model.Args{Epoch: 2, Sync: sync}).Blockers
		if got := strings.Join(blockers, "; "); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("switchover: got blockers %q, want %q", got, want)
		}
		failover := n.must(model.OpPreflight, model.Args{Epoch: 2, Alone: true})
		if len(failover.Blockers) > 0 {
			t.Errorf("failover: got blockers %q, want none", failover.Blockers)
		}
	}
	files := func() []string {
		names, _ := filepath.Glob(filepath.Join(n.cfg.Dir, "*.next-*"))
		return names
	}
	before := files()
	n.must(model.OpPreflight, model.Args{Epoch: 2, DryRun: true})
	if after := files(); !slices.Equal(after, before) {
		t.Errorf("a dry run changed the prepared files from %q to %q", before, after)
	}
	check("", nil)
	if slices.Equal(files(), before) {
		t.Error("a real preflight prepared no file")
	}

	original, err := os.ReadFile(n.inData("pg_hba.conf"))
	succeed(t, err)
	const clients, refused = "host all all all md5\n", "pg_hba.conf does not admit"
	for rules, want := range map[string]string{
		"":                                      refused,
		"host replication other all md5":        refused,
		"hostssl replication all all md5":       refused,
		"host replication all 127.0.0.0/8 md5":  "",
		"host replication +members samenet md5": "",
		"an invalid line":                       "the next start will fail",
		"host replication all all reject\nhost replication all all md5": refused,
	} {
		t.Log(rules)
		n.plantFiles(clients+rules+"\n", "pg_hba.conf")
		check(want, nil)
	}

	const members, application = "host all,replication all 127.0.0.1/32 md5\n", "host all all all md5\n"
	primary.plantFiles(members+application, "pg_hba.conf")
	primary.ask("select pg_reload_conf()")
	n.plantFiles(members, "pg_hba.conf")
	n.untilWithUpkeep("the missing line is reported", func(in model.Instance) bool {
		return strings.Contains(strings.Join(in.Differs, ""), "the primary admits (host all all all md5)")
	})
	check("", nil)
	connectFrom(t, "127.0.0.9", primary.cfg.Address)
	check("role postgres in database postgres from 127.0.0.9", nil)
	if r := n.must(model.OpPreflight, model.Args{Epoch: 2, Force: true}); len(r.Blockers) > 0 {
		t.Errorf("from a primary that rejects writes: got blockers %q, want none", r.Blockers)
	}
	n.plantFiles("# From database.access\n"+members, "pg_hba.conf")
	check("", nil)
	n.plantFiles(members+application, "pg_hba.conf")
	check("", nil)
	missing := model.Args{Parameters: map[string]string{"unix_socket_directories": "/nowhere"}}
	if got := strings.Join(n.must(model.OpPreflight, missing).Blockers, ""); !strings.Contains(got, "/nowhere does not exist") {
		t.Errorf("a missing socket directory: got blockers %q", got)
	}
	n.plantFiles(string(original), "pg_hba.conf")

	n.ask("alter system set default_transaction_read_only = on")
	check("default_transaction_read_only", nil)
	n.ask("alter system reset default_transaction_read_only")

	n.ask("alter system set synchronous_standby_names = 'gone'")
	n.ask("select pg_reload_conf()")
	n.awaitAnswer("gone", "show synchronous_standby_names")
	check("commits would hang", nil)
	check("", &model.Sync{})

	n.ask("select pg_drop_replication_slot(slot_name) from pg_replication_slots")
	n.ask(`select pg_create_physical_replication_slot('other' || i)
		from generate_series(1, current_setting('max_replication_slots')::int) i`)
	check("max_replication_slots", &model.Sync{})
}
