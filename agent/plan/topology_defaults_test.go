package plan_test

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"ferryman/model"
)

func TestNewDatabaseFitsItsSmallestHostAndNumbersItsZones(t *testing.T) {
	t.Parallel()
	x := hostsWithRoles(1, 2, 1, "a data", "b data", "c mgm sql").document(func(d *model.Document) {
		d.Database.Roles["data"] = model.RoleSpec{Count: 2, Parameters: &map[string]string{"THREADS": "7", "files": "3"}}
	})
	for host, size := range map[string]uint64{"n1": 8, "n2": 4} {
		x.instance(host, func(in *model.Instance) {
			value := fmt.Sprint(size)
			in.Fits = []model.Fit{{Name: "memory", Value: value, Size: size}, {Name: "threads", Value: value, Size: size},
				{Name: "log", Value: value, Size: size, Unless: []string{"files"}}}
		})
	}
	if x.commitTransitions(t).s.Topology != nil {
		t.Fatal("the services were placed before their hosts were checked with the fitted parameters")
	}
	want := map[string]string{"data/memory": "4", "data/THREADS": "7", "data/files": "3"}
	if got := x.s.Desired(model.PartDatabase).Target.Parameters; !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if x.commitTransitions(t).s.Topology != nil && x.s.Stale() {
		t.Fatal("the services were placed before a rollout had the fitted parameters")
	}
	if zones := x.commitTransitions(t).s.Topology.Zones; !slices.Equal(slices.Sorted(slices.Values(zones)), []string{"a", "b", "c"}) {
		t.Errorf("got the zones %v", zones)
	}
	x.document(func(d *model.Document) {
		d.Database.Roles["data"] = model.RoleSpec{Count: 2, Parameters: &map[string]string{"Memory": "9"}}
	})
	if got := x.s.Desired(model.PartDatabase).Target.Parameters; !maps.Equal(got, map[string]string{"data/Memory": "9"}) {
		t.Errorf("the operator's value does not replace the fitted one: %v", got)
	}
}

func TestServicesThatShareAHostAreNotFitted(t *testing.T) {
	t.Parallel()
	x := hostsWithRoles(1, 2, 1, "a data data", "b data", "c mgm sql")
	for _, n := range x.v.Nodes {
		for i := range n.Status.Services {
			n.Status.Services[i].Instance.Fits = []model.Fit{{Name: "memory", Value: "4", Size: 4}}
		}
	}
	if got := x.commitTransitions(t).s.RoleDefaults; len(got) > 0 {
		t.Errorf("got %v", got)
	}
}

func TestNewResizableDatabaseDeclaresItsFutureGroups(t *testing.T) {
	t.Parallel()
	for groups, want := range map[int]int{1: 4, 3: 6, 9: 12} {
		x := hostsWithRoles(1, 2*groups, 1, append(slices.Repeat([]string{"a data"}, 2*groups), "c mgm sql")...)
		traits := slices.Clone(roleTraits)
		traits[1].Resizable = true
		for _, n := range x.v.Nodes {
			for i := range n.Status.Services {
				n.Status.Services[i].Traits.Roles = traits
			}
		}
		if got := x.commitTransitions(t).s.Topology.MaxGroups; got != want {
			t.Errorf("a database of %d groups can have %d, want %d", groups, got, want)
		}
	}
}
