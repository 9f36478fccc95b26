// Package product describes how NDB Cluster and RonDB differ, and the roles of their nodes.
package product

import (
	"fmt"
	"slices"

	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/model"
)

// The roles, in the order in which they start and are upgraded.
const (
	RoleManagement = "management"
	RoleData       = "data"
	RoleSQL        = "sql"
	RoleREST       = "rest"
)

// The node IDs of SQL nodes and their connection pools.
const FirstSQLID, LastSQLID = 57, 184

const (
	// RondbReplicas is NoOfReplicas of a new RonDB cluster. It can never change, so the replicas
	// beyond the desired number exist as deactivated nodes.
	RondbReplicas = 3
	// RondbBarrierPhase is the start phase in which a recovered node serves, and waits for the
	// other starting nodes.
	RondbBarrierPhase = 110
)

// AssignsID reports whether the ID of management or data node n lies in the range that the planner
// uses for n's role.
func (p Product) AssignsID(n mgm.Node) bool {
	role, _ := model.FindRole(p.Roles(), map[mgm.NodeType]string{mgm.Management: RoleManagement, mgm.Data: RoleData}[n.Type])
	return role.FirstID <= n.ID && n.ID <= role.LastID
}

// IsMemoryAutomatic reports whether a data node with these parameters sizes its memory by itself.
func (p Product) IsMemoryAutomatic(params configini.Params) bool {
	value, _ := params.Get("AutomaticMemoryConfig")
	return p.RonDB && !configini.SameValue(value, "false")
}

// Product is NDB or RonDB.
type Product struct {
	Name, Title string
	RonDB       bool
}

var (
	NDB   = Product{Name: "ndb", Title: "NDB Cluster"}
	RonDB = Product{Name: "rondb", Title: "RonDB", RonDB: true}
)

func (p Product) Roles() []model.RoleTraits {
	roles := []model.RoleTraits{
		// At most two: with three, replacing a lost one would require stopping the others together.
		{Name: RoleManagement, FirstID: 49, LastID: 50, Arbitrates: true},
		{Name: RoleData, FirstID: 1, LastID: 48, Grouped: true, MaxReplicas: 4},
		{Name: RoleSQL, FirstID: FirstSQLID, LastID: LastSQLID, Optional: true, Clients: true, NoDowngrade: true},
	}
	if p.RonDB {
		roles[1].MaxReplicas, roles[1].Resizable = RondbReplicas, true
		roles = append(roles,
			model.RoleTraits{Name: RoleREST, FirstID: 185, LastID: 232, Optional: true, Clients: true})
	}
	return roles
}

// FormatVersion returns a version from the wire as the product's programs print it.
func (p Product) FormatVersion(v mgm.Version) string {
	if p.RonDB {
		return v.RonDBString()
	}
	return v.String()
}

func (p Product) Tiers() (names []string) {
	for _, role := range p.Roles() {
		names = append(names, role.Name)
	}
	return names
}

// CompareVersions orders versions such as 9.7.2 by their numbers.
func CompareVersions(a, b string) int {
	var x, y [3]int
	_, _ = fmt.Sscanf(a, "%d.%d.%d", &x[0], &x[1], &x[2])
	_, _ = fmt.Sscanf(b, "%d.%d.%d", &y[0], &y[1], &y[2])
	return slices.Compare(x[:], y[:])
}
