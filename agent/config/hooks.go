package config

import (
	"fmt"
	"slices"
	"strings"

	"ferryman/agent/hooks"
)

// hooks validates the hook definitions. Their files are checked only when they run, because a
// missing hook must not keep the agent from starting.
func (c *checker) hooks(all []hooks.Hook, witness bool) {
	if len(all) > 0 && witness {
		c.errorf("hooks", setOnWitness)
		return
	}
	known := map[string]bool{}
	for _, e := range hooks.Events {
		known[e] = true
	}
	for i, h := range all {
		key := fmt.Sprintf("hooks[%d]", i)
		if len(h.On) == 0 {
			c.errorf(key+".on", "the hook must name one or more of these events: %s", strings.Join(hooks.Events, ", "))
		}
		for _, e := range h.On {
			if known[e] {
				continue
			}
			hint := "the hook event must be one of " + strings.Join(hooks.Events, ", ")
			near := closestName(strings.ToLower(e), known)
			if known["on_"+e] {
				near = "on_" + e
			}
			if near != "" {
				hint = "this is not an event for hooks; did you mean " + near + "?"
			}
			c.errorf(key+".on", "%q: %s", e, hint)
		}
		switch {
		case strings.TrimSpace(h.Run) == "":
			c.errorf(key+".run", "this key must be set to the path of a program, optionally followed by arguments")
		case strings.ContainsAny(h.Run, "\"'\\"):
			c.errorf(key+".run", "%q: quotes and backslashes are not supported because no shell is used; "+
				"put the command in a script", h.Run)
		default:
			c.absolute(key+".run", h.Program())
		}
		if h.Timeout < 0 {
			c.positive(key+".timeout", h.Timeout)
		}
		if slices.ContainsFunc(all[:i], func(o hooks.Hook) bool { return o.Run == h.Run && slices.Equal(o.On, h.On) }) {
			c.errorf(key+".run", "%q: an earlier hook runs this command for the same events; remove one "+
				"of the two", h.Run)
		}
	}
}
