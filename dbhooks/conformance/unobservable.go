package conformance

import "ferryman/model"

// refusedLoginIsNotDown checks that an engine that cannot log in reports its primary as alive and
// writable, and never reports a fence that has not happened.
func refusedLoginIsNotDown(t T, s Suite) {
	primary := newCluster(t, s, 2)[0]
	primary.Engine = s.LockedOut(primary.cfg)
	if in := primary.status(t); !in.Running || in.Version == "" || !in.Writable || in.Unobservable == "" {
		t.Errorf("status when the agent cannot log in to the server: got %+v; want running and "+
			"writable, with the fields Version and Unobservable set", in)
	}
	primary.put(t, "a", "1")
	if _, err := primary.try(t, model.OpFence, model.Args{Epoch: 1}); err == nil {
		primary.refusesWrites(t)
	}
}
