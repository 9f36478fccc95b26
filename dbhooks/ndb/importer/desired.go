package importer

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"ferryman/dbhooks/ndb/internal/configini"
)

// desired returns the desired state, which is the same on all hosts.
func (c *conversion) desired() []byte {
	text := fmt.Appendf(nil, "cluster: %q\ngeneration: 1\nnodes: %d\ndatabase:\n  engine: %s\n  roles:\n",
		c.Cluster, len(c.hosts), c.engine())
	for _, kind := range []configini.Kind{configini.Management, configini.Data, configini.API} {
		count := len(c.active(kind))
		if kind == configini.API {
			count = len(c.SQLHosts)
		}
		text = fmt.Appendf(text, "    %s:\n      count: %d\n", roles[kind], count)
		if kind == configini.Data {
			text = fmt.Appendf(text, "      replicas: %d\n", c.replicas(c.config.Groups()[0]))
		}
		if kind == configini.Management && c.hasRisk(configini.RiskSharedArbitrator) {
			text = append(text, "      # allowColocation: true\n"...)
			c.remark(true, "roles.management.allowColocation", "with this layout, the loss of one host can stop the cluster; to adopt "+
				"it anyway, uncomment this key in %s", DesiredFile)
		}
		params := c.parameters(kind)
		if len(params) > 0 {
			text = append(text, "      parameters:\n"...)
		}
		for _, name := range slices.Sorted(maps.Keys(params)) {
			text = fmt.Appendf(text, "        %s: %q\n", name, params[name])
		}
	}
	return text
}

func (c *conversion) hasRisk(code string) bool {
	return slices.ContainsFunc(c.config.Risks(), func(r configini.Risk) bool { return r.Code == code })
}

// parameters returns the settings of a default section that belong in the desired state.
func (c *conversion) parameters(kind configini.Kind) map[string]string {
	params := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(c.config.Defaults[kind])) {
		key, lower := fmt.Sprintf("[%s default] %s", kind, name), strings.ToLower(name)
		switch {
		case configini.Reserved(name): // converted to the layout and the agents' configuration
		case strings.HasPrefix(lower, "arbitration") && c.hasRisk(configini.RiskNoArbitrator):
			c.remark(true, key, "this setting was not converted, because Ferryman does not run a "+
				"cluster without an arbitrator")
		case lower == "dedicated" || lower == "heartbeatorder":
			c.remark(false, key, "this setting was not converted; Ferryman sets it for each node")
		default:
			// Among the parameters of SQL nodes, a lower-case name is an option of mysqld.
			params[strings.ToUpper(name[:1])+name[1:]] = c.config.Defaults[kind][name]
		}
	}
	return params
}
