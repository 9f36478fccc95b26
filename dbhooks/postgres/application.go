package postgres

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"ferryman/dbhooks"
	"ferryman/dbhooks/engine"
	"ferryman/dbhooks/postgres/internal/access"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/internal/pgbouncer"
	"ferryman/internal/scram"
	"ferryman/model"
)

var _ engine.Applications = (*Engine)(nil)

// withMember calls f with a session on a member. The caller may be root, so the dialer must not
// write to the database's directories.
func (e *Engine) withMember(ctx context.Context, address string, f func(*session.Client) error) error {
	return e.withDatabase(ctx, address, "", f)
}

func (e *Engine) memberDialer() (*session.Dialer, error) {
	cfg := e.cfg
	cluster, err := dbhooks.ReadClusterInfo(cfg.Dir)
	cfg.Dir = ""
	dialer := session.NewDialer(cfg, datadir.New(cfg))
	dialer.Cluster = &cluster
	return dialer, err
}

// withDatabase is like withMember for a given database, or for any if that is empty.
func (e *Engine) withDatabase(ctx context.Context, address, database string, f func(*session.Client) error) error {
	dialer, err := e.memberDialer()
	if err != nil {
		return err
	}
	var c *session.Client
	if database == "" {
		c, err = dialer.Dial(ctx, address)
	} else {
		c, err = dialer.DialDatabase(ctx, address, database)
	}
	if err != nil {
		return fmt.Errorf("cannot log in to %s: %w", address, err)
	}
	defer c.Close()
	return f(c)
}

// AccessRules implements engine.Applications.
func (e *Engine) AccessRules(ctx context.Context, address string) ([]string, error) {
	var text string
	var parsed access.Rules
	err := e.withMember(ctx, address, func(c *session.Client) error {
		return cmp.Or(c.Query(ctx, "select to_json(pg_read_file(current_setting('hba_file')))", &text),
			c.Query(ctx, access.Query, &parsed))
	})
	if err != nil {
		return nil, err
	} else if !parsed.Known() {
		return nil, fmt.Errorf("%w: pg_hba.conf on %s is empty or invalid; correct the errors that the view "+
			"pg_hba_file_rules shows there", model.ErrRefused, address)
	}
	return access.SplitRules(text), checkNotHidden(parsed, e.dialer.User())
}

// checkNotHidden refuses rules that would be hidden by those for the agents, which precede
// database.access. That matters only if the agents share the role postgres with other clients.
func checkNotHidden(rules access.Rules, agentRole string) error {
	i := slices.IndexFunc(rules, func(r access.Rule) bool { return r.AdmitsWithoutPassword(agentRole) })
	if i < 0 || agentRole != session.BootstrapRole {
		return nil
	}
	return fmt.Errorf("%w: the agents' rules would precede %q, so role postgres would have to log in as they do from the "+
		"cluster's hosts; give the agents their own role in database.username, or set database.access first",
		model.ErrRefused, rules[i])
}

// application is what exists of an application.
type application struct {
	Role       bool
	Privileged bool
	CanLogIn   bool
	Expired    bool     // its password
	Owner      string   // of the database
	Reads      string   // the database of which it is a reader
	Settings   []string // the role's, as NAME=VALUE
}

func findRole(ctx context.Context, c *session.Client, name string) (found application, err error) {
	// pg_hba.conf has keywords, and PostgreSQL has names of its own.
	reserved := []string{"all", "replication", "sameuser", "samerole", "samegroup", "public", "none", "template0", "template1"}
	if slices.Contains(reserved, name) || strings.HasPrefix(name, "pg_") || name == pgbouncer.LookupRole {
		return found, fmt.Errorf("%w: the name %s is reserved; choose another", model.ErrRefused, name)
	}
	err = c.Query(ctx, `select json_build_object('role', r.oid is not null, 'privileged', rolsuper or rolreplication,
		'canLogIn', rolcanlogin and rolpassword like 'SCRAM-%', 'expired', rolvaliduntil < now(),
		'reads', substring(shobj_description(r.oid, 'pg_authid'), '^`+readerComment+`(.*)'),
		'settings', (select setconfig from pg_db_role_setting where setrole = r.oid and setdatabase = 0),
		'owner', pg_get_userbyid(datdba)) from (select `+session.Literal(name)+`::name n) wanted
		left join pg_authid r on rolname = n left join pg_database on datname = n`, &found)
	if err == nil && found.Privileged {
		err = fmt.Errorf("%w: the role %s exists, and is a superuser or may replicate; choose another name", model.ErrRefused, name)
	}
	return found, err
}

func findApplication(ctx context.Context, c *session.Client, name string) (found application, err error) {
	switch found, err = findRole(ctx, c, name); {
	case err != nil:
	case found.Reads != "":
		err = fmt.Errorf("%w: the role %s exists, and is read-only; pass --read-only %s, or choose another name",
			model.ErrRefused, name, found.Reads)
	case found.Owner != "" && found.Owner != name:
		err = fmt.Errorf("%w: the database %s exists, and belongs to %s; choose another name", model.ErrRefused, name, found.Owner)
	}
	return found, err
}

// checkLogin refuses an existing role that could not log in, unless it is to get a new password.
func (a application) checkLogin(name string, reset bool) error {
	if a.Role && !a.CanLogIn && !reset {
		return fmt.Errorf("%w: the role %s exists, but lacks LOGIN or a SCRAM password; --new-password gives it both",
			model.ErrRefused, name)
	}
	return nil
}

// loginStatement returns the statement that gives the role its password, and creates it if needed.
func (a application) loginStatement(name, verifier string) string {
	verb := map[bool]string{false: "create", true: "alter"}[a.Role]
	validity := map[bool]string{true: " valid until 'infinity'"}[a.Expired] // or the new one is refused too
	return verb + " role " + session.Identifier(name) + " login password " + session.Literal(verifier) + validity
}

// CheckApplication implements engine.Applications.
func (e *Engine) CheckApplication(ctx context.Context, primary, name string, reset bool) (exists bool, err error) {
	err = e.withMember(ctx, primary, func(c *session.Client) error {
		found, err := findApplication(ctx, c, name)
		exists = found.Role
		return cmp.Or(err, found.checkLogin(name, reset))
	})
	return exists, err
}

// CreateApplication implements engine.Applications. It sends only the password's verifier, because
// the server may log the statement.
func (e *Engine) CreateApplication(
	ctx context.Context, primary, name, password string, reset bool, settings map[string]string,
) (set bool, err error) {
	verifier, err := scram.New(password)
	if err != nil {
		return false, err
	}
	err = e.withMember(ctx, primary, func(c *session.Client) error {
		found, err := findApplication(ctx, c, name)
		role := session.Identifier(name)
		if set = !found.Role || reset; err == nil && set {
			err = c.Query(ctx, found.loginStatement(name, verifier), nil)
		}
		for key, value := range settings {
			if err == nil && !slices.ContainsFunc(found.Settings, func(s string) bool { return strings.HasPrefix(s, key+"=") }) {
				err = c.Query(ctx, "alter role "+role+" set "+session.Identifier(key)+" = "+session.Literal(value), nil)
			}
		}
		if err == nil && found.Owner == "" {
			err = c.Query(ctx, "create database "+role+" owner "+role, nil)
		}
		return err
	})
	return set, err
}
