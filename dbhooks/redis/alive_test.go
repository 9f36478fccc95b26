package redis_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/redis"
	"ferryman/model"
)

// answerTime is how long the agent waits for a status.
const answerTime = 2 * time.Second

// statusInTime returns the status under the agent's deadline, and whether it arrived before that.
func statusInTime(t *testing.T, e *redis.Engine) (in model.Instance, inTime bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), answerTime)
	defer cancel()
	in, err := e.Status(ctx)
	if err != nil {
		t.Fatal(err)
	}
	return in, ctx.Err() == nil
}

// newPrimary starts a writable server. edit may change its configuration.
func newPrimary(t *testing.T, edit func(*dbhooks.Config)) (m *managed, pid int) {
	t.Helper()
	m = &managed{t: t}
	_, m.cfg = withOwnFile(t, dbhooks.Config{Program: server(t)}, "user admin on >admin ~* &* +@all\n")
	edit(&m.cfg)
	m.Engine = redis.New(m.cfg)
	m.connectAdmin()
	m.start()
	m.do(model.OpInitialise, model.Args{})
	m.do(model.OpPromote, model.Args{Epoch: 1})
	m.await(func(in model.Instance) bool { pid = in.PID; return in.Healthy && in.Work == nil })
	if pid == 0 {
		t.Fatal("the status has no process ID")
	}
	return m, pid
}

func TestPausedPrimaryIsAliveAndAStoppedOneIsHung(t *testing.T) {
	t.Parallel()
	for _, password := range []string{"", "secret"} {
		t.Run("password="+password, func(t *testing.T) {
			t.Parallel()
			primary, pid := newPrimary(t, func(c *dbhooks.Config) { c.Password = password })
			t.Cleanup(func() { _ = syscall.Kill(pid, syscall.SIGKILL) }) // nothing else ends the pause
			primary.command("CLIENT PAUSE 600000 ALL")
			// With the old connection, with a new one, and after a restart of the agent.
			for i, e := range []*redis.Engine{primary.Engine, primary.Engine, redis.New(primary.cfg)} {
				in, inTime := statusInTime(t, e)
				if !inTime || !in.Running || !in.Writable || !in.Healthy || in.Version == "" ||
					!strings.Contains(in.Unobservable, "CLIENT PAUSE") {
					t.Errorf("status %d: got %+v, in time: %t; want an unobservable, writable primary", i, in, inTime)
				}
			}

			if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
				t.Fatal(err)
			}
			began := time.Now()
			in, _ := statusInTime(t, primary.Engine)
			if took := time.Since(began); !in.Running || in.Version != "" || in.Unobservable != "" || took > answerTime*3/2 {
				t.Errorf("after SIGSTOP: got %+v after %s, want a hung server within %s", in, took, answerTime)
			}
		})
	}
}

func TestBlockedMainThreadIsHung(t *testing.T) {
	t.Parallel()
	primary, pid := newPrimary(t, func(c *dbhooks.Config) {
		_, *c = withOwnFile(t, *c, "enable-debug-command yes\nuser admin on >admin ~* &* +@all\n")
	})
	t.Cleanup(func() { _ = syscall.Kill(pid, syscall.SIGKILL) })
	conn, err := net.Dial("tcp", primary.cfg.Address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := io.WriteString(conn, "DEBUG SLEEP 600\r\n"); err != nil {
		t.Fatal(err)
	}
	err = dbhooks.Poll(timeout(t), func(context.Context) (bool, string, error) {
		in, _ := statusInTime(t, primary.Engine)
		if in.Unobservable != "" {
			return false, "", fmt.Errorf("got %+v, want a hung server", in)
		}
		return in.Running && in.Version == "", "the server still responds", nil
	})
	if err != nil {
		t.Error(err)
	}
}

func TestWritePauseIsReportedIfTheServerRevealsIt(t *testing.T) {
	t.Parallel()
	primary, _ := newPrimary(t, func(*dbhooks.Config) {})
	primary.command("CLIENT PAUSE 600000 WRITE")
	revealed := strings.Contains(primary.command("INFO clients"), "paused_actions:")
	in, _ := statusInTime(t, primary.Engine)
	if !in.Healthy || !in.Writable || strings.Contains(in.ReadOnly, "CLIENT UNPAUSE") != revealed {
		t.Errorf("got %+v; want a healthy primary that reports the pause: %t", in, revealed)
	}
	primary.command("CLIENT UNPAUSE")
	if in, _ := statusInTime(t, primary.Engine); in.ReadOnly != "" {
		t.Errorf("after the pause: got %q in ReadOnly", in.ReadOnly)
	}
}
