package configini

import (
	"maps"
	"slices"
	"strconv"
)

// A Change is a difference between two configurations. An empty value is a parameter that is not
// set. A node that is added or removed is a change of its NodeId. Differences in Config.Other are
// one Change with Name OtherSections and no Node.
type Change struct {
	Node     int
	Kind     Kind
	Name     string
	Old, New string
}

// OtherSections is the Name of a Change to sections such as [tcp].
const OtherSections = "other sections"

// Diff returns the changes of effective values from one configuration to another.
func Diff(from, to *Config) []Change {
	var changes []Change
	for _, n := range from.Nodes {
		if next, ok := to.Node(n.ID); !ok || next.Kind != n.Kind {
			changes = append(changes, Change{n.ID, n.Kind, "NodeId", strconv.Itoa(n.ID), ""})
		}
	}
	for _, n := range to.Nodes {
		previous, ok := from.Node(n.ID)
		if !ok || previous.Kind != n.Kind {
			changes = append(changes, Change{n.ID, n.Kind, "NodeId", "", strconv.Itoa(n.ID)})
			continue
		}
		before, after := from.effective(previous), to.effective(n)
		all := maps.Clone(after)
		all.fill(before)
		for _, name := range sortedNames(all) {
			a, _ := before.Get(name)
			b, _ := after.Get(name)
			if !SameValue(a, b) {
				changes = append(changes, Change{n.ID, n.Kind, name, a, b})
			}
		}
	}
	same := func(a, b Section) bool { return a.Name == b.Name && maps.EqualFunc(a.Params, b.Params, SameValue) }
	if !slices.EqualFunc(from.Other, to.Other, same) {
		changes = append(changes, Change{Name: OtherSections})
	}
	return changes
}

func (c *Config) effective(n Node) Params {
	params := Params{"HostName": n.Host}
	params.fill(n.Params)
	params.fill(c.Defaults[n.Kind])
	return params
}
