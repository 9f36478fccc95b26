package guard_test

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"ferryman/agent/guard"
	"ferryman/dbhooks/demodb"
	"ferryman/internal/testing/testflag"
	"ferryman/model"
	"ferryman/systemd"
)

// unhurried returns a deadline that leaves a loaded machine one second for the fence.
func unhurried() time.Duration { return guard.Boottime() + 8*time.Second }

// A fence that stops the server counts as a fence, not as a crash.
func TestFenceThatStopsTheServer(t *testing.T) {
	t.Parallel()
	testflag.Slow(t)
	for _, tt := range []struct {
		name   string
		before func(p *primary)
	}{
		{"by the guard", func(*primary) {}},
		{"already fenced", func(p *primary) { p.do(model.OpFence, 1) }},
		{"after a crash", func(p *primary) { must(p.T, p.sup.Kill(p.ctx, "db")) }},
		{"started again since", func(p *primary) {
			p.do(model.OpFence, 1)
			p.until("the unit to stop", func() bool { st, err := p.sup.Status(p.ctx, "db"); return err == nil && !st.Active })
			p.startDatabase()
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			p := newPrimaryWithFence(t, "stop")
			p.start()
			deadline := unhurried()
			p.arm(1, deadline)
			tt.before(p)
			var st guard.Status
			p.until("the fence", func() bool { st = p.check(); return !st.Armed })
			p.marked(1)
			if st.Fenced != 1 {
				t.Errorf("got %+v; want epoch 1 fenced", st)
			}
			p.passes(deadline + 200*time.Millisecond)
			up := tt.name == "started again since"
			if p.alive() != up {
				t.Errorf("database is running: got %t, want %t", !up, up)
			}
			if !up {
				var unit systemd.UnitStatus
				p.until("the unit to stop", func() bool { unit, _ = p.sup.Status(p.ctx, "db"); return !unit.Active })
				if unit.Ending() != systemd.ResultSuccess {
					t.Errorf("the unit exited with %s, want success", unit.Ending())
				}
			}
			if why := guard.Killed(p.spec.Dir, time.Now()); why != "" {
				t.Errorf("kill reason: got %q, want none", why)
			}

			// With a new lease the database resumes with its data.
			_, err := p.Disarm(p.ctx, 1)
			must(t, err)
			p.arm(1, far())
			must(t, p.Give(p.ctx, 1))
			p.do(model.OpUnfence, 1)
			p.startDatabase()
			p.do(model.OpPromote, 1)
			must(t, p.Given(p.ctx))
			client := demodb.Dial(p.spec.Database.Address) // the old connection closed with the server
			defer client.Close()
			must(t, client.Put(p.ctx, "after", "1"))
		})
	}
}

// A lagging replica delays the shutdown. The server is killed at the deadline, and not before.
func TestSlowShutdownIsKilledOnlyAtDeadline(t *testing.T) {
	t.Parallel()
	testflag.Slow(t)
	for _, late := range []bool{false, true} {
		t.Run(fmt.Sprintf("too late %t", late), func(t *testing.T) {
			p := newPrimaryWithFence(t, "stop")
			p.start()
			in, err := p.engine.Status(p.ctx)
			must(t, err)
			replica, err := net.Dial("tcp", p.spec.Database.Address)
			must(t, err)
			defer replica.Close()
			_, err = fmt.Fprintf(replica, `{"op":"stream","name":"a replica","history":%q,"position":%d}`+"\n", in.History, in.Position)
			must(t, err)
			var accepted struct{ Error string }
			must(t, json.NewDecoder(bufio.NewReader(replica)).Decode(&accepted))
			if accepted.Error != "" {
				t.Fatal(accepted.Error)
			}
			must(t, p.client.Put(p.ctx, "lacking", "1"))
			deadline := unhurried()
			p.arm(1, deadline)
			p.until("the fence to begin", func() bool {
				in, err := p.engine.Status(p.ctx)
				return err == nil && !in.Writable
			})
			if !late {
				must(t, replica.Close())
			}
			p.until("the fence to end", func() bool { return !p.alive() })
			if now := guard.Boottime(); late && now < deadline {
				t.Errorf("the server exited %v before the deadline, although a streaming replica is behind", deadline-now)
			}
			p.until("the fence", func() bool { return !p.check().Armed })
			at := guard.Boottime()
			if why := guard.Killed(p.spec.Dir, time.Now()); !late && why != "" && at < deadline {
				t.Errorf("kill reason: got %q, want none", why)
			}
			p.marked(1)
		})
	}
}

// A crashed server counts as fenced even if its position cannot be read from disk.
func TestFenceOfCrashedServerWithUnreadableData(t *testing.T) {
	testflag.Slow(t)
	p := newPrimaryWithFence(t, "stop")
	must(t, p.client.Put(p.ctx, "more", "1"))
	must(t, p.sup.Kill(p.ctx, "db"))
	log, err := os.OpenFile(filepath.Join(p.spec.Database.Dir, "db", "log"), os.O_WRONLY, 0)
	must(t, err)
	_, err = log.WriteAt([]byte{0xff}, 9) // damage an early entry, which cannot pass for a torn last write
	must(t, errors.Join(err, log.Close()))
	if _, err := p.engine.Do(p.ctx, model.OpFence, model.Args{Epoch: 1}); err == nil {
		t.Fatal("fence: got nil; the test shows nothing")
	}
	p.start()
	p.arm(1, unhurried())
	p.fenced(1)
	if why := guard.Killed(p.spec.Dir, time.Now()); why != "" {
		t.Errorf("kill reason: got %q, want none", why)
	}
}
