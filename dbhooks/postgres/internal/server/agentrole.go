package server

import (
	"context"
	"fmt"
	"strings"
	"syscall"

	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/subprocess"
	"ferryman/internal/host/child"
)

// createAgentRole adds a dedicated role to a new database, if one is configured. The role takes
// over the SCRAM verifier that initdb made, so that no statement contains the password.
func (c *Controller) createAgentRole(ctx context.Context, data string) error {
	if c.dialer.User() == session.BootstrapRole {
		return nil
	}
	program, err := c.programs.Tool("postgres")
	if err != nil {
		return err
	}
	cmd := child.Command(ctx, child.Options{OnParentDeath: syscall.SIGKILL},
		program, "--single", "-F", "-j", "-D", data, "-c", "exit_on_error=on", session.MainDatabase)
	cmd.Env = subprocess.Environment
	cmd.Stdin = strings.NewReader(fmt.Sprintf(`create role %s superuser login replication;
		update pg_authid set rolpassword = (select rolpassword from pg_authid where rolname = current_user)
			where rolname = %s;
		alter role current_user password null`, session.Identifier(c.dialer.User()), session.Literal(c.dialer.User())))
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("create role %s (database.username): %w: %s",
			c.dialer.User(), err, serverconf.ConfigErrors(string(output)))
	}
	return nil
}
