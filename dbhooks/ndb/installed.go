package ndb

import "ferryman/internal/engines/engine"

// installations returns a service of each role, in the units that Ferryman's own package provides.
func (p product) installations(string) (all []engine.Installation) {
	ports := map[string]int{RoleManagement: 1186, RoleData: 11860, RoleSQL: 3306, RoleREST: 4406}
	for _, role := range p.tiers() {
		all = append(all, engine.Installation{
			Tier: role, Unit: "ferryman-ndb@" + role + ".service", User: "mysql", Port: ports[role],
			Settings: map[string]string{"data_dir": "/var/lib/ndb/" + role}, NeedsPassword: role == RoleSQL,
		})
	}
	return all
}
