package model

import (
	"maps"
	"slices"
	"strings"
)

// TransitionRoleDefaults replaces State.RoleDefaults with Transition.RoleDefaults, before the
// database is created. It requires FormatRonDB.
const TransitionRoleDefaults TransitionKind = "role-defaults"

// Fit is a value for a parameter of a service's role that suits the service's host.
type Fit struct {
	Name  string `json:"name"`
	Value string `json:"value"`
	// Size orders the hosts' values. A new database gets the smallest.
	Size uint64 `json:"size"`
	// Unless names other parameters of the role with which the operator has made the same choice.
	Unless []string `json:"unless,omitempty"`
}

// AppliesTo reports whether the parameters of its role leave the choice to f.
func (f Fit) AppliesTo(own map[string]string) bool {
	return !slices.ContainsFunc(append([]string{f.Name}, f.Unless...), func(name string) bool { return hasParameter(own, name) })
}

// hasParameter ignores case, as the engines with roles do.
func hasParameter(parameters map[string]string, name string) bool {
	for key := range parameters {
		if strings.EqualFold(key, name) {
			return true
		}
	}
	return false
}

// RoleDefaultsInEffect returns the entries of RoleDefaults that the desired state does not set.
func (s State) RoleDefaultsInEffect() map[string]string {
	if len(s.RoleDefaults) == 0 || s.Accepted == nil {
		return nil
	}
	defaults, set := maps.Clone(s.RoleDefaults), s.Accepted.Document.Database.Target().Parameters
	maps.DeleteFunc(defaults, func(key, _ string) bool { return hasParameter(set, key) })
	return defaults
}

// withRoleDefaults adds RoleDefaultsInEffect to t. It may modify t's map.
func (s State) withRoleDefaults(t Target) Target {
	if defaults := s.RoleDefaultsInEffect(); len(defaults) > 0 {
		maps.Copy(defaults, t.Parameters)
		t.Parameters = defaults
	}
	return t
}
