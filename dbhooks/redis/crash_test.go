package redis_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"ferryman/agent/state/ancestry"
	"ferryman/model"
)

// crash kills the server. The caller passes the PID, because asking Status for it could record the
// current replication offset on disk.
func (m *managed) crash(pid int) {
	m.t.Helper()
	if pid <= 1 {
		m.t.Fatalf("got process ID %d", pid)
	}
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		m.t.Fatal(err)
	}
	m.stop()
}

// awaitStatus is like await, but returns the status.
func (m *managed) awaitStatus(ok func(model.Instance) bool) (last model.Instance) {
	m.t.Helper()
	m.await(func(in model.Instance) bool { last = in; return ok(in) })
	return last
}

// awaitMark waits for a mark of the current offset that contains text, and returns the PID.
func (m *managed) awaitMark(text string) (pid int) {
	m.t.Helper()
	return m.awaitStatus(func(in model.Instance) bool {
		marks, _ := os.ReadFile(filepath.Join(m.cfg.Dir, "ferryman-positions"))
		return regexp.MustCompile(fmt.Sprintf(`"position":%d,.*%s`, in.Position, text)).Match(marks)
	}).PID
}

func isLoaded(in model.Instance) bool { return in.History != "" }

// After a primary has crashed and restarted, the planner switches over to a replica that is ahead
// of the primary's estimated offset. The replica must then pass verify at the position that fencing
// the primary returns.
func TestCrashedPrimaryIsComparedWithItsReplica(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name                 string
		replicaLags, noMarks bool
	}{
		{name: "the replica has everything"},
		{name: "the replica lags", replicaLags: true},
		{name: "the marks are lost", noMarks: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			primary, replica := newPair(t)
			primary.command("CONFIG SET appendfsync always")
			marks := filepath.Join(primary.cfg.Dir, "ferryman-positions")
			before := primary.awaitStatus(func(in model.Instance) bool {
				text, _ := os.ReadFile(marks)
				return bytes.Contains(text, []byte(in.History))
			})
			write := func(prefix string) {
				for i := range 10 {
					primary.command(fmt.Sprintf("SET %s%d value", prefix, i))
				}
			}
			write("replicated")
			replica.await(func(model.Instance) bool { return replica.command("EXISTS replicated9") == "1" })
			if test.replicaLags {
				replica.command("REPLICAOF 127.0.0.1 1") // the engine's address for no primary
				write("local")
			}
			primary.crash(before.PID)
			if test.noMarks {
				if err := os.Remove(marks); err != nil {
					t.Fatal(err)
				}
			}
			primary.start()

			own, other := primary.awaitStatus(isLoaded), replica.awaitStatus(isLoaded)
			// Without the recorded offsets (marks), the primary's offset depends on the version of
			// Redis.
			ahead := other.Position > own.Position+uint64(own.Unproven)
			if ahead == test.replicaLags && !test.noMarks {
				t.Fatalf("the primary is at %d and about %d bytes more, the replica at %d",
					own.Position, own.Unproven, other.Position)
			}
			answer := primary.do(model.OpPreflight, model.Args{Epoch: 2, Alone: true})
			if test.replicaLags && answer.Position <= other.Position {
				t.Errorf("a failover would find the primary at %d, and the replica at %d", answer.Position, other.Position)
			}
			if !test.replicaLags {
				end := primary.do(model.OpFence, model.Args{Epoch: 1})
				replica.do(model.OpVerify, model.Args{History: end.History, Position: end.Position})
			}
		})
	}
}

func TestOnlyAnOrderlyStopProvesTheEndOfTheAOF(t *testing.T) {
	t.Parallel()
	for _, orderly := range []bool{true, false} {
		primary, _ := newPair(t)
		primary.command("CONFIG SET appendfsync always")
		primary.command("SET key value")
		before := primary.awaitStatus(func(in model.Instance) bool {
			marks, _ := os.ReadFile(filepath.Join(primary.cfg.Dir, "ferryman-positions"))
			return bytes.Contains(marks, fmt.Appendf(nil, `"position":%d,`, in.Position))
		})
		if orderly {
			primary.do(model.OpCheckpoint, model.Args{})
		}
		primary.crash(before.PID)
		primary.start()
		if in := primary.awaitStatus(isLoaded); ancestry.MayHaveLostItsEnd(in) == orderly {
			t.Errorf("orderly = %t: got the marks %+v and %d unproven bytes", orderly, in.Marks, in.Unproven)
		}
	}
}

// PUBLISH advances the offset without reaching the AOF. A replica that crashed before its primary
// can therefore report the higher offset, and must not replace the primary for that.
func TestCrashedReplicaWithTheHigherOffset(t *testing.T) {
	t.Parallel()
	for name, outlives := range map[string]bool{"the replica crashes first": false, "the primary crashes first": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			primary, replica := newPair(t)
			primary.command("CONFIG SET appendfsync always repl-ping-replica-period 3600")
			replica.command("CONFIG SET appendfsync always")
			primaryPID := primary.awaitMark("")
			primary.command("PUBLISH news " + strings.Repeat("x", 4000))
			primary.command("SET replicated value")
			replica.await(func(model.Instance) bool { return replica.command("EXISTS replicated") == "1" })
			if outlives {
				primary.crash(primaryPID)
				replica.crash(replica.awaitMark(`"idle":true`))
			} else {
				replica.crash(replica.awaitMark(""))
				primary.command("SET local value")
				primary.crash(primaryPID)
			}
			primary.start()
			replica.start()

			own, other := primary.awaitStatus(isLoaded), replica.awaitStatus(isLoaded)
			if own.Unproven == 0 || other.Position <= own.Position+uint64(own.Unproven) {
				t.Fatalf("the primary is at %d and about %d bytes more, the replica at %d", own.Position, own.Unproven, other.Position)
			}
			if got := ancestry.MayReplace(other, own, []model.Instance{other}); got != outlives {
				t.Errorf("the replica with the marks %v may replace the primary with %v: got %t", other.Marks, own.Marks, got)
			}
			if !primary.do(model.OpPreflight, model.Args{Epoch: 2, Alone: true}).LowerBound {
				t.Error("the primary's answer to a failover claims to be exact")
			}
		})
	}
}
