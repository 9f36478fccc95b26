package review

import (
	"strings"

	"ferryman/model"
	"ferryman/render"
)

// reviewPoolers adds the risks of the poolers that serve. reviewGaps adds the others.
func (r *reviewer) reviewPoolers() {
	for _, m := range r.members() {
		p := r.View.Nodes[m.ID].Status.Pooler
		if !p.Serves() {
			continue
		}
		if model.PoolerIsVulnerable(p.Version) && !r.State.PoolerPolicy().AcceptsVulnerability() {
			risk, remedy, _ := strings.Cut(render.PrintableLine(model.DescribePoolerVulnerability(p.Version)), "; ")
			r.add("pooler", remedy, "on %s: %s", m.Name, risk)
		}
		const superuser = "the pooler on %s looks up passwords as a superuser"
		switch {
		case r.State.Format < model.FormatTenantPooler:
			r.add("pooler", "upgrade all agents, and Ferryman's package on each host", superuser, m.Name)
		case !p.SuperuserLookup:
		case r.State.Standby != nil:
			r.add("pooler", "turn on the source cluster's pooler, which creates a role for that", superuser, m.Name)
		case r.State.Major.Open():
			r.add("pooler", "finish the major upgrade", superuser, m.Name)
		default:
			r.add("pooler", "fix the cause; Ferryman keeps trying", superuser+", because its own role does not work: %s",
				m.Name, render.PrintableLine(p.LookupError))
		}
		if p.Outdated != "" && p.Resets {
			r.add("pooler", "it is restarted in its turn; see `ferryman status`", "the pooler on %s needs a restart: %s",
				m.Name, render.PrintableLine(p.Outdated))
		}
	}
}
