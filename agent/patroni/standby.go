package patroni

import (
	"cmp"
	"net"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// standbyKeys lists the keys of standby_cluster that are converted or have their own remark. The
// others cannot be listed, because replica creation methods have sections with arbitrary names.
var standbyKeys = []string{"host", "port", "primary_slot_name", "restore_command"}

// standby converts standby_cluster. It returns an empty section if there is nothing to stream from.
func (v *conversion) standby() *doc {
	const key = "standby_cluster"
	block, said := newDoc(), v.live.get(key)
	if said.empty() {
		return block
	}
	for _, name := range said.keys {
		if !slices.Contains(standbyKeys, name) && !said.get(name).empty() {
			v.say(Remark{Differs, key + "." + name, said.where(name), "This setting was not converted: " +
				"the standby block has no equivalent. Check whether the cluster depends on it."})
		}
	}
	const archive = "To read the source's WAL archive, add its pgBackRest repository as the backups block of " +
		DesiredFile + "."
	hosts, ports := splitList(said.str("host")), splitList(cmp.Or(said.str("port"), "5432"))
	if len(hosts) == 0 || len(ports) != 1 && len(ports) != len(hosts) {
		v.say(Remark{First, key, said.at, "The standby_cluster section names no host and port to stream " +
			"from, so it was not converted. Add `standby: {}` to " + DesiredFile + ", or the agents will " +
			"not take over these servers. " + archive})
		return block
	}
	var sources []*yaml.Node
	for i, host := range hosts {
		sources = append(sources, scalar(net.JoinHostPort(host, ports[i%len(ports)])))
	}
	block.put("sources", list(sources...), "Every node streams from whichever of these servers is the "+
		"source cluster's primary.")
	v.say(Remark{First, key, said.at, "Patroni's standby_cluster section became the standby block of " +
		"the desired state. Every node will stream directly from the source cluster, as " +
		"database.username, so create that role on the source and admit all nodes in its pg_hba.conf. " +
		"The nodes join without `ferryman adopt`, and each is restarted once."})
	if slot := said.str("primary_slot_name"); slot != "" {
		v.say(Remark{First, key + ".primary_slot_name", said.where("primary_slot_name"),
			"This replication slot is not used. After the migration, drop slot " + slot + " on the " +
				"source, or it will fill the disk there."})
	}
	if said.str("restore_command") != "" {
		v.say(Remark{Differs, key + ".restore_command", said.where("restore_command"),
			"This setting was not converted. Set it as a parameter of the database. " + archive})
	}
	return block
}

func splitList(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == ',' || r == ' ' })
}
