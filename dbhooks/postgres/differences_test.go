package postgres_test

import (
	"strings"
	"testing"

	"ferryman/model"
)

// A standby reports in advance what it would lack or do differently as the primary.
func TestSwitchoverLossesAreReportedInAdvance(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	with := model.Args{Parameters: map[string]string{"wal_level": "logical"}}
	primary.must(model.OpConfigure, with)
	primary.must(model.OpFence, model.Args{Epoch: 1})
	<-primary.ended
	primary.must(model.OpUnfence, model.Args{Epoch: 1})
	primary.start()
	primary.must(model.OpPromote, model.Args{Epoch: 1})
	primary.ask("select pg_create_logical_replication_slot('cdc', 'test_decoding')")
	primary.ask("create database app template template0 locale_provider icu icu_locale 'en'") // C.UTF-8 is the same everywhere
	primary.ask(`create function gone() returns int language c as '$libdir/plpgsql', 'plpgsql_call_handler'`)
	primary.ask(`update pg_proc set probin = '$libdir/nowhere' where proname = 'gone'; update pg_database set datcollversion = '1.0' where datname = 'app'`)
	primary.ask("create unlogged table cache (k text)")
	primary.ask(waits)
	hasCode := func(n *instance, want ...string) {
		t.Helper()
		in := n.untilWithUpkeep("it says what it costs", func(in model.Instance) bool { return len(in.Differs) == len(want) })
		for i, w := range want {
			if !strings.Contains(in.Differs[i], w) {
				t.Errorf("%s: got %q, want %q", n.cfg.Address, in.Differs[i], w)
			}
		}
	}
	hasCode(primary, "(cdc)", "unlogged tables")
	hasCode(replica, `wal_level is "replica" on this node but "logical"`, "in database app", "nowhere")
}
