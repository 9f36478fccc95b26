package config

import (
	"path/filepath"
	"strings"
)

// postgresql checks the keys that only that engine has.
func (c *checker) postgresql(in string, d Database) {
	if d.Engine != EnginePostgreSQL {
		for _, s := range []struct{ key, v string }{
			{"locale", d.Locale}, {"encoding", d.Encoding}, {"data_checksums", d.DataChecksums},
			{"pgdata", d.PGData}, {"tablespace_dirs", d.TablespaceDirs},
			{"clone_command", d.CloneCommand}, {"clone_from", d.CloneFrom},
		} {
			if s.v != "" {
				c.bad(in+"."+s.key, "is for engine postgresql only")
			}
		}
		return
	}
	if d.PGData != "" {
		c.absolute(in+".pgdata", d.PGData)
		if strings.HasPrefix(filepath.Clean(d.DataDir)+"/", filepath.Clean(d.PGData)+"/") {
			c.bad(in+".data_dir", "%q: is in pgdata, which is copied from node to node; "+
				"leave it out, or name another", d.DataDir)
		}
	}
	for _, dir := range d.Tablespaces() {
		c.absolute(in+".tablespace_dirs", dir)
	}
	if d.DataChecksums != "" {
		c.oneOf(in+".data_checksums", d.DataChecksums, "on", "off")
	}
	if d.CloneFrom != "" {
		c.oneOf(in+".clone_from", d.CloneFrom, "primary", "replica")
	}
	if d.CloneCommand != "" && !strings.Contains(d.CloneCommand, "PGDATA") {
		c.bad(in+".clone_command", `must restore into "$PGDATA", an empty directory, `+
			"and not over the data that are here")
	}
}

// Tablespaces are the directories of TablespaceDirs.
func (d Database) Tablespaces() []string {
	var all []string
	for dir := range strings.SplitSeq(d.TablespaceDirs, ",") {
		if dir = strings.TrimSpace(dir); dir != "" {
			all = append(all, dir)
		}
	}
	return all
}
