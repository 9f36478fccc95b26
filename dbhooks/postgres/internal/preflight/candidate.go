package preflight

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/access"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/model"
)

// capacity holds the facts that determine whether a server can commit and serve standbys as the
// primary.
type capacity struct {
	MaxSenders, FreeSlots int
	TLS, ReadOnly         bool
	Listen                string
	SyncNames             string
	Senders               []struct{ Name, Host string }
	Clients               []access.Login // those that are connected over TCP, without the agents

	rules        access.Rules
	managedRules bool // they come from the desired state
}

const capacityQuery = `select json_build_object(
	'maxSenders', current_setting('max_wal_senders')::int,
	'freeSlots', current_setting('max_replication_slots')::int - (select count(*)
		from pg_replication_slots where slot_name !~ '` + replslot.OwnPattern + `'),
	'tls', current_setting('ssl')::bool, 'listen', current_setting('listen_addresses'),
	'readOnly', ` + session.ReadOnlyByDefault + `,
	'syncNames', current_setting('synchronous_standby_names'),
	'senders', (select json_agg(json_build_object('name', application_name, 'host', host(client_addr)))
		from pg_stat_replication),
	'clients', (select json_agg(distinct jsonb_build_object('source', host(client_addr), 'database', datname,
			'role', usename, 'tls', ssl))
		from pg_stat_activity join pg_stat_ssl using (pid) where client_addr is not null and datname is not null
			and usename is not null and application_name not like '` + session.ApplicationName + `%'))`

func queryCapacity(ctx context.Context, c *session.Client) (found capacity, err error) {
	if err := c.Query(ctx, capacityQuery, &found); err != nil {
		return found, err
	}
	if c.Query(ctx, access.Query, &found.rules) != nil || c.Query(ctx, access.ManagedQuery, &found.managedRules) != nil {
		found.rules = nil // the server keeps its rules if the file is unreadable
	}
	return found, nil
}

// switchoverBlockers returns the reasons why this standby could not commit or serve the other
// members after a promotion. A check that cannot be completed does not block.
func (k *Checker) switchoverBlockers(
	ctx context.Context, st datadir.State, c *session.Client, args model.Args,
) ([]string, error) {
	st, err := st.WithSync(args.Sync)
	if err != nil {
		return []string{err.Error()}, nil
	}
	data, err := k.data.Path()
	if err != nil {
		return nil, err
	}
	own, err := queryCapacity(ctx, c)
	if err != nil {
		return nil, err
	}
	primary := k.primaryCapacity(ctx, st.From)
	standbys := k.futureStandbys(st, primary)
	blockers := slices.Concat(own.connectionBlockers(standbys), k.networkBlockers(own), k.certificateBlockers(st.From),
		k.hbaBlockers(ctx, own.rules, own.TLS, standbys, primary))
	if primary != nil {
		blockers = append(blockers, own.commitBlockers(*primary, k.settings.SyncSetting(st).Managed, standbys)...)
	}
	// With database.access, the rules differ only because a rollout is changing them on purpose.
	if primary != nil && !args.Force && !own.managedRules && !primary.managedRules {
		blockers = append(blockers, clientBlockers(ctx, own.rules, *primary, st.From)...)
	}
	if why := k.settings.StartProblem(ctx, data); why != "" {
		blockers = append(blockers, why)
	}
	if err := cmp.Or(control.CheckVersion(data), k.data.CheckComplete(data)); err != nil {
		blockers = append(blockers, err.Error())
	}
	if why := datadir.DescribeFullDisk(data); why != "" {
		blockers = append(blockers, why)
	}
	return blockers, nil
}

// primaryCapacity returns nil if the primary cannot be queried.
func (k *Checker) primaryCapacity(ctx context.Context, addr string) *capacity {
	ctx, cancel := context.WithTimeout(ctx, session.LookupTimeout)
	defer cancel()
	c, err := k.dialer.Dial(ctx, addr)
	if err != nil {
		return nil
	}
	defer c.Close()
	primary, err := queryCapacity(ctx, c)
	if err != nil {
		return nil
	}
	return &primary
}

// futureStandbys returns the primary and the other members that stream from it. Members that are
// down lose nothing by a switchover.
func (k *Checker) futureStandbys(st datadir.State, primary *capacity) []string {
	standbys := []string{st.From}
	cluster, _ := dbhooks.ReadClusterInfo(k.cfg.Dir) // without it, only the primary is known
	for _, member := range cluster.Members {
		if member != k.cfg.Address && member != st.From && primary.sourceOf(member).IsValid() {
			standbys = append(standbys, member)
		}
	}
	return standbys
}

// sourceOf returns the address from which member streams, or the zero value. c may be nil.
func (c *capacity) sourceOf(member string) netip.Addr {
	if c == nil {
		return netip.Addr{}
	}
	for _, s := range c.Senders {
		if addr, err := netip.ParseAddr(s.Host); err == nil && s.Name == member {
			return addr.Unmap()
		}
	}
	return netip.Addr{}
}

func (c capacity) connectionBlockers(standbys []string) (blockers []string) {
	const agentSessions = 2 // this agent's, and that of a standby's agent while it reconnects
	needed := len(standbys) + agentSessions
	for _, s := range c.Senders {
		if !strings.HasPrefix(s.Name, session.ApplicationName) && !slices.Contains(standbys, s.Name) {
			needed++
		}
	}
	if c.MaxSenders < needed {
		blockers = append(blockers, fmt.Sprintf("max_wal_senders is %d, but the standbys, the agents and the other "+
			"replication clients need %d; raise it", c.MaxSenders, needed))
	}
	if c.FreeSlots < len(standbys) {
		blockers = append(blockers, fmt.Sprintf("max_replication_slots leaves only %d slots for the standbys, which need "+
			"%d; raise it or drop unused slots", c.FreeSlots, len(standbys)))
	}
	return blockers
}

// commitBlockers returns why commits would fail or hang, ignoring settings that the primary shares.
func (c capacity) commitBlockers(primary capacity, managedSync bool, standbys []string) []string {
	var blockers []string
	if c.ReadOnly && !primary.ReadOnly {
		blockers = append(blockers, "default_transaction_read_only is on for this standby but off on "+
			"the primary, so clients could not write; reset it and reload")
	}
	if managedSync || c.SyncNames == primary.SyncNames {
		return blockers
	}
	receivers := slices.Clone(standbys)
	for _, s := range c.Senders {
		if !strings.HasPrefix(s.Name, session.ApplicationName) {
			receivers = append(receivers, s.Name)
		}
	}
	if !conf.CanConfirm(c.SyncNames, receivers) {
		blockers = append(blockers, fmt.Sprintf("synchronous_standby_names is %q, which the other "+
			"members cannot satisfy, so commits would hang; reset it or set database.durability",
			c.SyncNames))
	}
	return blockers
}

// certificateBlockers returns a problem if clients can verify the primary, but not this server.
func (k *Checker) certificateBlockers(primary string) []string {
	if managed := k.dialer.ManagedTLS(); managed != nil && slices.Contains(managed.Verifiable, primary) &&
		!slices.Contains(managed.Verifiable, k.cfg.Address) {
		return []string{"the server does not present Ferryman's certificate, so clients that verify the " +
			"primary's would be refused; see `ferryman status`"}
	}
	return nil
}

// networkBlockers returns the problems that other members would have connecting, which the agent
// does not notice over a local connection.
func (k *Checker) networkBlockers(own capacity) (blockers []string) {
	if k.cfg.Extra[conf.OptionTLSCA] != "" && !own.TLS {
		blockers = append(blockers, "ssl is off, but the other members require TLS because "+
			"database.tls_ca_file is set; set ssl = on and reload")
	}
	isRemote := func(host string) bool {
		host = strings.TrimSpace(host)
		return host != "" && host != "localhost" && !net.ParseIP(host).IsLoopback()
	}
	host, _, _ := net.SplitHostPort(k.cfg.Bind())
	if isRemote(host) && !slices.ContainsFunc(strings.Split(own.Listen, ","), isRemote) {
		blockers = append(blockers, fmt.Sprintf("listen_addresses is %q, so the other members "+
			"cannot connect; restart this server with `ferryman restart`", own.Listen))
	}
	return blockers
}
