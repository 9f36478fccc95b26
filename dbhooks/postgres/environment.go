package postgres

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"ferryman/dbhooks"
)

// environmentName is the file in Config.Dir with the environment of the database's unit. The
// variables are separated by null bytes.
const environmentName = "ferryman-environment"

// breaksReplication matches the libpq variables that would give the WAL receiver another password
// or another server than primary_conninfo does.
var breaksReplication = regexp.MustCompile(`^PG(PASSWORD|HOSTADDR|SERVICE|TARGETSESSIONATTRS)=`)

// SaveEnvironment records the environment of the database's unit in dir. The agent runs
// clone_command and restore_command in another unit, where they need the same credentials.
func SaveEnvironment(dir string, environ []string) error {
	text := strings.Join(dbhooks.InheritEnvironment(environ, nil), "\x00")
	return keepFile(filepath.Join(dir, environmentName), []byte(text))
}

// serverEnvironment returns the environment of a server that this process starts.
func (e *Engine) serverEnvironment() []string {
	return e.inherit(slices.Concat(protected, os.Environ()))
}

// toolEnvironment returns the environment of programs that the agent runs in the server's place.
func (e *Engine) toolEnvironment(extra ...string) []string {
	saved, _ := os.ReadFile(filepath.Join(e.cfg.Dir, environmentName)) // absent without systemd
	return append(e.inherit(append(os.Environ(), strings.Split(string(saved), "\x00")...)), extra...)
}

func (e *Engine) inherit(unit []string) []string {
	all := slices.Concat(unit, debianEnvironment(e.cfg.Extra[ConfigFile]))
	all = slices.DeleteFunc(all, breaksReplication.MatchString)
	return dbhooks.InheritEnvironment(all, environment)
}

// debianConfig matches the postgresql.conf of a cluster made by pg_createcluster.
var debianConfig = regexp.MustCompile(`/etc/postgresql/([0-9]+)/([^/]+)/[^/]+$`)

// debianEnvironment returns the variables that pg_ctlcluster would give the server.
func debianEnvironment(configFile string) (variables []string) {
	if !debianConfig.MatchString(configFile) {
		return nil
	}
	text, _ := os.ReadFile(filepath.Join(filepath.Dir(configFile), "environment")) // optional
	for line := range strings.Lines(string(text)) {
		if m := confLine.FindStringSubmatch(line); m != nil { // parseSetting lowercases names
			variables = append(variables, m[1]+"="+parseSetting(line).value)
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
	if link := filepath.Join(filepath.Dir(configFile), "log"); isLink(link) {
		return link
	}
	return fmt.Sprintf("/var/log/postgresql/postgresql-%s-%s.log", m[1], m[2])
}
