package patroni

import (
	"slices"
	"strings"
)

// localOnly are the keys below postgresql that Patroni ignores in the DCS.
var localOnly = []string{"connect_address", "proxy_address", "listen", "config_dir", "data_dir", "pgpass", "authentication"}

// effectivePostgreSQL returns the postgresql section as Patroni uses it: a key in the DCS applies
// unless the node's file sets it. Parameters and pg_hba are not merged, because their origin
// decides whether they go into the desired state or into this host's files.
func (v *conversion) effectivePostgreSQL() *value {
	local, shared := v.local.get("postgresql"), v.live.get("postgresql")
	if shared == nil {
		return local
	}
	merged := section(local.at)
	merge(merged, local)
	for _, key := range shared.keys {
		ignored := func(why string) { v.say(Remark{Needless, "postgresql." + key, shared.where(key), why}) }
		switch {
		case key == "parameters", key == "recovery_conf", key == "pg_hba", key == "use_slots":
		case slices.Contains(localOnly, key):
			ignored("This setting had no effect in the DCS: Patroni reads it only from the node's file.")
		case local.get(key) != nil:
			ignored("This setting had no effect on this node: the node's Patroni configuration file " +
				"overrides the DCS.")
		default:
			merged.set(key, shared.fields[key])
		}
	}
	return merged
}

// reportUnconverted reports the keys of a partly converted section below postgresql.
func (v *conversion) reportUnconverted(path string, converted ...string) {
	s := v.pg.get(strings.Split(path, ".")...)
	if s == nil {
		return
	}
	for _, key := range s.keys {
		if !slices.Contains(converted, key) {
			v.say(Remark{Differs, "postgresql." + path + "." + key, s.where(key), "This Patroni setting " +
				"has no equivalent in Ferryman and was not converted."})
		}
	}
}
