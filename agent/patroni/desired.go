package patroni

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"ferryman"
)

// synchronous says how many replicas have to hold a write, and whether it waits for those that are
// not there.
func (v *conversion) synchronous() ferryman.Durability {
	if !v.patroniSyncs() {
		if v.sync == 0 {
			return ""
		}
		return ferryman.DurabilityRequired // the user's own synchronous_standby_names
	}
	v.sync = 1
	if n, ok := v.live.number("synchronous_node_count"); ok && n > 0 {
		v.sync = n
	}
	if v.live.on("synchronous_mode_strict") {
		return ferryman.DurabilityRequired
	}
	return ferryman.DurabilityPreferred
}

// patroniSyncs says whether Patroni chooses the synchronous replicas.
func (v *conversion) patroniSyncs() bool {
	return v.live.on("synchronous_mode") || strings.EqualFold(v.live.str("synchronous_mode"), "quorum")
}

// durability converts the synchronous mode. Like Patroni, it asks for no more synchronous replicas
// than are eligible.
func (v *conversion) durability(db *doc, nodes int, settings map[string]ferryman.NodeSettings) {
	durability, eligible := v.synchronous(), nodes-1
	for _, s := range settings {
		if s.NeverSynchronous {
			eligible = max(0, eligible-1)
		}
	}
	excluded := eligible < nodes-1
	if v.sync > eligible && (durability == ferryman.DurabilityRequired || excluded) {
		v.say(Remark{First, "synchronous_node_count", v.live.where("synchronous_node_count"),
			fmt.Sprintf("is %d, but the number of eligible replicas is %d, and it was lowered to that. "+
				"Check database.durability in %s.", v.sync, eligible, DesiredFile)})
		switch v.sync = eligible; {
		case eligible == 0 && excluded:
			durability = ferryman.DurabilityLocal
		case eligible == 0:
			durability = ferryman.DurabilityPreferred
		}
	}
	db.str("durability", string(durability))
	if v.sync > 1 {
		db.put("syncReplicas", number(v.sync), "")
	}
}

// standbyNames judges what the user says of synchronous replicas, which are called otherwise now.
func (v *conversion) standbyNames(key string, said *value, names string) {
	head, _, several := strings.Cut(names, "(")
	words := strings.Fields(head)
	if len(words) == 0 && !several {
		return
	}
	if v.patroniSyncs() {
		v.say(Remark{Needless, key, said.at, "had no effect: Patroni sets it in synchronous mode."})
		return
	}
	v.sync = 1
	if several && len(words) > 0 {
		if n, err := strconv.Atoi(words[len(words)-1]); err == nil {
			v.sync = max(n, 1)
		}
	}
	v.say(Remark{First, key, said.at, fmt.Sprintf("is left out: replicas have other names under Ferryman, and writes would wait for ever. database.durability in %s has %d of them hold each write; which ones does not matter.", DesiredFile, v.sync)})
}

// desired is the document of the cluster. It has nothing in it that differs from node to node: one
// generation has one content.
func (v *conversion) desired() ([]byte, error) {
	all, db, failover := newDoc(), newDoc(), newDoc()
	scope := plain(v.local.asPatroni("scope"))
	if scope == "" {
		v.say(Remark{First, "scope", v.local.where("scope"), "names no cluster: choose a name for `ferryman init`, and write it into " + DesiredFile + " as cluster."})
	} else {
		v.named("scope", scope, DesiredFile)
	}
	all.str("cluster", scope)
	all.put("generation", number(1), "Raise it with every change.")
	nodes := v.nodes()
	all.put("nodes", number(nodes), "How many nodes have a database.")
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
	failover.str("mode", string(ferryman.FailoverAutomatic))
	if lag, ok := v.live.number("maximum_lag_on_failover"); ok && lag >= 0 {
		failover.str("maxLagBytes", ferryman.Bytes(lag).String())
	} else if at := v.live.where("maximum_lag_on_failover"); at != "" {
		v.say(Remark{First, "maximum_lag_on_failover", at, "is not a number of bytes and was not converted. Set database.failover.maxLagBytes."})
	}
	db.sub("failover", failover)
	settings := v.convertAllTags(nodes)
	v.durability(db, nodes, settings)
	all.sub("database", db)
	all.sub("nodeSettings", nodeSettingsDoc(settings))
	return all.bytes("# What the cluster shall be, from Patroni's store.\n# Every key: /usr/share/doc/ferryman/examples/desired/full.yaml\n\n")
}

func (v *conversion) nodes() int {
	n := v.Nodes
	if n == 0 {
		n = 3
		text := "is a key of " + DesiredFile + " that Patroni does not tell; 3 was taken. Count the rows of `patronictl list`, and say it with --nodes: Ferryman would take what is too many out of the cluster."
		if others := len(v.partners()); others > 0 {
			n = others + 1
			text = fmt.Sprintf("is a key of %s; %d was taken, from raft.partner_addrs. If one of them has no database, say the right number with --nodes, and make that one a witness (node.witness).", DesiredFile, n)
		}
		v.say(Remark{First, "nodes", "", text})
	}
	if n == 2 {
		v.say(Remark{First, "nodes", "", "are two, and automatic failover needs three votes. Have an agent on a third host, with node.witness: true: a host of Patroni's store will do."})
	}
	return n
}
