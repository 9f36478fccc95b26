package patroni

import (
	"slices"
	"strings"
)

// rule is what becomes of a key, and of all that is below it. Without a text it has a counterpart,
// or what there is to say of it is said where it is read.
type rule struct {
	key    string
	weight Weight
	text   string
}

// rules are in the order in which they matter. Each is said only where the key has a value that is
// neither empty nor off.
var rules = []rule{
	{"standby_cluster", First, "makes this cluster a standby of another one, by streaming or from a WAL archive. Ferryman does not support that and would promote a primary here. Leave this cluster with Patroni."},
	{"kubernetes", First, "is where Patroni's store is: are these nodes pods? Ferryman is for hosts that keep their names and disks."},
	{"citus", First, "has no counterpart: Ferryman manages each group as a cluster by itself, and tells no coordinator when a primary moves. A program in hooks can (after_switchover, after_failover)."},
	{"bootstrap.dcs", First, ""}, {"nodes", First, ""}, {"join", First, ""}, {"unit", First, ""}, {"scope", First, ""}, {"name", First, ""},
	{"postgresql.data_dir", First, ""}, {"postgresql.connect_address", First, ""}, {"postgresql.authentication.superuser", First, ""}, {"postgresql.pg_hba", First, ""},
	{"synchronous_mode", First, ""}, {"synchronous_node_count", First, ""},
	{"slots", First, "has no counterpart. A slot stays on the primary where it is, and another primary does not have it. Before a switchover, end its consumer; afterwards make the slot on the new primary. A consumer of a logical slot misses what was written in between."},
	{"postgresql.pre_promote", First, "has no counterpart: no program is asked before a promotion. The old primary's lease and its guard see to it that there is one primary."},
	{"tags.nofailover", First, ""},
	{"tags.failover_priority", First, ""},
	{"postgresql.use_slots", First, ""},
	{"restapi.certfile", First, "has no counterpart: health_listen answers over HTTP without TLS. Change the checks of your load balancer, and let only its hosts reach that port."},
	{"consul.register_service", First, "has no counterpart: nobody tells Consul who the primary is. Have Consul ask health_listen (/primary, /replica), or a program in hooks tell it."},

	{"postgresql.before_stop", Differs, "has no counterpart. The nearest is a program in hooks with before_switchover or before_upgrade; it is not waited for when a host is in trouble."},
	{"postgresql.create_replica_methods", Differs, ""},
	{"postgresql.create_replica_method", Differs, ""},
	{"postgresql.parameters_primary", Differs, "has no counterpart: parameters are the same whatever the role. Put them into database.parameters if replicas may have them too."},
	{"postgresql.parameters_replica", Differs, "has no counterpart: parameters are the same whatever the role. Put them into database.parameters if the primary may have them too."},
	{"postgresql.parameters_standby_leader", Needless, "is for clusters that copy another one."},
	{"postgresql.pg_hba_primary", Differs, "has no counterpart: pg_hba.conf stays as it is now on each node, whatever its role becomes. Make the files the same."},
	{"postgresql.pg_hba_replica", Differs, "has no counterpart: pg_hba.conf stays as it is now on each node, whatever its role becomes. Make the files the same."},
	{"postgresql.pg_hba_standby_leader", Needless, "is for clusters that copy another one."},
	{"postgresql.pg_ident", Differs, "stays as Patroni wrote it last, in pg_ident.conf beside pg_hba.conf. From now on edit that file, on every node."},
	{"postgresql.pg_ident_primary", Differs, "has no counterpart: pg_ident.conf stays as it is now on each node."},
	{"postgresql.pg_ident_replica", Differs, "has no counterpart: pg_ident.conf stays as it is now on each node."},
	{"postgresql.pg_ident_standby_leader", Needless, "is for clusters that copy another one."},
	{"tags.noloadbalance", Differs, ""},
	{"tags.nosync", Differs, ""},
	{"tags.sync_priority", Differs, "is converted only if it is 0 (neverSynchronous): synchronous replication uses a quorum, without priorities."},
	{"tags.replicatefrom", Differs, "has no counterpart: every replica follows the primary itself."},
	{"tags.nostream", Differs, "has no counterpart: every replica streams from the primary."},
	{"tags.clonefrom", Needless, "has nothing to do: Ferryman chooses where a copy comes from."},
	{"tags", Differs, "is a tag of your own, which nothing asks for any more. If it names where the node is (a rack, a room, a region), write it as node.zone: votes are spread over zones."},
	{"primary_start_timeout", Differs, "has no counterpart: a database that replays its log is waited for as long as it gets on, and one that does not answer loses its role with its lease (database.failover.leaseTTL)."},
	{"master_start_timeout", Differs, "has no counterpart: a database that replays its log is waited for as long as it gets on, and one that does not answer loses its role with its lease (database.failover.leaseTTL)."},
	{"ttl", Differs, "is database.failover.leaseTTL now, and was not taken over: Ferryman's 5s suit most networks, and replace a lost primary sooner. If you had raised it because your network or disks stall, set leaseTTL, up to 60s."},
	{"watchdog", Differs, ""},
	{"restapi.authentication", Differs, "has nothing to protect: health_listen only answers. What Patroni took as POST /switchover, /restart and the like is said by `ferryman` on a node."},
	{"restapi.listen", Differs, "is database.health_listen now, with the same answers for load balancers and monitoring. It takes no orders."},
	{"postgresql.proxy_address", Differs, "has no counterpart: nobody looks it up with the agents. docs/clients.md says how applications find the primary."},
	{"postgresql.remove_data_directory_on_diverged_timelines", Differs, "has no counterpart: data that diverged are set aside, and never deleted. Leave room for them, and see `ferryman set-aside`."},
	{"postgresql.remove_data_directory_on_rewind_failure", Differs, "has no counterpart: data that diverged are set aside, and never deleted. Leave room for them, and see `ferryman set-aside`."},
	{"log.dir", Differs, "has no counterpart: the agent writes to systemd's journal (journalctl -u ferryman)."},
	{"maximum_lag_on_syncnode", Differs, "has no counterpart: any replica that holds a write counts, and so a slow one holds nobody up while another is there."},
	{"primary_stop_timeout", Differs, "has no counterpart: a planned switchover that takes too long goes back (rollout.writeBudget), and in a failover the guard ends what does not stop in time."},
	{"master_stop_timeout", Differs, "has no counterpart: a planned switchover that takes too long goes back (rollout.writeBudget), and in a failover the guard ends what does not stop in time."},
	{"postgresql.krbsrvname", Differs, "has no counterpart: the agents and the replicas log in by password or certificate."},
	{"postgresql.authentication.replication", Differs, "is needed no more: replicas log in as the user of database.username. Drop the role once Patroni is gone for good."},
	{"postgresql.authentication.rewind", Differs, "is needed no more: the agents log in as the user of database.username. Drop the role once Patroni is gone for good."},
	{"postgresql.replication", Differs, "is needed no more: replicas log in as the user of database.username. Drop the role once Patroni is gone for good."},

	{"etcd3", Needless, ""}, {"etcd", Needless, ""}, {"consul", Needless, ""}, {"zookeeper", Needless, ""}, {"exhibitor", Needless, ""},
	{"raft", Needless, ""},
	{"failsafe_mode", Needless, "needs no setting: failsafe is built in."},
	{"pause", Needless, "was not converted. Use `ferryman pause`."},
	{"loop_wait", Needless, ""}, {"retry_timeout", Needless, ""},
	{"primary_race_backoff", Needless, "has nothing to do: who is alive renews a lease, and no replica races."},
	{"check_timeline", Needless, "has nothing to do: histories are always compared."},
	{"max_timelines_history", Needless, "has nothing to do: `ferryman events` keeps the newest."},
	{"member_slots_ttl", Needless, "has nothing to do: the parameter max_slot_wal_keep_size bounds what is kept for a replica that is away."},
	{"ignore_slots", Needless, "has nothing to do: Ferryman touches no slots but its own."},
	{"postgresql.use_pg_rewind", Needless, "needs no setting: pg_rewind is tried before a new base backup."},
	{"postgresql.rewind", Needless, "has nothing to do: Ferryman chooses the options of pg_rewind."},
	{"postgresql.pgpass", Needless, "has nothing to do: the password is in " + PasswordFile + "."},
	{"postgresql.pg_ctl_timeout", Needless, "has nothing to do: a server is waited for as long as it gets on."},
	{"postgresql.use_unix_socket_repl", Needless, "has nothing to do: database.connect is for everything that the agent asks on this host."},
	{"postgresql.basebackup", Needless, "has nothing to do: Ferryman chooses the options of pg_basebackup."},
	{"ctl", Needless, "has nothing to do: `ferryman` talks to the agent of its own host, over a unix socket."},
	{"namespace", Needless, "is not needed: there is no external DCS."},
	{"bootstrap", Needless, "has nothing to do: the cluster is made already."},
	{"thread_pool_size", Needless, "applies only to Patroni's process."},
	{"thread_stack_size", Needless, "applies only to Patroni's process."},
	{"restapi", Needless, "has nothing to do: health_listen has an address, and no other settings."},
	{"log", Needless, "has nothing to do: log.level and log.format are all that there is."},

	// These have a counterpart.
	{"synchronous_mode_strict", Needless, ""},
	{"maximum_lag_on_failover", Needless, ""},
	{"restapi.connect_address", Needless, ""}, {"log.level", Needless, ""}, {"log.type", Needless, ""},
	{"postgresql.authentication", Needless, ""}, {"postgresql.superuser", Needless, ""},
	{"postgresql.listen", Needless, ""},
	{"postgresql.config_dir", Needless, ""}, {"postgresql.bin_dir", Needless, ""}, {"postgresql.bin_name", Needless, ""},
	{"postgresql.custom_conf", Needless, ""}, {"postgresql.use_unix_socket", Needless, ""}, {"postgresql.callbacks", Needless, ""},
	{"postgresql.parameters", Needless, ""}, {"postgresql.recovery_conf", Needless, ""},
	{"postgresql.name", Needless, ""},
}

// rank is where a key stands among the rules; what has none comes first of its weight.
func rank(key string) int {
	for key != "" {
		if i := slices.IndexFunc(rules, func(r rule) bool { return r.key == key }); i >= 0 {
			return i
		}
		key = key[:max(0, strings.LastIndexByte(key, '.'))]
	}
	return -1
}

// everywhereOnly are the keys that Patroni takes from its store alone.
var everywhereOnly = []string{"ttl", "loop_wait", "retry_timeout", "maximum_lag_on_failover", "maximum_lag_on_syncnode", "synchronous_mode", "synchronous_mode_strict",
	"synchronous_node_count", "slots", "ignore_slots", "standby_cluster", "primary_start_timeout", "master_start_timeout", "failsafe_mode", "pause"}

// rest says what becomes of the keys that have no counterpart.
func (v *conversion) rest() {
	said := map[string]bool{}
	v.special()
	for _, key := range v.local.keys {
		if slices.Contains(everywhereOnly, key) {
			v.say(Remark{Needless, key, v.local.where(key), "had no effect in this file: Patroni takes it from its store."})
			continue
		}
		v.walk(key, v.local.fields[key], said)
	}
	if v.live != nil {
		for _, key := range v.live.keys {
			if slices.Contains([]string{"name", "tags", "watchdog", "log"}, key) {
				v.say(Remark{Needless, key, v.live.where(key), "had no effect in the DCS: Patroni reads it only from the node's file."})
				continue
			}
			v.walk(key, v.live.fields[key], said)
		}
	}
}

// walk finds the rule of a key, or those of the keys below it.
func (v *conversion) walk(key string, now *value, said map[string]bool) {
	at := slices.IndexFunc(rules, func(r rule) bool { return r.key == key })
	below := slices.ContainsFunc(rules, func(r rule) bool { return strings.HasPrefix(r.key, key+".") })
	if below && len(now.fields) > 0 {
		for _, name := range now.keys {
			v.walk(key+"."+name, now.fields[name], said)
		}
		return
	}
	if at < 0 {
		above := key[:max(0, strings.LastIndexByte(key, '.'))]
		if at = slices.IndexFunc(rules, func(r rule) bool { return r.key == above }); at >= 0 && above != "tags" {
			key = above // said once for all that are below it
		}
	}
	if now.empty() || said[key] {
		return
	}
	said[key] = true
	if at < 0 {
		if !slices.Contains(v.methods(), strings.TrimPrefix(key, "postgresql.")) {
			v.say(Remark{Differs, key, now.at, "is no key of Patroni's that is known here, and was left out."})
		}
		return
	}
	if rules[at].text != "" {
		v.say(Remark{rules[at].weight, key, now.at, rules[at].text})
	}
}

// methods are the programs by which new replicas are made, which have sections of their own.
func (v *conversion) methods() []string {
	said := v.pg.get("create_replica_methods")
	if said == nil {
		said = v.pg.get("create_replica_method")
	}
	if said == nil {
		return nil
	}
	all := strings.FieldsFunc(said.text, func(r rune) bool { return r == ',' || r == ' ' })
	for _, one := range said.items {
		all = append(all, one.text)
	}
	return all
}

// special says what depends on more than one key.
func (v *conversion) special() {
	v.reportUnconverted("callbacks", callbacks...)
	v.reportUnconverted("bin_name", "postgres")
	v.reportUnconverted("authentication", "superuser", "replication", "rewind")
	v.reportUnconverted("authentication.superuser", "username", "password", "sslmode", "sslrootcert", "sslcert", "sslkey", "sslpassword")
	for key, setting := range map[string]*value{
		"postgresql.use_slots":     v.live.get("postgresql", "use_slots"),
		"postgresql.use_pg_rewind": v.pg.get("use_pg_rewind"),
		"failsafe_mode":            v.live.get("failsafe_mode"),
		"check_timeline":           v.live.get("check_timeline"),
	} {
		if setting != nil && !setting.on() {
			v.say(Remark{Differs, key, setting.at, "is off, but Ferryman behaves as if it were on."})
		}
	}
	if use := v.live.get("postgresql", "use_slots"); use == nil || v.live.on("postgresql", "use_slots") {
		v.say(Remark{First, "postgresql.use_slots", v.live.where("postgresql", "use_slots"), "has Patroni keep a slot for each replica on every node. Ferryman makes its own, and touches no others, so that those are left, and keep the log until the disk is full. Once all nodes follow, find them on every node (select slot_name from pg_replication_slots where not active), and drop those that are named as nodes: select pg_drop_replication_slot('NAME')."})
	}
	if mode := v.local.str("watchdog", "mode"); mode != "" && !strings.EqualFold(mode, "off") && !strings.EqualFold(mode, "false") {
		v.say(Remark{Differs, "watchdog", v.local.where("watchdog"), "has no counterpart: a process beside the agent, the guard, ends a primary whose lease ran out. It does not reset the host. Against a host that stands still as a whole and goes on later, only synchronous replication protects."})
	}
	for _, store := range stores[:6] {
		if at := v.local.where(store); at != "" {
			v.say(Remark{Needless, store, at, "has nothing to do: the agents agree among themselves. Turn the store off when nothing else uses it."})
		}
	}
	for _, key := range []string{"loop_wait", "retry_timeout"} {
		if at := v.live.where(key); at != "" {
			v.say(Remark{Needless, key, at, "has nothing to do: the timings of the agents follow from leaseTTL."})
		}
	}
}
