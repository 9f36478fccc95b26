package setup

import (
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strings"

	"ferryman/agent/config"
)

func isPostgreSQL(db *database) bool { return db.Engine == config.EnginePostgreSQL }

// restoreAccess returns the lines of the agent's drop-in that PostgreSQL's backup tools need.
func restoreAccess(dbs []*database) string {
	if !slices.ContainsFunc(dbs, isPostgreSQL) {
		return ""
	}
	text := "# Backup tools restore the group of each file, and keep a log and a spool directory.\n"
	for _, db := range dbs {
		if len(db.groups) > 0 {
			text += "SupplementaryGroups=" + strings.Join(db.groups, " ") + "\n"
		}
	}
	return text + "SystemCallFilter=@chown\n" +
		writable([]string{"/var/log/pgbackrest", "/var/spool/pgbackrest"})
}

// serverGroups returns the groups that a PostgreSQL server has and the agent would lack, because
// Group= in the agent's unit replaces the user's primary group.
func (h Host) serverGroups(db *database, unitFile string) ([]string, error) {
	if !isPostgreSQL(db) {
		return nil, nil
	}
	primary, err := setting(h.Root, db.unit, unitFile, "Group")
	if err != nil {
		return nil, err
	}
	if primary == "" {
		primary = h.primaryGroup(db.user)
	}
	lines, err := settings(h.Root, db.unit, unitFile, "SupplementaryGroups")
	lines = append(lines[1+lastEmpty(lines):], primary)
	return strings.Fields(expand(db.unit, strings.Join(lines, " "))), err
}

// primaryGroup returns the numeric ID of a user's primary group, or "" if the user is unknown.
func (h Host) primaryGroup(name string) string {
	passwd, _ := os.ReadFile(filepath.Join(h.Root, "/etc/passwd"))
	for line := range strings.Lines(string(passwd)) {
		if fields := strings.Split(line, ":"); len(fields) > 3 && fields[0] == name {
			return fields[3]
		}
	}
	if u, err := user.Lookup(name); err == nil && h.Root == "" { // from a directory service
		return u.Gid
	}
	return ""
}
