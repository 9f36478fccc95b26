package conformance

import (
	"time"

	"ferryman"
)

// settled is how old a write is that has to be on disk: a second, and what it takes to look.
const settled = 1500 * time.Millisecond

// killedAtOnce has every process end without a word, and come back in that order. Whoever holds the
// most by its own account is promoted; then all that was acknowledged is there.
func killedAtOnce(order ...int) func(T, Suite) {
	return func(t T, s Suite) {
		if s.Volatile {
			t.Skip("not applicable: this engine keeps no data when the server is killed (Suite.Volatile)")
		}
		nodes := newCluster(t, s, 3)
		w := startWriter(t, s, nodes[:1])
		for until := time.Now().Add(settled); time.Now().Before(until); {
			w.untilMore(t, 5)
			for _, n := range nodes {
				n.status(t) // as an agent does
			}
		}
		written := w.stop(t)
		for range 2 { // the looks go on
			time.Sleep(settled / 2)
			for _, n := range nodes {
				n.status(t)
			}
		}
		for _, n := range nodes {
			n.kill(t)
		}
		var best *node
		var most ferryman.Result
		for _, i := range order {
			nodes[i].start(t)
			r := nodes[i].alone(t, 2)
			if best != nil && r.History != most.History {
				t.Errorf("after all servers were killed, node %s reports history %s and node %s "+
					"reports history %s; want the same history, so that positions are "+
					"comparable", nodes[i].cfg.Address, r.History, best.cfg.Address, most.History)
			}
			if best == nil || r.Position > most.Position {
				best, most = nodes[i], r
			}
		}
		best.must(t, ferryman.OpPromote, ferryman.Args{Epoch: 2})
		for _, n := range nodes {
			if n != best {
				n.joins(t, 2, best)
			}
			written.check(t, n)
		}
		best.put(t, "after", "1")
	}
}
