package conf

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"ferryman/dbhooks/postgres/internal/fsutil"
)

// debianConfig matches the postgresql.conf of a cluster made by pg_createcluster.
var debianConfig = regexp.MustCompile(`/etc/postgresql/([0-9]+)/([^/]+)/[^/]+$`)

// DebianEnvironment returns the variables that pg_ctlcluster would give the server.
func DebianEnvironment(configFile string) (variables []string) {
	if !debianConfig.MatchString(configFile) {
		return nil
	}
	text, _ := os.ReadFile(filepath.Join(filepath.Dir(configFile), "environment")) // optional
	for line := range strings.Lines(string(text)) {
		if m := confLine.FindStringSubmatch(line); m != nil { // ParseSetting lowercases names
			variables = append(variables, m[1]+"="+ParseSetting(line).Value)
		}
	}
	return variables
}

// DebianLogFile returns the file to which pg_ctlcluster sends the output of the cluster with the
// given postgresql.conf, or "" if that is not a Debian cluster.
func DebianLogFile(configFile string) string {
	m := debianConfig.FindStringSubmatch(configFile)
	if m == nil {
		return ""
	}
	if link := filepath.Join(filepath.Dir(configFile), "log"); fsutil.IsLink(link) {
		return link
	}
	return fmt.Sprintf("/var/log/postgresql/postgresql-%s-%s.log", m[1], m[2])
}
