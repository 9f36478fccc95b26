// Package state is the replicated state machine: its commands, their encoding and their effects.
// Apply is a pure function that enforces the safety rules, regardless of what the leader believed
// when it proposed a command.
package state

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"ferryman/model"
)

// Format is the newest format of commands and records that this build supports. Raise it for any
// change that older agents could not read or would apply differently. A feature may be used only
// once model.State.Format has reached its format, which the planner raises when all agents
// support it.
const Format uint32 = 8

// Command is one Raft log entry. It is applied atomically.
type Command struct {
	// At is the proposing leader's clock; Apply reads no other.
	At          time.Time          `json:"at"`
	Bootstrap   *Bootstrap         `json:"bootstrap,omitempty"`
	Outcomes    []model.Outcome    `json:"outcomes,omitempty"`
	Transitions []model.Transition `json:"moves,omitempty"`
	Steps       []model.Step       `json:"steps,omitempty"`
	Accept      *model.Accepted    `json:"accept,omitempty"`
	Refuse      *model.Refusal     `json:"refuse,omitempty"`
	Join        *model.Member      `json:"join,omitempty"`
	Request     *model.Request     `json:"request,omitempty"`
	Writes      *model.Writes      `json:"writes,omitempty"`
	Written     *model.Written     `json:"written,omitempty"`
	// Head requires FormatCauses.
	Head *model.Written `json:"head,omitempty"`
	// Reachability requires FormatOperations.
	Reachability []Reachability `json:"reachability,omitempty"`
	// Crashes requires FormatHosts.
	Crashes []Crash `json:"crashes,omitempty"`
	// Outages have finished, and are oldest first. They require FormatOutages.
	Outages []model.Outage `json:"outages,omitempty"`
}

// Bootstrap creates the cluster with its first member, in that member's Format.
type Bootstrap struct {
	Cluster string       `json:"cluster"`
	Format  uint32       `json:"format"`
	Member  model.Member `json:"member"`
}

// Empty reports whether the command would change nothing.
func (c Command) Empty() bool {
	return c.Bootstrap == nil && len(c.Outcomes) == 0 && len(c.Transitions) == 0 && len(c.Steps) == 0 &&
		c.Accept == nil && c.Refuse == nil && c.Join == nil && c.Request == nil && c.Writes == nil && c.Written == nil &&
		c.Head == nil && len(c.Reachability) == 0 && len(c.Crashes) == 0 && len(c.Outages) == 0
}

// Encode returns a command as a Raft log entry: one format byte, then JSON. The format is that of
// the state, or the one that the command raises it to, so that an agent that does not support it
// stops.
func Encode(s model.State, c Command) ([]byte, error) {
	if s.Outdated() && (len(c.Transitions) == 0 || c.Transitions[0].Kind != model.TransitionRaiseFormat) {
		return nil, fmt.Errorf("%w: the cluster state still has format %d; it is upgraded once a quorum of "+
			"agents runs 0.7.0 or later", model.ErrUnavailable, s.Format)
	}
	data, err := json.Marshal(c)
	if err != nil {
		return nil, fmt.Errorf("encode command: %w", err)
	}
	format := s.Format
	if c.Bootstrap != nil {
		format = c.Bootstrap.Format
	}
	for _, m := range c.Transitions {
		format = max(format, m.Format)
	}
	return append([]byte{byte(format)}, data...), nil
}

// ErrUnknownCommand means that a newer agent wrote a Raft log entry or snapshot. The node must
// stop, or its state would diverge from that of the others.
var ErrUnknownCommand = errors.New("this agent cannot read the replicated cluster state; install the version " +
	"that the other agents run")

func tooNew(format uint32) error {
	return fmt.Errorf("%w (the state has format %d; this agent supports up to %d)", ErrUnknownCommand, format, Format)
}

// Decode reads a log entry.
func Decode(data []byte) (Command, error) {
	if len(data) == 0 {
		return Command{}, fmt.Errorf("%w (the Raft log entry is empty)", ErrUnknownCommand)
	}
	if uint32(data[0]) > Format {
		return Command{}, tooNew(uint32(data[0]))
	}
	var c Command
	dec := json.NewDecoder(bytes.NewReader(data[1:]))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&c); err != nil {
		return Command{}, fmt.Errorf("%w (%v)", ErrUnknownCommand, err)
	}
	return c, nil
}
