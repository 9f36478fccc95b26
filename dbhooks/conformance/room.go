package conformance

import (
	"context"
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/model"
)

// refusesWritesOnAFullDisk checks that a primary with a full disk responds and reports why it
// rejects writes, recovers when space is freed, and can switch over while the disk is full.
func refusesWritesOnAFullDisk(t T, s Suite) {
	nodes := newCluster(t, s, 3)
	primary, next, other := nodes[0], nodes[1], nodes[2]
	// Exceeding the file size limit raises SIGXFSZ, which would kill most programs.
	primary.with = func(c dbhooks.Command) dbhooks.Command {
		c.Exec = append([]string{"/bin/sh", "-c", `trap "" XFSZ; exec "$@"`, "sh"}, c.Exec...)
		return c
	}
	primary.stop(t)
	primary.start(t)
	primary.must(t, model.OpPromote, model.Args{Epoch: 1})
	for _, n := range nodes[1:] {
		n.joins(t, 1, primary)
	}
	primary.must(t, model.OpVerify, model.Args{Version: primary.status(t).Version})

	written := 0
	fill := func() {
		t.Helper()
		primary.limitFiles(t, strconv.Itoa(256<<10))
		for ; ; written++ {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			err := s.Put(ctx, primary.cfg, fmt.Sprint("full", written), strings.Repeat("x", 4000))
			cancel()
			if err != nil {
				break
			}
			if written > 1000 {
				t.Fatal("cannot test a full disk: the server keeps accepting writes although its file " +
					"size limit has been reached")
			}
		}
		in := primary.until(t, "the server reports why it rejects writes", func(in model.Instance) bool {
			return in.Refuses != ""
		})
		if !in.Running || in.Healthy {
			t.Errorf("status on a full disk: got %+v; want running and not healthy", in)
		}
	}
	fill()
	primary.limitFiles(t, "unlimited")
	primary.until(t, "the server accepts writes again", func(in model.Instance) bool { return in.Healthy && in.Refuses == "" })
	primary.put(t, "room", "1")

	fill()
	final := primary.fence(t, 1)
	next.must(t, model.OpVerify, model.Args{History: final.History, Position: final.Position})
	next.must(t, model.OpPromote, model.Args{Epoch: 2})
	other.joins(t, 2, next)
	next.put(t, "after", "1")
	next.expectValue(t, "room", "1")
	for i := range written {
		next.expectValue(t, fmt.Sprint("full", i), strings.Repeat("x", 4000))
	}
	if primary.Traits().FenceStops {
		primary.start(t) // the new process has no limit
	} else {
		primary.limitFiles(t, "unlimited")
	}
	primary.joins(t, 2, next)
	primary.expectValue(t, "after", "1")
}

// limitFiles sets the process's file size limit, to simulate a full disk.
func (n *node) limitFiles(t T, bytes string) {
	t.Helper()
	out, err := exec.Command("prlimit", "--pid", strconv.Itoa(n.process.Process.Pid), "--fsize="+bytes+":").CombinedOutput()
	if err != nil {
		t.Fatalf("cannot set the server's file size limit with prlimit (from util-linux): %v: %s", err, out)
	}
}
