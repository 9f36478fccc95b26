package state

import (
	"fmt"
	"slices"
	"strings"

	"ferryman/agent/desiredkey"
	"ferryman/model"
)

// Omission is a key that protects the cluster, and that a new desired state leaves out.
type Omission struct {
	Key string
	// Off is the YAML value that has the effect of the omission.
	Off string
}

// Omissions returns the protections in effect that next would end without saying so, as a truncated
// file does.
func Omissions(s model.State, next model.Document) (all []Omission) {
	if s.Accepted == nil {
		return nil
	}
	change := desiredkey.Change{State: s, Old: s.Accepted.Document, Next: next, Deployed: withoutUndeployed(s, next)}
	for _, key := range desiredkey.All() {
		if key.Omitted != nil && key.Omitted(change) && !slices.Contains(next.Off, key.Path) {
			all = append(all, Omission{key.Path, key.Off.In(next)})
		}
	}
	return all
}

// CheckOmissions refuses a desired state that has Omissions. The leader calls it before Apply,
// which cannot judge that, because Document.Off is not replicated.
func CheckOmissions(s model.State, next model.Document) error {
	var keys, values []string
	for _, o := range Omissions(s, next) {
		keys, values = append(keys, o.Key), append(values, "`"+o.Key+": "+o.Off+"`")
	}
	if len(keys) > 0 {
		return fmt.Errorf("%w: the new desired state omits %s, which the cluster relies on; if the file is incomplete, "+
			"publish all of it; otherwise confirm the change with %s", model.ErrRefused, strings.Join(keys, ", "), strings.Join(values, ", "))
	}
	return nil
}
