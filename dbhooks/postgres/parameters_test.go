package postgres_test

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"syscall"
	"testing"

	"ferryman/model"
)

// Common settings are accepted even if the server spells their values differently, and they do not
// obstruct the agent.
func TestCommonParametersAreAccepted(t *testing.T) {
	t.Parallel()
	a, b := pair(t, server(t), nil)
	with := model.Args{Parameters: map[string]string{
		"DateStyle": "iso, mdy", "timezone": "europe/berlin", "wal_level": "hot_standby", "wal_compression": "on", "wal_buffers": "-1",
		"archive_command": "test ! -f '/a b/%f'", "log_line_prefix": "%m [%p] ", "unix_socket_permissions": "0770", "tcp_keepalives_idle": "0",
		"search_path": `"$user", app`, "app.tenant": "ä's", "random_page_cost": "1.1", "default_text_search_config": "english",
		"shared_preload_libraries": "pg_stat_statements,auto_explain", "auto_explain.log_min_duration": "1s",
		"statement_timeout": "1ms", "idle_session_timeout": "2s", "default_transaction_isolation": "serializable",
		"restore_command": "sleep 0.3; false", // a slow remote archive
	}}
	a.ask("alter system set random_page_cost = 1.2")
	for _, n := range []*instance{b, a} {
		if r := n.must(model.OpPreflight, with); len(r.Blockers) > 0 {
			t.Fatal(r.Blockers)
		}
		n.restartWith(with.Parameters)
		n.must(model.OpVerify, with)
		if r := n.must(model.OpConfigure, with); r.RestartNeeded {
			t.Error("a restart is requested for settings that are already in effect")
		}
	}
	a.must(model.OpPromote, model.Args{Epoch: 1})
	b.must(model.OpFollow, model.Args{Epoch: 1, From: a.cfg.Address})
	a.must(model.OpCheckpoint, model.Args{})
	a.switchOver(b, 1)
	for name, other := range map[string]string{"random_page_cost": "1.2", "app.tenant": "b", "DateStyle": "german"} {
		if _, err := b.try(model.OpVerify, model.Args{Parameters: map[string]string{name: other}}); err == nil {
			t.Errorf("verify %s = %s: got nil, want it to fail", name, other)
		}
	}
}

// Parameters that would prevent the server from starting, or lock out all users, are rejected
// beforehand.
func TestUnusableParametersAreRejected(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil)
	n.start()
	n.must(model.OpInitialise, model.Args{})
	for _, tt := range []struct{ name, value, want string }{
		{"shared_preload_libraries", "pg_stat_statements, nope", `"nope"`},
		{"session_preload_libraries", "nope", `"nope"`},
		{"local_preload_libraries", "nope", `nope"`},
		{"wal_sender_timeout", "60", "at least 1s"},
		{"max_connections", "2", "superuser_reserved_connections"},
		{"shared_buffers", "7TB", "its host, container or unit allows"},
		{"ssl", "on", "server.crt"},
		{"max_wal_senders", "0", "at least 5"},
		{"log_statement", "some", "ddl"},
		{"include", "other.conf", "config_file"},
	} {
		r := n.must(model.OpPreflight, model.Args{Parameters: map[string]string{tt.name: tt.value}})
		if len(r.Blockers) != 1 || !strings.Contains(r.Blockers[0], tt.want) || strings.Contains(r.Blockers[0], "trial") {
			t.Errorf("%s = %s: got %q, want it to name %s", tt.name, tt.value, r.Blockers, tt.want)
		}
	}
}

func TestParametersThatBlockCommitsAreRejected(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	const names = "synchronous_standby_names"
	for _, tt := range []struct {
		parameters map[string]string
		blocked    bool
	}{
		{map[string]string{names: "nobody"}, true},
		{map[string]string{names: "ANY 2 (*)"}, true},
		{map[string]string{names: "*"}, false},
		{map[string]string{names: `nobody, "` + replica.cfg.Address + `"`}, false},
		{map[string]string{"synchronous_commit": "remote_apply", "recovery_min_apply_delay": "1h"}, true},
		{map[string]string{"recovery_min_apply_delay": "1h"}, false},
	} {
		r := primary.must(model.OpPreflight, model.Args{Parameters: tt.parameters})
		if blocked := len(r.Blockers) > 0; blocked != tt.blocked {
			t.Errorf("preflight of %v: blockers = %q, want any: %t", tt.parameters, r.Blockers, tt.blocked)
		}
	}
}

func TestParametersMustFitTheData(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil)
	fits := map[string]string{"max_prepared_transactions": "2", "wal_level": "logical"}
	n.must(model.OpConfigure, model.Args{Parameters: fits})
	n.bootstrap()
	for _, name := range []string{"a", "b"} { // a new slot would wait for prepared transactions
		n.ask("select pg_create_logical_replication_slot('" + name + "', 'pgoutput')")
	}
	for _, name := range []string{"a", "b", "c"} {
		n.ask("select pg_replication_origin_create('" + name + "')")
		n.ask("select pg_replication_origin_advance('" + name + "', '0/1')")
	}
	n.ask("begin; prepare transaction 'a'")
	n.ask("begin; prepare transaction 'b'")
	originLimit := n.ask(`select min(name) from pg_settings
		where name in ('max_active_replication_origins', 'max_replication_slots')`)
	withReplicaLevel := "logical replication slots (2)"
	if n.ask("select current_setting('server_version_num')::int >= 190000") == "t" {
		withReplicaLevel = "" // a slot raises the effective level
	}
	tests := []struct{ name, value, want string }{
		{originLimit, "3", ""},
		{originLimit, "2", "replication origins (3)"},
		{"max_replication_slots", "1", "replication slots (2)"},
		{"max_prepared_transactions", "1", "prepared transactions (2)"},
		{"max_prepared_transactions", "", "prepared transactions (2)"}, // back to the default
		{"wal_level", "replica", withReplicaLevel},
	}
	for i, tt := range slices.Concat(tests, tests) {
		if i == len(tests) { // the same again on a stopped server
			_, err := n.try(model.OpConfigure, model.Args{})
			failsAs(t, err, model.ErrInvalid, cmp.Or(withReplicaLevel, "prepared transactions (2)"))
			n.stopWith(syscall.SIGINT)
		}
		next := maps.Clone(fits)
		if next[tt.name] = tt.value; tt.value == "" {
			delete(next, tt.name)
		}
		got := strings.Join(n.must(model.OpPreflight, model.Args{Parameters: next}).Blockers, "\n")
		if (got == "") != (tt.want == "") || !strings.Contains(got, tt.want) {
			t.Errorf("%s = %q: got %q, want %q", tt.name, tt.value, got, tt.want)
		}
	}
}

// Limits are lowered on the primary first. A standby starts regardless of its configured limits.
func TestLimitsAreLoweredOnThePrimaryFirst(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	fewer := model.Args{Parameters: map[string]string{"max_connections": "50", "max_locks_per_transaction": "32"}}
	for name, tt := range map[string]struct {
		value   string
		blocked bool
	}{"huge_pages": {"off", true}, "wal_level": {"replica", false}, "work_mem": {"9MB", false}} {
		both := map[string]string{"max_connections": "50", name: tt.value}
		r := primary.must(model.OpPreflight, model.Args{Parameters: both})
		if blocked := len(r.Blockers) > 0; blocked != tt.blocked {
			t.Errorf("preflight of %v: blockers = %q, want any: %t", both, r.Blockers, tt.blocked)
		}
	}
	replica.restartWith(fewer.Parameters)
	replica.must(model.OpVerify, fewer)
	replica.answers("show max_connections", "100")
	primary.restartWith(fewer.Parameters)
	if in, err := primary.Status(t.Context()); err != nil || in.Writable {
		t.Error("the primary started writable")
	}
	primary.must(model.OpPromote, model.Args{Epoch: 1})
	primary.must(model.OpVerify, fewer)
	from := model.Args{Epoch: 1, From: primary.cfg.Address}
	replica.must(model.OpFollow, from)
	replica.untilWithUpkeep("upkeep stops it", func(in model.Instance) bool { return in.Version == "" })
	<-replica.ended
	replica.start()
	replica.must(model.OpVerify, fewer)
	replica.must(model.OpFollow, from)
	replica.answers("show max_connections", "50")
	replica.answers("show max_locks_per_transaction", "32")

	// Raising a limit on the primary first pauses the standby's recovery permanently, so the
	// standby is stopped.
	primary.restartWith(nil)
	primary.must(model.OpPromote, model.Args{Epoch: 1})
	replica.untilWithUpkeep("it ends", func(in model.Instance) bool { return in.Version == "" })
	<-replica.ended
	replica.start()
	replica.must(model.OpFollow, from)
	replica.answers("show max_connections", "100")
}

func TestPromotedStandbyReportsRaisedLimits(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	fewer := model.Args{Parameters: map[string]string{"max_worker_processes": "4"}}
	replica.restartWith(fewer.Parameters)
	replica.must(model.OpFollow, model.Args{Epoch: 1, From: primary.cfg.Address})
	primary.switchOver(replica, 1)
	replica.untilWithUpkeep("it warns", func(in model.Instance) bool {
		return strings.Contains(strings.Join(in.Warnings, "\n"), "a higher max_worker_processes")
	})
	if _, err := replica.try(model.OpVerify, fewer); err == nil {
		t.Error("verify of a primary with a raised limit succeeded")
	}
	if r := replica.must(model.OpPreflight, fewer); !r.PrimaryFirst {
		t.Errorf("preflight = %+v, want the next rollout to restart the primary in place", r)
	}
}
