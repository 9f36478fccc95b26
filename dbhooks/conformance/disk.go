package conformance

import (
	"time"

	"ferryman/model"
)

// durableAfter is the age at which a write must be on disk: one second, plus time to observe it.
const durableAfter = 1500 * time.Millisecond

// killedAtOnce returns a test that kills all servers and restarts them in the given order. After
// the one with the highest reported position is promoted, no acknowledged write may be missing.
func killedAtOnce(order ...int) func(T, Suite) {
	return func(t T, s Suite) {
		if s.Volatile {
			t.Skip("not applicable: this engine keeps no data when the server is killed (Suite.Volatile)")
		}
		nodes := newCluster(t, s, 3)
		w := startWriter(t, s, nodes[:1])
		for until := time.Now().Add(durableAfter); time.Now().Before(until); {
			w.untilMore(t, 5)
			for _, n := range nodes {
				n.status(t) // as an agent does
			}
		}
		written := w.stop(t)
		for range 2 { // keep polling after the last write
			time.Sleep(durableAfter / 2)
			for _, n := range nodes {
				n.status(t)
			}
		}
		for _, n := range nodes {
			n.kill(t)
		}
		var best *node
		var most model.Result
		for _, i := range order {
			nodes[i].start(t)
			r := nodes[i].preflightWithoutPrimary(t, 2)
			if best != nil && r.History != most.History {
				t.Errorf("after all servers were killed, node %s reports history (timeline) %s and node "+
					"%s reports history %s; want the same history, so that replication positions are "+
					"comparable", nodes[i].cfg.Address, r.History, best.cfg.Address, most.History)
			}
			if best == nil || r.Position > most.Position {
				best, most = nodes[i], r
			}
		}
		best.must(t, model.OpPromote, model.Args{Epoch: 2})
		for _, n := range nodes {
			if n != best {
				n.joins(t, 2, best)
			}
			written.check(t, n)
		}
		best.put(t, "after", "1")
	}
}
