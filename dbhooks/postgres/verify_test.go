package postgres_test

import (
	"strconv"
	"syscall"
	"testing"
	"time"

	"ferryman/model"
)

func TestVerifyDoesNotWaitForAHungSession(t *testing.T) {
	t.Parallel()
	primary, n := pair(t, server(t), nil)
	final := primary.must(model.OpFence, model.Args{Epoch: 1})
	at := model.Args{History: final.History, Position: final.Position}
	n.must(model.OpVerify, at)
	var session int
	n.until("only the monitoring session is left", func(model.Instance) bool {
		var err error
		session, err = strconv.Atoi(n.ask(
			"select string_agg(pid::text, ',') from pg_stat_activity where application_name = 'ferryman'"))
		return err == nil
	})
	succeed(t, syscall.Kill(session, syscall.SIGSTOP))
	defer func() { succeed(t, syscall.Kill(session, syscall.SIGCONT)) }()
	began := time.Now()
	n.must(model.OpVerify, at)
	if took := time.Since(began); took >= 2*time.Second {
		t.Errorf("verify took %s, want it to give up on the session at once", took)
	}
}
