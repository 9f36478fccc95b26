package postgres_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"ferryman"
)

func TestSwitchoverPreflight(t *testing.T) {
	t.Parallel()
	_, n := pair(t, server(t), nil)
	check := func(want string, sync *ferryman.Sync) {
		t.Helper()
		blockers := n.must(ferryman.OpPreflight, ferryman.Args{Epoch: 2, Sync: sync}).Blockers
		if got := strings.Join(blockers, "; "); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("switchover: got blockers %q, want %q", got, want)
		}
		failover := n.must(ferryman.OpPreflight, ferryman.Args{Epoch: 2, Alone: true})
		if len(failover.Blockers) > 0 {
			t.Errorf("failover: got blockers %q, want none", failover.Blockers)
		}
	}
	files := func() []string {
		names, _ := filepath.Glob(filepath.Join(n.cfg.Dir, "*.next-*"))
		return names
	}
	before := files()
	n.must(ferryman.OpPreflight, ferryman.Args{Epoch: 2, DryRun: true})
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
	n.plantFiles(string(original), "pg_hba.conf")

	n.ask("alter system set default_transaction_read_only = on")
	check("default_transaction_read_only", nil)
	n.ask("alter system reset default_transaction_read_only")

	n.ask("alter system set synchronous_standby_names = 'gone'")
	n.ask("select pg_reload_conf()")
	n.comesTo("gone", "show synchronous_standby_names")
	check("commits would hang", nil)
	check("", &ferryman.Sync{})

	n.ask("select pg_drop_replication_slot(slot_name) from pg_replication_slots")
	n.ask(`select pg_create_physical_replication_slot('other' || i)
		from generate_series(1, current_setting('max_replication_slots')::int) i`)
	check("max_replication_slots", &ferryman.Sync{})
}
