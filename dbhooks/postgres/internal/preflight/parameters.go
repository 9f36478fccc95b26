package preflight

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/model"
)

// reservedSettings are the settings that parameters must not set, each with the reason or the
// alternative.
var reservedSettings = map[string]string{
	"port":                     "set database.address in agent.yaml instead",
	"listen_addresses":         "set database.address or database.listen in agent.yaml instead",
	"data_directory":           "set database.pgdata in agent.yaml instead",
	"config_file":              "file locations are set per host, through database.config_file in agent.yaml",
	"hba_file":                 "file locations are set per host, through database.config_file in agent.yaml",
	"ident_file":               "file locations are set per host, through database.config_file in agent.yaml",
	"include":                  "put the include in the postgresql.conf named by database.config_file in agent.yaml",
	"include_dir":              "put the include in the postgresql.conf named by database.config_file in agent.yaml",
	"include_if_exists":        "put the include in the postgresql.conf named by database.config_file in agent.yaml",
	"hot_standby":              "the agent must be able to run queries on standbys",
	"primary_conninfo":         "Ferryman configures each standby's connection to the primary",
	"primary_slot_name":        "Ferryman configures each standby's connection to the primary",
	"promote_trigger_file":     "only Ferryman may promote a standby",
	conf.ReleaseSetting:        "Ferryman sets it to the running release",
	"recovery_target":          "standbys must replay all WAL",
	"recovery_target_lsn":      "standbys must replay all WAL",
	"recovery_target_name":     "standbys must replay all WAL",
	"recovery_target_time":     "standbys must replay all WAL",
	"recovery_target_xid":      "standbys must replay all WAL",
	"recovery_target_timeline": "standbys must follow the primary's timeline",
}

// fewestSenders is the number of WAL senders that one standby, the agents and a guard need.
const fewestSenders = 5

// CheckParameter rejects a parameter that no host would accept.
func CheckParameter(_, name, value string) error {
	setting, trimmed := strings.ToLower(name), strings.TrimSpace(value)
	switch {
	case conf.IsPseudoParameter(name):
		return pgbackrest.TuningOf(map[string]string{name: value}).CheckRules()
	case reservedSettings[setting] != "":
		return fmt.Errorf("parameter %s cannot be set in the desired state: %s", name, reservedSettings[setting])
	case strings.ContainsAny(name, "\n\r\x00'\" =#") || name == "":
		return fmt.Errorf("%q is not a valid parameter name", name)
	case strings.ContainsRune(value, 0):
		return fmt.Errorf("the value of parameter %s must not contain a null byte", name)
	case setting == "max_wal_senders" && conf.IsBelow(trimmed, fewestSenders):
		return fmt.Errorf("parameter max_wal_senders must be at least %d, because the "+
			"agents also use replication connections; 10 is enough for three nodes", fewestSenders)
	case setting == "max_replication_slots" && conf.IsBelow(trimmed, 1):
		return errors.New("parameter max_replication_slots is too low: each standby needs a replication slot")
	case (setting == "wal_sender_timeout" || setting == "wal_receiver_timeout") && conf.IsShorterThan(trimmed, time.Second):
		return fmt.Errorf("parameter %s must be 0 or at least 1s, or replication would keep disconnecting; "+
			"a number without a unit is in milliseconds", setting)
	case setting == conf.OutputPlugins && !conf.IsList(value): // an older program would not notice
		return fmt.Errorf("parameter %s must be a list of names separated by commas", name)
	case setting == "wal_level" && strings.EqualFold(trimmed, "minimal"):
		return errors.New("parameter wal_level = minimal does not allow replication; use replica or logical")
	}
	return nil
}

// CheckSynchronous rejects a parameter that would defeat synchronous replication.
func CheckSynchronous(name, value string) error {
	switch value = strings.ToLower(strings.TrimSpace(value)); {
	case strings.EqualFold(name, conf.StandbyNames):
		return errors.New("parameter synchronous_standby_names conflicts with " +
			"database.durability, which manages it; remove the parameter")
	case strings.EqualFold(name, "synchronous_commit") && conf.SkipsStandbys(value):
		return fmt.Errorf("parameter synchronous_commit = %s conflicts with database.durability, "+
			"which requires commits to wait for a standby; remove the parameter", value)
	}
	return nil
}

// CheckParameters returns the problems with the parameters. It applies Ferryman's rules first, and
// then asks the server program that will run with them. A preflight also reads a new repository.
func (k *Checker) CheckParameters(ctx context.Context, args model.Args, preflight bool) ([]string, error) {
	st, err := k.data.LoadState()
	if err == nil {
		st, err = st.WithSync(args.Sync)
	}
	if err != nil {
		return nil, err
	}
	var wrong []string
	parameters := args.Parameters
	for _, name := range slices.Sorted(maps.Keys(parameters)) {
		err := CheckParameter("", name, parameters[name])
		if err == nil && !st.Sync.Default && (st.Sync.Names != "" || st.Sync.Managed && strings.EqualFold(name, conf.StandbyNames)) {
			err = CheckSynchronous(name, parameters[name])
		}
		if err != nil {
			wrong = append(wrong, err.Error())
		}
	}
	if wrong = append(wrong, k.backups.CheckParameters(ctx, parameters, preflight)...); len(wrong) > 0 {
		return wrong, nil
	}
	t, err := k.settings.NewTrial(args.Home, parameters)
	if t == nil {
		return nil, err
	}
	defer t.Close()
	if _, err := t.Show(ctx, "max_connections"); err != nil {
		return []string{serverconf.ConfigErrors(err.Error())}, ctx.Err()
	}
	if why := t.DescribeConflict(ctx, parameters); why != "" {
		return []string{why}, ctx.Err()
	}
	if _, managed := parameters[model.ParameterAccess]; managed {
		if why := k.access.CheckRules(ctx, parameters); why != "" {
			return []string{"database.access: " + why}, nil
		}
	}
	return nil, nil
}

// checkCommits returns why commits on this primary would hang with the new parameters, or "". A
// problem that it has already must not block a change that corrects another.
func (k *Checker) checkCommits(in session.Info, args model.Args) (string, error) {
	current, err := k.data.Parameters()
	if err != nil {
		return "", err
	}
	cluster, err := dbhooks.ReadClusterInfo(k.cfg.Dir)
	if err != nil {
		return "", err
	}
	standbys := slices.DeleteFunc(slices.Clone(cluster.Members), func(m string) bool { return m == k.cfg.Address })
	for _, r := range in.Replicas {
		if !slices.Contains(standbys, r.Name) {
			standbys = append(standbys, r.Name)
		}
	}
	problem := func(parameters map[string]string) string {
		names := conf.Parameter(parameters, conf.StandbyNames)
		if !conf.CanConfirm(names, standbys) {
			return fmt.Sprintf("parameter synchronous_standby_names = %q would block all commits, because the "+
				"standbys are named %q; set database.durability instead", names, standbys)
		}
		delay := strings.TrimSpace(conf.Parameter(parameters, "recovery_min_apply_delay"))
		if strings.EqualFold(strings.TrimSpace(conf.Parameter(parameters, "synchronous_commit")), "remote_apply") &&
			delay != "" && delay != "0" && !conf.IsShorterThan(delay, time.Second) {
			return "parameter recovery_min_apply_delay would delay every commit, because synchronous_commit is " +
				"remote_apply; set applyDelay in nodeSettings instead"
		}
		return ""
	}
	if why := problem(args.Parameters); why != problem(current) {
		return why, nil
	}
	return "", nil
}

// checkHost returns what the host lacks for a start with the parameters, or "". Only a preflight
// uses it: after the server has stopped, a false alarm must not prevent the attempt to start.
func (k *Checker) checkHost(ctx context.Context, c *session.Client, args model.Args) string {
	t, _ := k.settings.NewTrial(args.Home, args.Parameters) // CheckParameters reports an error
	if t == nil {
		return ""
	}
	defer t.Close()
	if err := k.settings.CheckTLSChange(ctx, t, c, args); err != nil {
		return err.Error()
	}
	if why := k.checkTLSIsOptional(ctx, c, args); why != "" {
		return why
	}
	return t.DescribeHostProblem(ctx, args.Parameters)
}

// CheckAgainstData returns the settings that are too low for the server's control.StartupState. A
// dry run cannot find them, because it has no data. The session may be nil.
func (k *Checker) CheckAgainstData(
	ctx context.Context, c *session.Client, args model.Args,
) (wrong []string, err error) {
	data, err := k.data.Path()
	if err != nil {
		return nil, err
	}
	var has control.StartupState
	if c != nil {
		err = c.Query(ctx, control.StartupStateQuery, &has)
	} else {
		has, err = control.ReadStartupState(data)
	}
	if err != nil || has == (control.StartupState{}) {
		return nil, err
	}
	t, err := k.settings.NewTrial(args.Home, args.Parameters)
	if t == nil {
		return nil, err
	}
	defer t.Close()
	originLimit := "max_replication_slots"
	major, err := strconv.Atoi(k.data.Major())
	if err != nil {
		return nil, errors.New("PG_VERSION in the data directory is missing or unreadable; check that the directory " +
			"is mounted, and that the agent's user can read it")
	}
	if major >= 18 {
		originLimit = "max_active_replication_origins"
	}
	for _, need := range []struct {
		setting      string
		count        int
		what, remedy string
	}{
		{"max_prepared_transactions", has.Prepared, "prepared transactions", "commit or roll them back"},
		{"max_replication_slots", has.Slots, "replication slots", "drop unused slots"},
		{originLimit, has.Origins, "replication origins", "drop unused subscriptions or origins"},
		{"wal_level", has.Logical, "logical replication slots", "drop those slots"},
	} {
		if need.count == 0 {
			continue
		}
		value, err := t.Show(ctx, need.setting)
		if err != nil {
			return nil, err
		}
		if conf.IsBelow(value, need.count) || need.setting == "wal_level" && !conf.AllowsLogicalSlots(major, value) {
			wrong = append(wrong, fmt.Sprintf("the server would not start with %s = %s because of its "+
				"%s (%d); %s first, or keep the current value",
				need.setting, value, need.what, need.count, need.remedy))
		}
	}
	return wrong, nil
}
