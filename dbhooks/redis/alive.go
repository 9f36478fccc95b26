package redis

import (
	"context"
	"errors"
	"io"
	"time"

	"ferryman/model"
)

var errPostponed = errors.New("the server responds but does not run the agent's commands, as during " +
	"CLIENT PAUSE ALL; wait for the pause to expire, and use CLIENT PAUSE WRITE in the future")

// statusOrPostponed is status for a server that may be under CLIENT PAUSE ALL. Such a server runs
// no command, not even a login, so a timeout alone cannot tell it from a hung one.
//
// Both checks fit into the caller's deadline, because a hung server must be found no later. The
// probe starts halfway, so that a working server never sees it, and the query ends slightly early,
// so that the result arrives before the caller gives up.
func (e *Engine) statusOrPostponed(ctx context.Context, st state, known model.Instance) model.Instance {
	deadline, ok := ctx.Deadline()
	if !ok || e.held != nil { // a bound engine must not report stale state
		return e.status(ctx, st, known)
	}
	limit := time.Until(deadline)
	responded := make(chan bool, 1)
	probe, stopProbe := context.WithCancel(ctx)
	defer stopProbe()
	timer := time.AfterFunc(limit/2, func() { responded <- e.responds(probe) })
	query, cancel := context.WithTimeout(ctx, limit-limit/10)
	defer cancel()
	out := e.status(query, st, known)
	if timer.Stop() {
		return out
	}
	if !out.Running || out.Version != "" {
		stopProbe()
		<-responded
	} else if <-responded {
		return e.lastKnownStatus(st, known, errPostponed)
	}
	return out
}

// responds reports whether the server's main thread is working. Redis rejects a command that lacks
// its argument before it checks for a login or a pause. A connection or a TLS handshake would prove
// nothing, because the kernel or a proxy can provide those.
func (e *Engine) responds(ctx context.Context) bool {
	c, err := e.connectWith(ctx, e.localAddress(), "")
	if err != nil {
		return false
	}
	defer c.end()
	defer context.AfterFunc(ctx, func() { c.conn.Close() })()
	// The client library would first send HELLO, which a pause postpones.
	if _, err := io.WriteString(c.conn, "*1\r\n$4\r\nECHO\r\n"); err != nil {
		return false
	}
	var reply [1]byte
	_, err = io.ReadFull(c.conn, reply[:])
	return err == nil && reply[0] == '-'
}
