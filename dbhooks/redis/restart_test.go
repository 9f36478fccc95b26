package redis_test

import (
	"fmt"
	"strings"
	"testing"

	"ferryman/model"
)

// stopCleanly stops the server as the agent does.
func (m *managed) stopCleanly() {
	m.t.Helper()
	m.do(model.OpCheckpoint, model.Args{})
	m.stop()
}

// After a stop of the whole cluster, a replica continues where it was. It needs a full resync only
// if it lacks writes, which the primary no longer has in its backlog.
func TestResyncAfterAStopOfTheCluster(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		tls, replicaLags bool
		fullResyncs      int
	}{
		"plaintext":        {},
		"TLS":              {tls: true},
		"the replica lags": {replicaLags: true, fullResyncs: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			primary, replica := newPair(t)
			both := []*managed{primary, replica}
			if test.replicaLags {
				replica.command("REPLICAOF 127.0.0.1 1")
			}
			primary.command("SET before stop")
			var ca string
			for _, m := range both {
				m.stopCleanly()
			}
			if test.tls {
				ca = newCA(t, both...)
			}
			for _, m := range both {
				if test.tls {
					m.members = []string{primary.cfg.Address, replica.cfg.Address}
					m.inform(trusting(ca))
				}
				m.start()
				m.awaitStatus(isLoaded)
				if test.tls {
					m.connectTrusting(ca, "")
				}
			}
			before := primary.awaitStatus(isLoaded)
			promoted := primary.do(model.OpPromote, model.Args{Epoch: 1})
			if promoted.Position != before.Position {
				t.Errorf("the promotion moved the offset from %d to %d", before.Position, promoted.Position)
			}
			primary.command("SET after start")
			followed := replica.do(model.OpFollow, model.Args{From: primary.cfg.Address, Epoch: 1})
			want := fmt.Sprintf("sync_full:%d\r", test.fullResyncs)
			if stats := primary.command("INFO stats"); !strings.Contains(stats, want) {
				t.Errorf("want %q in\n%s", want, stats)
			}
			// An automatic failover needs a replica on the recorded replication ID.
			if followed.History != promoted.History {
				t.Errorf("the replica is on %s, but the promotion reported %s", followed.History, promoted.History)
			}
			replica.await(func(model.Instance) bool { return replica.command("MGET key before after") == "[value stop start]" })
			if got := primary.command("CONFIG GET tls-replication"); strings.Contains(got, "yes") != test.tls {
				t.Errorf("the primary has %s", got)
			}
		})
	}
}
