package guard

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"time"

	"ferryman/agent/sentinel"
	"ferryman/dbhooks"
)

// The requests. Each is one line of JSON on the socket, and so is its reply; a connection carries
// any number of them, one after another.
const (
	opCheck   = "check"
	opArm     = "arm"
	opDisarm  = "disarm"
	opGive    = "give"
	opGiven   = "given"
	opRelease = "release"
	opTell    = "tell"
	opReplace = "replace"
	opQuit    = "quit"
)

type request struct {
	Op       string             `json:"op"`
	Epoch    uint64             `json:"epoch,omitempty"`
	Deadline time.Duration      `json:"deadline,omitempty"` // arm: nanoseconds of Boottime
	Sent     time.Duration      `json:"sent,omitempty"`     // arm: set by Client.SetDeadline
	Program  string             `json:"program,omitempty"`  // replace
	Args     []string           `json:"args,omitempty"`
	Standby  int                `json:"standby,omitempty"`  // check: the caller's PID, if a standby
	Topology *sentinel.Topology `json:"topology,omitempty"` // tell
}

// Status is the guard's state, included in every reply.
type Status struct {
	PID     int    `json:"pid"`
	Version string `json:"version"`
	Spec    string `json:"spec"` // digest of the Spec
	// Epoch is the newest epoch that the guard has seen. If Armed is set, it is fenced at Deadline,
	// in nanoseconds of Boottime.
	Epoch    uint64        `json:"epoch"`
	Armed    bool          `json:"armed"`
	Deadline time.Duration `json:"deadline"`
	// Fenced is the epoch that was last fenced, until Disarm acknowledges it.
	Fenced uint64 `json:"fenced"`
	// Standby reports that a standby guard checked on this one within the last second.
	Standby bool `json:"standby"`
	// Unbound is why the guard cannot listen on Spec.Sentinel.
	Unbound string `json:"unbound,omitempty"`
}

type reply struct {
	Status
	Error  string `json:"error,omitempty"`
	Kind   string `json:"kind,omitempty"`   // of the error: a key of kinds
	Retire bool   `json:"retire,omitempty"` // tells a standby that it is not needed
}

// kinds lists the sentinel errors that keep their identity across the socket.
var kinds = map[string]error{"epoch": dbhooks.ErrEpoch, "fenced": dbhooks.ErrFenced, "armed": ErrArmed, "fencing": ErrFencing}

func (r *reply) refuse(err error) {
	r.Error = err.Error()
	for kind, target := range kinds {
		if errors.Is(err, target) {
			r.Kind = kind
		}
	}
}

// err returns the reply's error, which has the guard's message and wraps the error for Kind.
func (r *reply) err() error {
	if r.Error == "" {
		return nil
	}
	return &refusal{r.Error, kinds[r.Kind]}
}

type refusal struct {
	text string
	kind error
}

func (r *refusal) Error() string { return r.text }
func (r *refusal) Unwrap() error { return r.kind }

// line is a connection to the active guard.
type line struct {
	conn  net.Conn
	lines *bufio.Reader
}

func dial(ctx context.Context, socket string) (*line, error) {
	var d net.Dialer
	conn, err := d.DialContext(ctx, "unix", socket)
	if err != nil {
		return nil, err
	}
	return &line{conn, bufio.NewReader(conn)}, nil
}

// roundTrip sends a request and waits for the reply. After an error, the connection is unusable.
func (l *line) roundTrip(ctx context.Context, req request) (reply, error) {
	defer context.AfterFunc(ctx, func() { _ = l.conn.SetDeadline(time.Unix(1, 0)) })()
	var rep reply
	raw, err := json.Marshal(req)
	if err == nil {
		_, err = l.conn.Write(append(raw, '\n'))
	}
	if err == nil {
		raw, err = l.lines.ReadBytes('\n')
	}
	if err == nil {
		err = json.Unmarshal(raw, &rep)
	}
	if err != nil {
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		return rep, fmt.Errorf("the fencing watchdog (ferryman-guard) did not respond to request %q: %w", req.Op, err)
	}
	return rep, nil
}

func (l *line) close() { _ = l.conn.Close() }
