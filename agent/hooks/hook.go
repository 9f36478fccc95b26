package hooks

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks/exec"
	"ferryman/model"
)

// Event is the kind of change that a hook is called for. It is passed as an argument.
type Event string

// The events. The first five are Patroni's, with its names.
const (
	OnStart          Event = "on_start"
	OnStop           Event = "on_stop"
	OnRestart        Event = "on_restart"
	OnReload         Event = "on_reload"
	OnRoleChange     Event = "on_role_change"
	BeforeSwitchover Event = "before_switchover" // on the primary, before it stops accepting writes
	AfterSwitchover  Event = "after_switchover"  // on every node, once a primary accepts writes
	AfterFailover    Event = "after_failover"    // like AfterSwitchover
	BeforeUpgrade    Event = "before_upgrade"    // before a stop for an upgrade or restart
	AfterUpgrade     Event = "after_upgrade"
	OnCheck          Event = "on_check" // repeatedly, on the writable primary
)

// Events lists all events.
var Events = []string{string(OnRoleChange), string(OnStart), string(OnStop), string(OnRestart), string(OnReload),
	string(BeforeSwitchover), string(AfterSwitchover), string(AfterFailover), string(BeforeUpgrade), string(AfterUpgrade),
	string(OnCheck)}

// DefaultTimeout applies to a hook without its own timeout.
const DefaultTimeout = 5 * time.Second

// Hook is a program and the events that it is called for.
type Hook struct {
	On []string `yaml:"on" json:"on"`
	// Run is the program's path and leading arguments, separated by spaces.
	Run     string         `yaml:"run" json:"run"`
	Timeout model.Duration `yaml:"timeout" json:"timeout,omitempty"`
}

// Hears reports whether the hook is called for an event.
func (h Hook) Hears(e Event) bool { return slices.Contains(h.On, string(e)) }

// Program returns the path of the hook's program.
func (h Hook) Program() string {
	program, _, _ := strings.Cut(strings.TrimSpace(h.Run), " ")
	return program
}

// Check returns an error if the program is not executable or could be modified by any user.
func (h Hook) Check() error {
	path := h.Program()
	info, err := os.Stat(path)
	switch {
	case err != nil:
		return err
	case !info.Mode().IsRegular() || info.Mode()&0o111 == 0:
		return fmt.Errorf("%w: %s is not an executable file; run chmod 755 %s", model.ErrInvalid, path, path)
	case info.Mode()&0o002 != 0:
		return fmt.Errorf("%w: hook %s is world-writable; run chmod o-w %s", model.ErrInvalid, path, path)
	}
	dir, err := os.Stat(filepath.Dir(path))
	if err == nil && dir.Mode()&0o002 != 0 && dir.Mode()&os.ModeSticky == 0 {
		return fmt.Errorf("%w: hook %s is in a world-writable directory; run chmod o-w %s",
			model.ErrInvalid, path, filepath.Dir(path))
	}
	return err
}

// Message is the JSON that a hook receives on standard input.
type Message struct {
	Event   Event  `json:"event"`
	Cluster string `json:"cluster"`
	Node    string `json:"node"`
	Service string `json:"service"`
	// Role is the service's current role, and RoleBefore the role last reported to this hook.
	Role       model.Role `json:"role"`
	RoleBefore model.Role `json:"roleBefore,omitempty"`
	// Epoch and Primary are the epoch and address of the current primary.
	Epoch         uint64 `json:"epoch,omitempty"`
	Primary       string `json:"primary,omitempty"`
	Version       string `json:"version,omitempty"`
	VersionBefore string `json:"versionBefore,omitempty"`
	Why           string `json:"why,omitempty"`
}

// Tell runs the hook, with env added to its environment, and returns when all of its processes have
// exited.
func (h Hook) Tell(ctx context.Context, m Message, env ...string) (said string, err error) {
	if err := h.Check(); err != nil {
		return "", err
	}
	input, err := json.Marshal(m)
	if err != nil {
		return "", err
	}
	limit := h.Timeout.Std()
	if limit <= 0 {
		limit = DefaultTimeout
	}
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("timed out after %s", limit))
	defer cancel()
	arguments := append(strings.Fields(h.Run)[1:], string(m.Event), string(m.Role), m.Cluster)
	return exec.Tell(ctx, h.Program(), arguments, env, append(input, '\n'))
}
