package conformance

import (
	"crypto/sha256"
	"fmt"
	"strconv"

	"ferryman/model"
)

// loadsSlowly checks that a server reports its progress while it loads its data. Meanwhile it must
// not appear dead or empty, a promotion must be refused, and verify must wait.
func loadsSlowly(t T, s Suite) {
	need(t, s.Slowly != nil, "Slowly")
	nodes := newCluster(t, s, 2)
	primary, slow := nodes[0], nodes[1]
	const keys = 200
	for i := range keys {
		primary.put(t, strconv.Itoa(i), fmt.Sprintf("%x", sha256.Sum256([]byte{byte(i)}))) // incompressible
	}
	at := model.Args{History: primary.status(t).History, Position: primary.status(t).Position}
	slow.must(t, model.OpVerify, at)
	slow.stop(t)
	slow.with = s.Slowly
	slow.launch(t)
	loads := func(in model.Instance) bool { return in.Running && in.Version != "" && in.Work != nil }
	first := slow.up(t, "the server reports that it is loading data", loads)
	if !first.Initialised || first.Writable || first.Healthy || first.Reason == "" {
		t.Errorf("status while the server is loading data: got %+v; want initialised, read-only and "+
			"unhealthy, with a reason", first)
	}
	held := make(chan error, 1)
	go func() {
		_, err := slow.try(t, model.OpVerify, at)
		held <- err
	}()
	r, err := slow.try(t, model.OpPreflight, model.Args{Epoch: 2, Alone: true})
	if in := slow.status(t); loads(in) && (err != nil || len(r.Blockers) == 0) {
		t.Errorf("the preflight check must refuse to promote a server that is loading data; got result "+
			"%+v, error %v", r, err)
	}
	moved := false
	slow.up(t, "the server has loaded its data", func(in model.Instance) bool {
		moved = moved || loads(in) && in.Work.Done > first.Work.Done
		return in.Version != "" && in.Work == nil
	})
	if !moved {
		t.Errorf("status while loading data: the reported progress stayed at %s; want it to advance", first.Work)
	}
	if err := <-held; err != nil {
		t.Errorf("the verify operation must wait for a server that is loading data and then succeed; "+
			"got error %v", err)
	}
	slow.joins(t, 1, primary)
	slow.expectValue(t, strconv.Itoa(keys-1), fmt.Sprintf("%x", sha256.Sum256([]byte{keys - 1})))
}
