package plan

import (
	"maps"
	"slices"

	"ferryman/upgrade"
)

// Where there are several kinds of service, one node is not as good as another.

// vacant names a service of n whose place none of the others fills: none is left of its tier, or
// its group has too few to ever stop one, or has them all in one other zone. Who does not say to
// which group it belongs may belong to any.
func (x *situation) vacant(n upgrade.Node, others []upgrade.Node) string {
	if len(x.tiers) < 2 {
		return ""
	}
	for _, svc := range n.Member.Services {
		own, _ := n.View.Status.Service(svc.Slot)
		zones, mayBeDown := map[string][]string{}, 0 // of the others' services, by group
		for _, o := range others {
			for _, other := range o.Member.Services {
				if t, _ := o.View.Status.Service(other.Slot); o.ID() != n.ID() && other.Tier == svc.Tier {
					zones[t.Instance.Group] = append(zones[t.Instance.Group], o.Member.Zone)
					mayBeDown = max(mayBeDown, t.Traits.MaxDownPerGroup)
				}
			}
		}
		short := func(group string) bool {
			in := slices.Concat(zones[group], zones[""])
			return group != "" && (len(in) <= mayBeDown || len(slices.Compact(in)) == 1 && in[0] != n.Member.Zone)
		}
		groups := []string{own.Instance.Group}
		if own.Instance.Group == "" {
			groups = slices.Collect(maps.Keys(zones))
		}
		if len(zones) == 0 || slices.ContainsFunc(groups, short) {
			return svc.Slot
		}
	}
	return ""
}

// misses tells how much the services of other nodes would miss a node, where there are several
// kinds: 2, and why, where nobody else runs one of its services or holds its data, and 1 where
// its group would have fewer members than another, or its place would be vacant.
func (x *situation) misses(n upgrade.Node) (much int, why string) {
	if len(x.tiers) < 2 {
		return 0, ""
	}
	for _, s := range n.View.Status.Services {
		same, groups := 0, map[string]int{s.Instance.Group: 0}
		for _, o := range x.serve {
			for _, t := range o.View.Status.Services {
				if o.ID() != n.ID() && t.Tier == s.Tier {
					same++
					groups[t.Instance.Group]++
				}
			}
		}
		others := groups[s.Instance.Group]
		switch {
		case same == 0:
			return 2, "only " + n.Name() + " runs " + s.Tier
		case s.Traits.MaxDownPerGroup == 0 || s.Instance.Group == "":
		case others == 0:
			return 2, n.Name() + " has the only copy of what group " + s.Instance.Group + " holds"
		case x.vacant(n, x.serve) != "" || others < slices.Max(slices.Collect(maps.Values(groups))):
			much = 1
		}
	}
	return much, ""
}
