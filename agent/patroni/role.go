package patroni

import (
	"fmt"
	"path/filepath"
	"strings"
)

// chooseRole returns the role that the agents log in as, given Patroni's superuser and its section.
func (v *conversion) chooseRole(superuser string, login *value) string {
	if v.Role == "" || v.Role == superuser {
		return superuser
	}
	remark := Remark{First, "postgresql.authentication.superuser", login.where(), ""}
	if login.str("sslcert") != "" {
		remark.Weight = Differs
		remark.Text = fmt.Sprintf("The superuser has a client certificate, so the agents keep logging "+
			"in as %s. To use a dedicated role, issue a certificate for it and change database.username.", superuser)
		v.say(remark)
		return superuser
	}
	v.createsRole = true
	remark.Text = fmt.Sprintf("The superuser is replaced by the dedicated role %s, so that changes to "+
		"role %s do not affect the agents. Create the new role once, on the primary, with this command, "+
		"which reads the password from %s:\nrunuser -u postgres -- psql < %s",
		v.Role, superuser, PasswordFile, filepath.Join(v.Dir, RoleFile))
	v.say(remark)
	return v.Role
}

// roleScript returns the psql script that creates the dedicated role. It contains no secret.
func (v *conversion) roleScript() []byte {
	quote := strings.NewReplacer(`\`, `\\`, `'`, `''`, "\n", `\n`).Replace
	return fmt.Appendf(nil, `-- Creates the role that agents and replicas log in as. Run it once, with psql, on the primary.
\set ON_ERROR_STOP on
\set role '%s'
\set file '%s'
\set password `+"`cat :'file'`"+`
-- Keep the password out of the server log.
SET log_statement = none;
SET log_min_duration_statement = -1;
SET log_min_error_statement = panic;
SET password_encryption = 'scram-sha-256';
CREATE ROLE :"role" LOGIN SUPERUSER REPLICATION PASSWORD :'password';
`, quote(v.Role), quote(filepath.Join(v.Dir, PasswordFile)))
}
