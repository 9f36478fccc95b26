package postgres_test

import (
	"syscall"
	"testing"

	"ferryman/model"
)

// In a failover, the candidate first replicates from the most advanced standby if that standby has
// neverPromote set.
func TestCandidateCatchesUpFromAStandby(t *testing.T) {
	t.Parallel()
	primary, ahead := pair(t, server(t), nil)
	candidate := newInstance(t, primary.cfg.Program, nil)
	candidate.rejoins(model.OpClone, primary, 1)
	candidate.stopWith(syscall.SIGINT)
	primary.ask("create table kv as select generate_series(1, 1000) k")
	ahead.until("it has the table", func(model.Instance) bool {
		return ahead.ask("select to_regclass('kv') is not null") == "t"
	})
	primary.stopWith(syscall.SIGQUIT)

	candidate.start()
	candidate.followAt(1, ahead)
	survey := model.Args{Epoch: 2, Alone: true}
	got, want := candidate.must(model.OpPreflight, survey), ahead.must(model.OpPreflight, survey)
	if got.History != want.History || got.Position != want.Position || len(got.Blockers) > 0 {
		t.Fatalf("the candidate answers %+v, its source %+v", got, want)
	}
	candidate.promoteAt(2)
	candidate.answers("select count(*) from kv", "1000")
	ahead.followAt(2, candidate)
}
