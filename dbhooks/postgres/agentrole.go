package postgres

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"syscall"
)

// bootstrapRole is the superuser that packages, backup tools and administrators expect to find.
const bootstrapRole = "postgres"

// createAgentRole adds a dedicated role to a new database, if one is configured. The role takes
// over the SCRAM verifier that initdb made, so that no statement contains the password.
func (e *Engine) createAgentRole(ctx context.Context, data string) error {
	if e.user() == bootstrapRole {
		return nil
	}
	program, err := e.tool("postgres")
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, program, "--single", "-F", "-j", "-D", data,
		"-c", "exit_on_error=on", mainDatabase)
	cmd.Env, cmd.SysProcAttr = environment, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	cmd.Stdin = strings.NewReader(fmt.Sprintf(`create role %s superuser login replication;
		update pg_authid set rolpassword = (select rolpassword from pg_authid where rolname = current_user)
			where rolname = %s;
		alter role current_user password null`, quoted(e.user()), quote(e.user())))
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("create role %s (database.username): %w: %s",
			e.user(), err, serverComplaint(string(output)))
	}
	return nil
}
