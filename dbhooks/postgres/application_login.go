package postgres

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"ferryman/dbhooks/engine"
	"ferryman/dbhooks/postgres/internal/access"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/internal/wait"
	"ferryman/model"
)

// poolerRefusals are PgBouncer's messages for a host that its access rules do not admit.
var poolerRefusals = []string{"no authentication method is found", "login rejected"}

// poolerReloadTime is ample for a pooler to find the primary and the new role.
const poolerReloadTime = 5 * time.Second

// loginObstacle returns why a role, or one that is yet to be created, cannot connect to a database.
// It takes the role, the database and whether an expired password counts.
const loginObstacle = `select to_json(coalesce((select case
	when not datallowconn then 'the database accepts no connections; run ALTER DATABASE … ALLOW_CONNECTIONS true'
	when datconnlimit = 0 then 'the database has a connection limit of 0; raise it with ALTER DATABASE'
	when rolconnlimit = 0 then 'the role has a connection limit of 0; raise it with ALTER ROLE'
	when %[3]t and rolvaliduntil < now() then 'its password has expired; pass --new-password'
	when datdba = r.oid and not has_database_privilege(r.oid, d.oid, 'connect') then 'the role lacks the CONNECT privilege; grant it'
	end from (select) one left join pg_roles r on rolname = %[1]s left join pg_database d on datname = %[2]s), ''))`

// CheckLogin implements engine.Applications.
func (e *Engine) CheckLogin(ctx context.Context, primary string, l engine.Login) error {
	var rules access.Rules
	var obstacle string
	var offersTLS bool
	if err := e.withMember(ctx, primary, func(c *session.Client) error {
		query := fmt.Sprintf(loginObstacle, session.Literal(l.Role), session.Literal(l.Database), l.KeepsPassword)
		if err := c.Query(ctx, query, &obstacle); err != nil {
			return err
		} else if err := c.Query(ctx, "select to_json(current_setting('ssl') = 'on')", &offersTLS); err != nil {
			return err
		}
		return c.Query(ctx, access.Query, &rules)
	}); err != nil {
		return err
	}
	if obstacle == "" && rules.Known() {
		obstacle = whyNotAdmitted(rules, l, primary, offersTLS)
	}
	if obstacle == "" && l.Password != "" {
		obstacle = e.tryLogin(ctx, primary, l)
	}
	if obstacle != "" {
		return fmt.Errorf("%s cannot log in to the database %s: %s", l.Role, l.Database, obstacle)
	}
	return nil
}

// whyNotAdmitted judges the rules for the application's networks, from which no login can be tried.
func whyNotAdmitted(rules access.Rules, l engine.Login, primary string, offersTLS bool) string {
	admits := func(source netip.Addr) bool {
		login := access.Login{Source: source, Database: l.Database, Role: l.Role, TLS: offersTLS}
		plain := login
		plain.TLS = false
		return rules.MayAdmit(login) || !l.RequiresTLS && rules.MayAdmit(plain)
	}
	for _, network := range l.Networks {
		// A rule that rejects only a part of the network is deliberate.
		if p, err := netip.ParsePrefix(network); err == nil && !admits(p.Masked().Addr()) && !admits(lastAddress(p)) {
			return "the access rules reject it from " + network + "; correct database.access, or see `ferryman rollout status`"
		}
	}
	sources := []netip.Addr{{}} // any other host, or one that a rule names
	server, _ := netip.ParseAddrPort(primary)
	for _, r := range rules {
		if address, err := netip.ParseAddr(r.Address); err == nil && (!address.IsLoopback() || server.Addr().IsLoopback()) {
			sources = append(sources, address)
		}
	}
	if len(l.Networks) == 0 && !slices.ContainsFunc(sources, admits) {
		return "no access rule admits it; name the application's subnets with --network"
	}
	return ""
}

func lastAddress(p netip.Prefix) netip.Addr {
	bytes := p.Addr().AsSlice()
	for bit := p.Bits(); bit < 8*len(bytes); bit++ {
		bytes[bit/8] |= 0x80 >> (bit % 8)
	}
	last, _ := netip.AddrFromSlice(bytes)
	return last
}

// tryLogin logs in from this host, and returns why that has failed. The rules need not admit this
// host, and the application's sessions may fill a connection limit, so those refusals prove
// nothing.
func (e *Engine) tryLogin(ctx context.Context, primary string, l engine.Login) string {
	dialer, err := e.memberDialer()
	if err != nil {
		return err.Error()
	}
	try := func(address string) error {
		c, err := dialer.Connect(ctx, session.Endpoint{Addr: address, Database: l.Database, AsClient: true}, l.Role, l.Password)
		if err == nil {
			err = c.Query(ctx, "select 1", nil)
			c.Close()
		}
		return err
	}
	if err = try(primary); session.HasCode(err, session.NotAuthorized) || session.IsOutOfConnections(err) {
		return ""
	}
	if host, _, _ := net.SplitHostPort(primary); err == nil && l.PoolerPort != 0 {
		pooler := net.JoinHostPort(host, strconv.Itoa(l.PoolerPort))
		for began := time.Now(); ; {
			err = try(pooler)
			if refusal := session.ServerError(err); refusal != nil && slices.Contains(poolerRefusals, refusal.Message) {
				return ""
			}
			if err == nil || time.Since(began) > poolerReloadTime || !wait.Sleep(ctx, poolerReloadTime/20) {
				break
			}
		}
	}
	if err != nil {
		return model.Brief(err.Error())
	}
	return ""
}
