package patroni

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"ferryman/model"
)

// synchronous returns the durability level that matches Patroni's synchronous replication settings.
func (v *conversion) synchronous() model.Durability {
	if !v.patroniSyncs() {
		if v.sync == 0 { // without the key, automatic failover would make commits wait for a replica
			v.say(Remark{Differs, "synchronous_mode", v.live.where("synchronous_mode"), "Patroni replicates " +
				"asynchronously, so database.durability in " + DesiredFile + " is local, and a failover can lose " +
				"committed writes. Remove that key to make each commit wait for a replica."})
			return model.DurabilityLocal
		}
		return model.DurabilityRequired // the user's own synchronous_standby_names
	}
	v.sync = 1
	if n, ok := v.live.number("synchronous_node_count"); ok && n > 0 {
		v.sync = n
	}
	if v.live.on("synchronous_mode_strict") {
		return model.DurabilityRequired
	}
	return model.DurabilityPreferred
}

// patroniSyncs reports whether Patroni chooses the synchronous replicas.
func (v *conversion) patroniSyncs() bool {
	return v.live.on("synchronous_mode") || strings.EqualFold(v.live.str("synchronous_mode"), "quorum")
}

// durability converts the synchronous mode. Like Patroni, it asks for no more synchronous replicas
// than are eligible.
func (v *conversion) durability(db *doc, nodes int, settings map[string]model.NodeSettings) {
	durability, eligible := v.synchronous(), nodes-1
	for _, s := range settings {
		if s.NeverSynchronous {
			eligible = max(0, eligible-1)
		}
	}
	excluded := eligible < nodes-1
	if v.sync > eligible && (durability == model.DurabilityRequired || excluded) {
		v.say(Remark{First, "synchronous_node_count", v.live.where("synchronous_node_count"),
			fmt.Sprintf("The number of synchronous replicas is %d in Patroni, but was lowered to %d, "+
				"the number of eligible replicas. Check database.durability in %s.", v.sync, eligible, DesiredFile)})
		switch v.sync = eligible; {
		case eligible == 0 && excluded:
			durability = model.DurabilityLocal
		case eligible == 0:
			durability = model.DurabilityPreferred
		}
	}
	if durability != model.DurabilityLocal {
		v.reportLocalCommits()
	}
	db.str("durability", string(durability))
	if v.sync > 1 {
		db.put("syncReplicas", number(v.sync), "")
	}
}

// reportLocalCommits warns of a synchronous_commit that does not wait for replicas. Patroni allows
// it in synchronous mode, but the agents would reject it only after Patroni has been stopped.
func (v *conversion) reportLocalCommits() {
	const name = "synchronous_commit"
	value, shared := v.shared[name]
	from, files := v.live.get("postgresql"), DesiredFile+" and "+SettingsFile
	if i := slices.IndexFunc(v.own, func(s setting) bool { return s.name == name }); !shared && i >= 0 {
		value, from, files = v.own[i].value, v.pg, SettingsFile
	}
	noWait := []string{"local", "off", "false", "no", "0"}
	if slices.Contains(noWait, strings.ToLower(strings.TrimSpace(value))) {
		v.say(Remark{First, "postgresql.parameters." + name, from.where("parameters", name),
			fmt.Sprintf("This parameter is %s, so commits do not wait for a replica, and the agents will "+
				"refuse to apply database.durability. Before you stop Patroni, remove the parameter from %s "+
				"on every node, or set database.durability to local for asynchronous replication.", value, files)})
	}
}

// standbyNames checks the user's synchronous_standby_names, since replica names change.
func (v *conversion) standbyNames(key string, said *value, names string) {
	head, _, several := strings.Cut(names, "(")
	words := strings.Fields(head)
	if len(words) == 0 && !several {
		return
	}
	if v.patroniSyncs() {
		v.say(Remark{Needless, key, said.at, "This parameter had no effect: in synchronous mode, " +
			"Patroni overwrites this parameter."})
		return
	}
	v.sync = 1
	if several && len(words) > 0 {
		if n, err := strconv.Atoi(words[len(words)-1]); err == nil {
			v.sync = max(n, 1)
		}
	}
	v.say(Remark{First, key, said.at, fmt.Sprintf("This parameter was not converted: replicas have "+
		"different names under Ferryman, so commits would wait forever. Instead, database.durability in "+
		"%s makes each commit wait for any %d of the replicas.", DesiredFile, v.sync)})
}

// desired returns the cluster's desired state. It must be the same whichever node generates it,
// because a generation identifies exactly one content.
func (v *conversion) desired() ([]byte, error) {
	all, db, failover := newDoc(), newDoc(), newDoc()
	scope := plain(v.local.asPatroni("scope"))
	if scope == "" {
		v.say(Remark{First, "scope", v.local.where("scope"), "This setting is not set. Choose a cluster " +
			"name for `ferryman init`, and set it as cluster in " + DesiredFile + "."})
	} else {
		v.named("scope", scope, DesiredFile)
	}
	all.str("cluster", scope)
	all.put("generation", number(1), "Increase this number with every change to this file.")
	nodes := v.nodes()
	all.put("nodes", number(nodes), "The number of database nodes.")
	db.str("engine", "postgresql")
	parameters := newDoc()
	for _, name := range slices.Sorted(maps.Keys(v.shared)) {
		parameters.put(name, scalar(v.shared[name]), "")
	}
	db.sub("parameters", parameters)
	if len(v.rulesOfAll) > 0 {
		lines := &yaml.Node{Kind: yaml.SequenceNode}
		for _, line := range v.rulesOfAll {
			lines.Content = append(lines.Content, scalar(line))
		}
		db.put("access", lines, "Lines of pg_hba.conf.")
	}
	failover.str("mode", string(model.FailoverAutomatic))
	if lag, ok := v.live.number("maximum_lag_on_failover"); ok && lag >= 0 {
		failover.str("maxLagBytes", model.Bytes(lag).String())
	} else if at := v.live.where("maximum_lag_on_failover"); at != "" {
		v.say(Remark{First, "maximum_lag_on_failover", at,
			"This value is not a number of bytes and was not converted. Set database.failover.maxLagBytes."})
	}
	db.sub("failover", failover)
	settings := v.convertAllTags(nodes)
	v.durability(db, nodes, settings)
	all.sub("database", db)
	all.sub("nodeSettings", nodeSettingsDoc(settings))
	all.sub("standby", v.standby())
	return all.bytes("# The desired state of the cluster, converted from Patroni's DCS.\n# All keys: " +
		"/usr/share/doc/ferryman/examples/desired/full.yaml\n\n")
}

func (v *conversion) nodes() int {
	n := v.Nodes
	if n == 0 {
		n = 3
		text := "This setting is required in " + DesiredFile + " but cannot be derived from Patroni's " +
			"configuration, so 3 was assumed. Count the rows of `patronictl list` and pass --nodes; if " +
			"the number is too low, Ferryman removes nodes from the cluster."
		if others := len(v.partners()); others > 0 {
			n = others + 1
			text = fmt.Sprintf("The number of nodes in %s was set to %d, based on raft.partner_addrs. "+
				"If one of those hosts has no database, pass the correct number with --nodes and make "+
				"that host a witness (node.witness).",
				DesiredFile, n)
		}
		v.say(Remark{First, "nodes", "", text})
	}
	if n == 2 {
		v.say(Remark{First, "nodes", "", "The number of nodes is 2, but automatic failover needs three " +
			"voters. Run an agent with node.witness: true on a third host, such as one of the DCS hosts."})
	}
	return n
}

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
