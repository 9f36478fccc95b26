package model

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Remedy lists what an operator can do to end a wait. The zero value is an empty list. Remedies are
// immutable, and equal if their actions are. In JSON, a remedy is an array of actions.
type Remedy struct {
	last any // nil or a remedyLink; a slice would make Wait incomparable
}

type remedyLink struct {
	earlier Remedy
	action  Action
}

// Action is one thing that an operator can do.
type Action struct {
	Kind ActionKind `json:"kind"`
	// Request is what the command of an ActionRequest sends, except for its sender.
	Request Request `json:"request,omitzero"`
	// Command is the command line of an ActionCommand, without the program's name.
	Command string `json:"command,omitempty"`
	// Node is the name of the node on which any other action is taken, if the wait can name one.
	Node string `json:"node,omitempty"`
	// Key is the key that an ActionPublish changes, such as "database.durability", or empty for any
	// change. Value is its new value, or empty if the operator has to choose one.
	Key   string `json:"key,omitempty"`
	Value string `json:"value,omitempty"`
	// Text describes an action that is not a command, in the imperative.
	Text string `json:"text,omitempty"`
	// Condition is what the operator has to establish first, and Purpose what the action achieves.
	Condition string `json:"condition,omitempty"`
	Purpose   string `json:"purpose,omitempty"`
	// Follows means that the action is taken after the previous one, not instead of it.
	Follows bool `json:"follows,omitempty"`
}

// ActionKind is the kind of an operator's action.
type ActionKind string

// The kinds of actions.
const (
	ActionRequest   ActionKind = "request"    // run the command that sends Request
	ActionCommand   ActionKind = "command"    // run Command on the host of Node
	ActionPublish   ActionKind = "publish"    // change the desired state
	ActionBringBack ActionKind = "bring-back" // start the host or agent of Node, or reconnect it
	ActionRepair    ActionKind = "repair"     // remove the cause of the failure on Node
	ActionStop      ActionKind = "stop"       // make sure that the database on Node is down
	ActionMoveData  ActionKind = "move-data"  // move the data directory of Node away
	ActionAddNode   ActionKind = "add-node"   // start an agent on a new host
	ActionWait      ActionKind = "wait"       // do nothing, because the wait may end by itself
	ActionOther     ActionKind = "other"      // only Text describes it
)

// AnyNode stands for a node that the operator has to choose, in the request of an action.
const AnyNode = "NODE"

// NewRemedy returns the remedy that consists of actions.
func NewRemedy(actions ...Action) (r Remedy) {
	for _, a := range actions {
		r = Remedy{remedyLink{r, a}}
	}
	return r
}

// Actions returns the actions of r in order.
func (r Remedy) Actions() []Action {
	link, ok := r.last.(remedyLink)
	if !ok {
		return nil
	}
	return append(link.earlier.Actions(), link.action)
}

// Options returns the alternatives in r. Each is a sequence of actions that can end the wait.
func (r Remedy) Options() (options [][]Action) {
	for _, a := range r.Actions() {
		if !a.Follows || options == nil {
			options = append(options, nil)
		}
		options[len(options)-1] = append(options[len(options)-1], a)
	}
	return options
}

// Or returns r followed by the alternatives in others, except for those that it already has.
func (r Remedy) Or(others ...Remedy) Remedy {
	options := r.Options()
	for _, other := range others {
		for _, option := range other.Options() {
			if !slices.ContainsFunc(options, func(o []Action) bool { return slices.Equal(o, option) }) {
				options = append(options, option)
			}
		}
	}
	return NewRemedy(slices.Concat(options...)...)
}

// Then returns r with its last alternative continued by next.
func (r Remedy) Then(next Remedy) Remedy {
	actions := next.Actions()
	if len(actions) > 0 {
		actions[0].Follows = r.last != nil
	}
	return NewRemedy(append(r.Actions(), actions...)...)
}

// If returns r with a condition on its first action, such as "its host is lost".
func (r Remedy) If(condition string) Remedy {
	actions := r.Actions()
	if len(actions) > 0 {
		actions[0].Condition = condition
	}
	return NewRemedy(actions...)
}

// To returns r with a purpose for its last action, such as "skip the wait".
func (r Remedy) To(purpose string) Remedy {
	if link, ok := r.last.(remedyLink); ok {
		link.action.Purpose = purpose
		r.last = link
	}
	return r
}

// String returns r as the end of a message, from the semicolon on, or "" if r is empty.
func (r Remedy) String() string {
	var text strings.Builder
	for i, a := range r.Actions() {
		switch {
		case a.Condition != "":
			text.WriteString("; if " + a.Condition + ", ")
		case i == 0:
			text.WriteString("; ")
		case a.Follows:
			text.WriteString(", then ")
		default:
			text.WriteString(", or ")
		}
		text.WriteString(a.String())
	}
	return text.String()
}

// MarshalJSON implements json.Marshaler.
func (r Remedy) MarshalJSON() ([]byte, error) { return json.Marshal(r.Actions()) }

// UnmarshalJSON implements json.Unmarshaler.
func (r *Remedy) UnmarshalJSON(data []byte) error {
	var actions []Action
	err := json.Unmarshal(data, &actions)
	*r = NewRemedy(actions...)
	return err
}

// String returns a in the imperative, without its condition.
func (a Action) String() string {
	text := a.Text
	if line := a.CommandLine(); line != "" {
		if text = "run `ferryman " + line + "`"; a.Node != "" {
			text += " on " + a.Node
		}
	}
	if a.Purpose != "" {
		text += " to " + a.Purpose
	}
	return text
}

// requestCommands has the command for each request that can be a remedy.
var requestCommands = map[RequestKind]string{
	RequestResume: "rollout resume", RequestContinue: "rollout continue", RequestAbort: "rollout abort",
	RequestLift: "rollout lift", RequestUndo: "rollout undo", RequestUndoMajor: "rollout undo --major",
	RequestReleaseReserve: "rollout release-reserve", RequestFreeze: "freeze", RequestUnfreeze: "unfreeze",
	RequestUnmanage: "pause", RequestManage: "resume", RequestSwitchover: "switchover",
	RequestFailover: "failover", RequestRestart: "restart", RequestRestartNode: "restart",
	RequestCancelRestart: "restart --cancel", RequestReinit: "reinit", RequestCancelReinit: "reinit --cancel",
	RequestAdopt: "adopt", RequestLeave: "leave", RequestRestore: "restore",
	RequestCancelRestore: "restore --cancel", RequestContinueHosts: "hosts continue",
	RequestAbortHosts: "hosts abort", RequestCancelTurn: "hosts cancel", RequestReleaseHost: "hosts release",
}

// CommandLine returns the arguments of the ferryman command that takes the action, or "".
func (a Action) CommandLine() string {
	r := a.Request
	words := []string{a.Command, requestCommands[r.Kind]}
	add := func(given bool, more ...string) {
		if given {
			words = append(words, more...)
		}
	}
	add(r.Turn.AcceptOutage, "--accept-outage")
	add(r.Resume.Authoritative, "--authoritative")
	add(r.Kind == RequestRestore && r.Node != "", "--node")
	words = append(words, r.Node, r.Release)
	add(r.Slot != "", "--slot", r.Slot)
	add(r.Dead, "--primary-is-dead")
	add(r.AcceptLoss, "--accept-data-loss")
	add(r.Revoke, "--revoke")
	add(r.Resume.Force, "--force")
	add(r.Consent != "", "--accept", string(r.Consent))
	add(r.Second, "--second")
	to := r.Restore
	add(!to.Time.IsZero(), "--to", to.Time.UTC().Format(time.RFC3339Nano))
	add(to.Position != 0, "--to", fmt.Sprintf("%X/%08X", to.Position>>32, uint32(to.Position)))
	add(to.Backup != "", "--to", "backup:"+to.Backup)
	add(to.RestorePoint != "", "--to", "'point:"+strings.ReplaceAll(to.RestorePoint, "'", `'\''`)+"'")
	add(to.BeforeXID != 0, "--to", fmt.Sprint("before-xid:", to.BeforeXID))
	add(to.AfterXID != 0, "--to", fmt.Sprint("after-xid:", to.AfterXID))
	add(to.FromBackup != "", "--from-backup", to.FromBackup)
	return strings.Join(slices.DeleteFunc(words, func(word string) bool { return word == "" }), " ")
}
