package postgres

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"ferryman"
)

// owned are the settings that no parameter names, each with the reason.
var owned = map[string]string{
	"port":                     "it is that of database.address",
	"listen_addresses":         "it is that of database.address, or database.listen",
	"data_directory":           "it belongs to the host: database.data_dir",
	"config_file":              "it belongs to the host: database.config_file",
	"hba_file":                 "it belongs to the host: database.config_file",
	"ident_file":               "it belongs to the host: database.config_file",
	"include":                  "files belong to the host: database.config_file",
	"include_dir":              "files belong to the host: database.config_file",
	"include_if_exists":        "files belong to the host: database.config_file",
	"hot_standby":              "a replica has to answer the agent",
	"primary_conninfo":         "whom a replica follows is for the cluster to say",
	"primary_slot_name":        "whom a replica follows is for the cluster to say",
	"promote_trigger_file":     "only the cluster promotes",
	"recovery_target":          "a replica replays all that there is",
	"recovery_target_lsn":      "a replica replays all that there is",
	"recovery_target_name":     "a replica replays all that there is",
	"recovery_target_time":     "a replica replays all that there is",
	"recovery_target_xid":      "a replica replays all that there is",
	"recovery_target_timeline": "a replica goes on with its primary",
}

// fewestSenders is what a replica and the connections of agents and a guard take.
const fewestSenders = 5

// check says what is wrong with parameters, if anything: by the rules, and then by the program that
// is to run with them.
func (e *Engine) check(ctx context.Context, args ferryman.Args) ([]string, error) {
	st, err := e.load()
	if err == nil {
		st, err = st.tell(args.Sync)
	}
	if err != nil {
		return nil, err
	}
	var wrong []string
	parameters := args.Parameters
	for _, name := range slices.Sorted(maps.Keys(parameters)) {
		value := strings.ToLower(strings.TrimSpace(parameters[name]))
		switch why := owned[strings.ToLower(name)]; {
		case name == ferryman.ParameterAccess: // judged below
		case why != "":
			wrong = append(wrong, fmt.Sprintf("parameter %s is set by ferryman itself: %s", name, why))
		case strings.ContainsAny(name, "\n\r\x00'\" =#") || name == "":
			wrong = append(wrong, fmt.Sprintf("parameter %q: that is no name of one", name))
		case strings.ContainsRune(parameters[name], 0):
			wrong = append(wrong, fmt.Sprintf("parameter %s: a value without a zero byte is expected", name))
		case strings.EqualFold(name, standbyNames) && st.Sync.By:
			wrong = append(wrong, "parameter synchronous_standby_names: database.durability says who has to hold a write; leave the parameter out")
		case strings.EqualFold(name, "synchronous_commit") && st.Sync.Names != "" && slices.Contains([]string{"local", "off", "false", "no", "0"}, value):
			wrong = append(wrong, fmt.Sprintf("parameter synchronous_commit: with %s no write waits for a replica, and by database.durability each does", value))
		case strings.EqualFold(name, "max_wal_senders") && below(value, fewestSenders):
			wrong = append(wrong, fmt.Sprintf("parameter max_wal_senders: agents connect as replicas do, and fewer than %d lock them out; 10 suit three nodes", fewestSenders))
		case strings.EqualFold(name, "max_replication_slots") && below(value, 1):
			wrong = append(wrong, "parameter max_replication_slots: each replica needs a slot")
		case strings.EqualFold(name, "wal_level") && strings.EqualFold(parameters[name], "minimal"):
			wrong = append(wrong, "parameter wal_level: with minimal there are no replicas")
		}
	}
	if len(wrong) > 0 {
		return wrong, nil
	}
	t, err := e.newTrial(ctx, args.Home, parameters)
	if t == nil {
		return nil, err
	}
	defer t.close()
	if _, err := t.show(ctx, "max_connections"); err != nil {
		return []string{complaint(err.Error())}, ctx.Err()
	}
	if why := t.impossible(ctx, parameters); why != "" {
		return []string{why}, ctx.Err()
	}
	if _, said := parameters[ferryman.ParameterAccess]; said {
		if why := e.wrongRules(ctx, parameters); why != "" {
			return []string{"database.access: " + why}, nil
		}
	}
	return nil, nil
}

// sets tells whether parameters name any of these settings.
func sets(parameters map[string]string, names ...string) bool {
	for name := range parameters {
		if slices.Contains(names, strings.ToLower(name)) {
			return true
		}
	}
	return false
}

func below(value string, least int) bool {
	n, err := strconv.Atoi(value)
	return err == nil && n < least
}
