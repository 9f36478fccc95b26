package ndb

import (
	"errors"
	"slices"

	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/model"
)

var errUnsafeGrowth = errors.New("a node group can be added only to RonDB 26.02.19 or a later 26.02, because other releases " +
	"can lose rows if a node fails while the tables are reorganized; keep the data nodes on such a release, and finish " +
	"any upgrade to it first")

// checkGrowth returns why the cluster s must not reorganize its tables for the node groups of next.
func checkGrowth(p product.Product, s model.State, next model.Database) []error {
	groups := next.Roles[RoleData].Count / next.Roles[RoleData].GroupSize()
	if !p.RonDB || s.Topology == nil || groups > s.Topology.MaxGroups { // no release could add those
		return nil
	}
	filled := slices.DeleteFunc(s.Topology.Groups(), func(g []model.Placement) bool { return g[0].Stage == model.StageRedistributing })
	isSafe := func(t model.Target) bool { return product.SafeReorganization.Includes(t.For(RoleData).Version) }
	if groups > len(filled) && !(isSafe(next.Target()) && isSafe(s.Complete[model.PartDatabase].Target)) {
		return []error{errUnsafeGrowth}
	}
	return nil
}
