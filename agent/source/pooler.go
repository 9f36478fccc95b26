package source

import (
	"fmt"
	"maps"
	"slices"

	"ferryman/internal/pgbouncer"
	"ferryman/model"
)

func (c *checker) pooler(d model.Document) {
	db, p := d.Database, d.Database.Pooler
	c.refuse(p.Port < 0 || p.Port > 65535, "database.pooler.port", "a port is a number from 1 to 65535")
	c.refuse(p.DrainTimeout < 0 || p.DrainTimeout > d.WithDefaults().Rollout.ProgressDeadline/2, "database.pooler.drainTimeout",
		"is %s; expected at most half of rollout.progressDeadline", p.DrainTimeout)
	for _, name := range slices.Sorted(maps.Keys(p.Roles)) {
		key, mode, err := "database.pooler.roles["+name+"]", p.Roles[name].Mode, pgbouncer.CheckRole(name)
		c.refuse(err != nil, key, "%v", err)
		c.refuse(mode != "" && mode != model.PoolTransaction && mode != model.PoolSession, key+".mode",
			"is %q; expected transaction or session", mode)
		c.refuse(p.Roles[name].MaxConnections < 0, key+".maxConnections", "is negative; expected a number, or 0 for no limit")
	}
	for _, name := range slices.Sorted(maps.Keys(p.Databases)) {
		key, err := "database.pooler.databases["+name+"]", pgbouncer.CheckDatabase(name)
		c.refuse(err != nil, key, "%v", err)
		c.refuse(p.Databases[name].MaxConnections < 0, key+".maxConnections", "is negative; expected a number, or 0 for no limit")
	}
	for _, name := range p.AcceptVulnerabilities {
		c.refuse(name != model.PoolerVulnerability, "database.pooler.acceptVulnerabilities",
			"has %q; the only one that needs consent is %s", name, model.PoolerVulnerability)
	}
	c.refuse(d.DNS.Pooler != "" && !p.Enabled, "dns.pooler", "this key requires database.pooler.enabled")
	if !p.Enabled {
		return
	}
	c.refuse(!db.TLS.Managed, "database.pooler.enabled", "this key requires database.tls.managed, because the poolers verify the primary")
	for i, line := range db.Access {
		err := pgbouncer.CheckRule(line)
		c.refuse(err != nil, fmt.Sprintf("database.access[%d]", i), "the pooler could not enforce this rule: %v", err)
	}
}
