package redis_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"ferryman/agent/state/ancestry"
	"ferryman/dbhooks/redis"
	"ferryman/model"
)

// restartWith restarts the server with the given lines added to the redis.conf of newManaged.
func (m *managed) restartWith(lines string) {
	m.t.Helper()
	must(m.t, os.WriteFile(m.cfg.Extra[redis.ConfigFile], []byte("user admin on >admin ~* &* +@all\n"+lines), 0o600))
	m.stop()
	m.start()
}

func TestReplicaThatRejectsReplicatedWritesIsDamagedUntilCloned(t *testing.T) {
	t.Parallel()
	primary, replica := newManaged(t), newManaged(t)
	replica.restartWith("rename-command XADD \"\"\n")
	pair(primary, replica)
	follow := model.Args{From: primary.cfg.Address, Epoch: 1}
	expect := func(when string, damaged bool) {
		t.Helper()
		engine := redis.New(replica.cfg) // as after a restart of the agent
		defer engine.Close()
		in, err := engine.Status(t.Context())
		must(t, err)
		if (in.Damaged != "") != damaged || (in.Incompatible != "") != damaged || in.Healthy == damaged {
			t.Errorf("%s: got %+v, want damage: %t", when, in, damaged)
		}
	}
	expect("at first", false)

	// The write falls between a switchover's preflight and its fence.
	primary.command("XADD orders * item 1")
	end := primary.do(model.OpFence, model.Args{Epoch: 1})
	_, err := replica.Do(timeout(t), model.OpVerify, model.Args{History: end.History, Position: end.Position})
	if err == nil || !strings.Contains(err.Error(), "rejected replicated writes") {
		t.Errorf("verify: got %v, want the rejected writes", err)
	}
	primary.do(model.OpUnfence, model.Args{Epoch: 1})
	replica.command("CONFIG RESETSTAT")
	expect("after a rejected write", true)
	if got := replica.do(model.OpPreflight, model.Args{Epoch: 2}).Blockers; !strings.Contains(fmt.Sprint(got), "ferryman reinit") {
		t.Errorf("a switchover has the blockers %q", got)
	}

	// A clone helps only until the next such write.
	replica.do(model.OpClone, model.Args{From: primary.cfg.Address, Force: true})
	expect("after a clone", false)
	primary.command("XADD orders * item 2")
	replica.await(func(in model.Instance) bool { return in.Damaged != "" })

	replica.do(model.OpCheckpoint, model.Args{})
	replica.stop()
	expect("while stopped", true)
	replica.restartWith("")
	replica.do(model.OpFollow, follow)
	expect("after a restart", true)

	replica.do(model.OpClone, model.Args{From: primary.cfg.Address, Force: true})
	expect("after the repair", false)
	if got := replica.command("XLEN orders"); got != "2" {
		t.Errorf("the replica has %s entries, want 2", got)
	}
}

func TestServerWithDataStartsDespiteAHarmfulRename(t *testing.T) {
	t.Parallel()
	primary, _ := newPair(t)
	primary.restartWith("rename-command DEL \"\"\n")
	primary.await(isLoaded)
	if got := primary.do(model.OpPreflight, model.Args{}).Blockers; !strings.Contains(fmt.Sprint(got), "writes DEL") {
		t.Errorf("a planned restart has the blockers %q", got)
	}
}

// Timestamps make an AOF grow by more than the replication offset.
func TestAOFTimestampsDoNotCountAsWrites(t *testing.T) {
	t.Parallel()
	for _, complete := range []bool{true, false} {
		t.Run(fmt.Sprint("complete=", complete), func(t *testing.T) {
			t.Parallel()
			primary, replica := newPair(t)
			primary.command("CONFIG SET repl-ping-replica-period 3600")
			replica.command("CONFIG SET appendfsync always aof-timestamp-enabled yes")
			write := func(key string) {
				now := func() string { return strings.Fields(replica.command("TIME"))[0] }
				second := now()
				primary.await(func(model.Instance) bool { return now() != second })
				primary.command("SET " + key + " value")
				primary.await(func(model.Instance) bool { return replica.command("EXISTS "+key) == "1" })
			}
			write("marked")
			pid := replica.awaitMark("")
			for i := range 4 {
				write(fmt.Sprint("key", i))
			}
			replica.crash(pid)
			if !complete {
				primary.command("SET a b")
			}
			end := primary.do(model.OpFence, model.Args{Epoch: 1})
			replica.start()

			in, all := replica.awaitStatus(isLoaded), ancestry.At(model.Place{History: end.History, Position: end.Position})
			if got := (ancestry.Tree{}).Compare(ancestry.Of(in, replica.Traits()), all); got.Contains() != complete {
				t.Errorf("the replica at %d with the marks %+v is %s, compared with %s", in.Position, in.Marks, got, all)
			}
			if estimate := ancestry.Estimate(in); estimate.Position > end.Position {
				t.Errorf("the replica is estimated at %s, beyond the primary's end at %s", estimate, all)
			}
		})
	}
}
