package redis

import (
	"context"
	"errors"
	"fmt"
	"time"

	"ferryman/internal/host/proc"
	"ferryman/model"
)

// connectionMaxAge is the age at which Status replaces its connection, to check that the server
// still accepts new clients.
const connectionMaxAge = 30 * time.Second

// statusCache is the state kept between calls to Status.
type statusCache struct {
	client *client        // nil if there is none
	last   model.Instance // the last observation
	closed bool

	adoption *model.Adoption // cached result from the time in asked
	asked    time.Time
}

// statusInfo reads INFO over the connection of statusConnection. If it succeeds, the caller must
// pass the connection to keepConnection.
func (e *Engine) statusInfo(ctx context.Context) (db *server, in info, closed, err error) {
	if db, closed, err = e.statusConnection(ctx); err != nil {
		return nil, nil, nil, err
	}
	if in, err = db.readInfo(ctx); err != nil {
		e.keepConnection(db.client)
	}
	if limit := in.number("maxclients"); isClosed(closed) && limit > 0 && in.number("connected_clients")+
		in.number("connected_slaves") >= limit {
		closed = errMaxClients // with TLS, the server gives no reason
	}
	return db, in, closed, err
}

var errMaxClients = errors.New("max number of clients reached; raise maxclients")

// statusConnection returns a connection for Status, reusing the previous one if it still works.
// That saves a connection and works even at maxclients. closed is why the server rejected a new
// connection, if it did.
func (e *Engine) statusConnection(ctx context.Context) (db *server, closed, err error) {
	if e.held != nil {
		db, err = e.dial(ctx)
		return db, nil, err
	}
	kept := e.shareConnection(ctx)
	if kept == nil {
		e.keepConnection(nil)
		db, err = e.dial(ctx)
		return db, nil, err
	}
	if time.Since(kept.made) < connectionMaxAge {
		return &server{Engine: e, client: kept}, nil, nil
	}
	db, err = e.dial(ctx)
	if err == nil {
		err = db.client.ping(ctx)
	}
	if isNotListening(err) {
		kept.Close()
		return nil, nil, err
	}
	if err == nil || isLoading(err) {
		kept.Close()
		return db, nil, nil
	}
	db.close()
	return &server{Engine: e, client: kept}, err, nil
}

// session connects to the local server for one operation. If the server refuses a new connection,
// it shares that of Status: a server that Status reports as observable must also be promotable.
func (e *Engine) session(ctx context.Context) (*server, error) {
	e.mu.Lock()
	before := e.looks.client // a later one may lead to a process that was started in the meantime
	e.mu.Unlock()
	db, err := e.dial(ctx)
	if e.held != nil {
		return db, err
	}
	if err == nil {
		err = db.client.ping(ctx)
	}
	if err == nil || isLoading(err) {
		return db, nil
	}
	if isRefusal(err) {
		if kept := e.shareConnection(ctx); kept != nil && kept == before {
			db.close()
			return &server{Engine: e, client: kept, refused: err}, nil
		} else if kept != nil {
			kept.Close()
		}
	}
	if db.client != nil && isServerReply(err) && !isMaxClients(err) {
		return db, nil // the operation's own commands may be allowed
	}
	db.close()
	return nil, err
}

func (e *server) close() {
	if e.client != nil {
		e.client.Close()
	}
}

// shareConnection returns the connection of Status if it still works, or nil. The caller closes it.
func (e *Engine) shareConnection(ctx context.Context) *client {
	e.mu.Lock()
	c := e.looks.client
	if c != nil {
		c.shares.Add(1)
	}
	e.mu.Unlock()
	if c != nil && !isServerReply(c.Ping(ctx).Err()) {
		c.Close()
		return nil
	}
	return c
}

// keepConnection saves c, which may be nil, for the next call to Status.
func (e *Engine) keepConnection(c *client) {
	if e.held != nil {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.looks.closed {
		c, e.looks.client = e.looks.client, c
	}
	if c != nil {
		c.Close()
	}
}

// Close closes the engine's connection. The server keeps running.
func (e *Engine) Close() error {
	if e.held != nil {
		return e.held.end()
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.looks.client != nil {
		e.looks.client.Close()
	}
	e.looks.client, e.looks.closed = nil, true
	return nil
}

// rememberStatus remembers an observation for times when none is possible. refusal is why the
// server rejected a new connection, if the observation came over an older one.
func (e *Engine) rememberStatus(out model.Instance, refusal error) model.Instance {
	e.mu.Lock()
	previous := e.looks.last
	e.looks.last = out
	if out.Healthy {
		e.output = outputError{} // LastError is not called for a server that works
	}
	e.mu.Unlock()
	if e.held == nil && (out.Role != previous.Role || out.Following != previous.Following) {
		_ = e.recordRole(roleOf(out)) // on a full disk the previous record applies
	}
	switch {
	case isMaxClients(refusal):
		out.Healthy, out.Reason = false, fmt.Sprintf("rejecting new connections: %v", refusal)
	case refusal != nil: // neither the guard nor a restarted agent could connect
		out.Unobservable = refusal.Error()
	}
	return out
}

// lastKnownStatus describes a server that refuses the agent: as it was last observed, or, if the
// agent has never observed it, as the marker has it.
func (e *Engine) lastKnownStatus(st state, out model.Instance, refusal error) model.Instance {
	e.mu.Lock()
	last := e.looks.last
	e.mu.Unlock()
	switch {
	case last.Version == "":
		out.Version, out.Role = "unknown", model.RoleReplica
		if st.Primary {
			out.Role, out.Writable = model.RolePrimary, !st.Fenced
			out.Healthy = out.Writable
		}
	case last.PID == 0 || proc.Exists(last.PID):
		out = last
	default: // a new process starts read-only
		out.Version, out.Role = "unknown", model.RoleReplica
	}
	if isClosed(refusal) && !isMaxClients(refusal) {
		refusal = fmt.Errorf("%w; Redis closes new connections; check maxclients and the TLS settings", refusal)
	}
	out.Running, out.Unobservable = true, refusal.Error()
	if isMaxClients(refusal) {
		out.Healthy, out.Reason = false, fmt.Sprintf("rejecting new connections: %v", refusal)
	} else if !out.Healthy {
		out.Reason = "Redis is rejecting the agent's connection: " + refusal.Error()
	}
	return out
}
