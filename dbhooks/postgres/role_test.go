package postgres_test

import (
	"os"
	"testing"

	"ferryman"
	"ferryman/dbhooks/postgres"
)

// No start has writes after a promotion whose agent did not live to see its end, nor after a fence.
func TestStandbySignalComesBack(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil)
	n.start()
	n.ask(postgres.Promotes)
	n.answers("select pg_is_in_recovery()", "f")
	succeed(t, os.Remove(n.inData("standby.signal")))
	n.must(ferryman.OpFence, ferryman.Args{Epoch: 1})
	succeed(t, os.Remove(n.inData("standby.signal")))
}
