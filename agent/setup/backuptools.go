package setup

import (
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strings"
)

// backupToolAccess returns the lines of the agent's drop-in that backup tools need.
func backupToolAccess(dbs []*database) string {
	var groups string
	var dirs []string
	for _, db := range dbs {
		if len(db.groups) > 0 {
			groups += "SupplementaryGroups=" + strings.Join(db.groups, " ") + "\n"
		}
		dirs = append(dirs, db.layout.BackupToolDirs...)
	}
	if len(dirs) == 0 {
		return ""
	}
	return "# Allow backup tools to change group ownership and to write their log and spool files.\n" +
		groups + "SystemCallFilter=@chown\n" + writable(slices.Compact(dirs))
}

// serverGroups returns the server's groups if backup tools need them. The agent would lack them,
// because Group= in its unit replaces the user's primary group.
func (h Host) serverGroups(db *database, unitFile string) ([]string, error) {
	if len(db.layout.BackupToolDirs) == 0 {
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
