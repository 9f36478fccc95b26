package conformance

import (
	"errors"
	"path/filepath"
	"time"

	"ferryman"
	"ferryman/dbhooks"
	"ferryman/demo/port"
)

// parametersFromTheStart checks that parameters set before the first start apply to it, and that a
// stopped instance rejects invalid ones and keeps its previous ones.
func parametersFromTheStart(t T, s Suite) {
	cfg := dbhooks.Config{Address: port.Free(), Dir: filepath.Join(t.TempDir(), "data")}
	n := &node{Engine: s.New(cfg), suite: s, cfg: cfg, home: s.Home}
	wanted := ferryman.Args{Parameters: s.Parameters}
	n.must(t, ferryman.OpConfigure, wanted)
	n.start(t)
	n.must(t, ferryman.OpVerify, wanted)

	n.stop(t)
	if len(s.Refused) > 0 {
		if _, err := n.try(t, ferryman.OpConfigure, ferryman.Args{Parameters: s.Refused}); !errors.Is(err, ferryman.ErrInvalid) {
			t.Errorf("setting invalid parameters %v on a stopped server: got error %v; want error %v",
				s.Refused, err, ferryman.ErrInvalid)
		}
	}
	n.start(t)
	n.must(t, ferryman.OpVerify, wanted)

	n.stop(t)
	n.must(t, ferryman.OpConfigure, ferryman.Args{})
	n.start(t)
	n.expectRefusal(t, ferryman.OpVerify, wanted) // back to the defaults
}

// fatalParametersAreReported checks that fatal parameters are either rejected in advance or make
// the server exit with a message. In both cases, it must start with the previous parameters and its
// data.
func fatalParametersAreReported(t T, s Suite) {
	need(t, len(s.Parameters) > 0 && len(s.Fatal) > 0, "Parameters and Suite.Fatal")
	nodes := newCluster(t, s, 2)
	primary, n := nodes[0], nodes[1]
	primary.put(t, "a", "1")
	at := primary.status(t)
	n.must(t, ferryman.OpVerify, ferryman.Args{History: at.History, Position: at.Position})
	before := ferryman.Args{Parameters: s.Parameters}
	n.must(t, ferryman.OpConfigure, before)
	for _, fatal := range s.Fatal {
		with := ferryman.Args{Parameters: fatal}
		told := len(n.must(t, ferryman.OpPreflight, with).Blockers) > 0
		n.stop(t)
		_, err := n.try(t, ferryman.OpConfigure, with)
		if refused := errors.Is(err, ferryman.ErrInvalid); refused != told || err != nil && !refused {
			t.Errorf("setting parameters that prevent startup (%v) on a stopped server: got error %v; "+
				"want error %v if the preflight check rejected them (rejected: %t), and otherwise success", fatal, err, ferryman.ErrInvalid, told)
		}
		if err == nil {
			n.launch(t)
			select {
			case <-n.ended:
			case <-time.After(testTimeout):
				t.Fatalf("the server kept running with parameters %v, which should prevent its startup; "+
					"either the test's parameters are harmless, or the engine did not store them", fatal)
			}
			if n.output.String() == "" {
				t.Errorf("the server was started with invalid parameters %v and exited without output; "+
					"want an error message", fatal)
			}
			n.must(t, ferryman.OpConfigure, before)
		}
		n.start(t)
		n.must(t, ferryman.OpVerify, before)
		n.joins(t, 1, primary)
		n.expectValue(t, "a", "1")
	}
}

// WithProcess calls f while one instance is running, for an engine's own tests.
func WithProcess(t T, e dbhooks.Engine, cfg dbhooks.Config, f func()) {
	t.Helper()
	n := &node{Engine: e, cfg: cfg}
	n.start(t)
	defer n.stop(t)
	f()
}
