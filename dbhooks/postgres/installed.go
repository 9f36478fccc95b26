package postgres

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"ferryman/dbhooks/engine"
	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/postgres/internal/access"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/subprocess"
	"ferryman/internal/scram"
)

// packagedServer is a database cluster that a distribution's package has prepared.
type packagedServer struct {
	root, unit string
	data, hba  string
	own        string // database.data_dir
	port       int
	hasTLS     bool // in its own configuration
}

// hasSeparateData reports whether the data directory is outside database.data_dir.
func (s packagedServer) hasSeparateData() bool { return !strings.HasPrefix(s.data, s.own+"/") }

const agentsRole = access.AgentsRole

// findInstalled returns Debian's clusters and the servers of the RHEL family.
func findInstalled(root string) (all []engine.Installation) {
	add := func(s packagedServer, config, pkg string, settings map[string]string) {
		read := map[string]string{}
		_ = conf.ReadSettings(filepath.Join(root, config), read, 0) // RHEL has none before initdb
		s.root, s.data = root, cmp.Or(read["data_directory"], s.data)
		s.hba = cmp.Or(read["hba_file"], filepath.Join(filepath.Dir(config), "pg_hba.conf"))
		port, _ := strconv.Atoi(read["port"])
		s.port = cmp.Or(port, 5432)
		s.own, s.hasTLS = settings["data_dir"], conf.IsTrue(read["ssl"])
		settings["username"], settings["listen"] = agentsRole, fmt.Sprint("0.0.0.0:", s.port)
		all = append(all, engine.Installation{Unit: s.unit, User: "postgres", Port: s.port, Package: pkg,
			OtherMajors: otherMajors(pkg), Settings: settings, LogDir: filepath.Join(s.data, "pg_wal"),
			NeedsPassword: true, Examine: s.examine})
	}
	configs, _ := filepath.Glob(filepath.Join(root, "/etc/postgresql/*/*/postgresql.conf"))
	for _, config := range configs {
		name, major := filepath.Base(filepath.Dir(config)), filepath.Base(filepath.Dir(filepath.Dir(config)))
		if _, err := strconv.Atoi(major); err != nil { // it becomes part of a package's name
			continue
		}
		own := filepath.Join("/var/lib/postgresql", major)
		s := packagedServer{unit: fmt.Sprintf("postgresql@%s-%s.service", major, name), data: filepath.Join(own, name)}
		if name != "main" {
			own = s.data + "-ferryman"
		}
		config = filepath.Join("/etc/postgresql", major, name, "postgresql.conf")
		add(s, config, "postgresql-"+major, map[string]string{"data_dir": own, ConfigFile: config})
	}
	if len(all) > 0 || !fsutil.Exists(filepath.Join(root, "/var/lib/pgsql")) {
		return all
	}
	units, _ := filepath.Glob(filepath.Join(root, "/usr/lib/systemd/system/postgresql*.service"))
	for _, unit := range units {
		unit = filepath.Base(unit)
		major := strings.Trim(strings.TrimSuffix(strings.TrimPrefix(unit, "postgresql"), ".service"), "-")
		if _, err := strconv.Atoi(cmp.Or(major, "0")); err == nil {
			own := filepath.Join("/var/lib/pgsql", major)
			settings := map[string]string{"data_dir": own}
			if major == "" && subprocess.FindInstalled(filepath.Join(root, "/usr"), "*") != "" {
				settings["program"] = "/usr/bin/postgres" // PGDG's would be found first
			}
			add(packagedServer{unit: unit, data: own + "/data"}, own+"/data/postgresql.conf",
				"postgresql"+major+"-server", settings)
		}
	}
	return all
}

// otherMajors returns a pattern for a package's name with any major version, or "" if it has none.
func otherMajors(pkg string) string {
	m := packageMajor.FindStringSubmatch(pkg)
	if m == nil {
		return ""
	}
	return strings.Replace(pkg, m[1], "[1-9][0-9]", 1)
}

// firstUserOID is PostgreSQL's FirstNormalObjectId.
const firstUserOID = "16384"

const examineQuery = `select json_build_object('listen', current_setting('listen_addresses'),
	'data', current_setting('data_directory'),
	'synchronous', current_setting('synchronous_standby_names') <> '', 'used',
	exists (select from pg_database where oid >= ` + firstUserOID + `)
	or exists (select from pg_authid where oid >= ` + firstUserOID + ` or rolpassword is not null)
	or exists (select from pg_class where oid >= ` + firstUserOID + `)
	or exists (select from pg_proc where oid >= ` + firstUserOID + `)
	or exists (select from pg_largeobject_metadata) or exists (select from pg_replication_slots))`

func (s packagedServer) psql(ctx context.Context, run engine.Runner, sql string) (string, error) {
	return run(ctx, sql, "psql", "-XAtq", "-vON_ERROR_STOP=1", "-p", strconv.Itoa(s.port), "-d", session.MainDatabase)
}

func (s packagedServer) examine(ctx context.Context, run engine.Runner) (engine.Content, error) {
	data := filepath.Join(s.root, s.data)
	c := engine.Content{Admit: func(a engine.Admission) []engine.Change { return s.admit(run, a) }}
	if has, err := control.HasData(data); err != nil || !has {
		return c, cmp.Or(err, s.checkOwner(ctx, run))
	}
	c.Kind, c.Paths = engine.PrimaryData, []string{s.data}
	if c.OnVolumes = s.isOnVolumes(ctx, run); c.OnVolumes {
		c.Unmovable = datadir.WhyUnmovable(data)
	}
	if fsutil.HasAny(data, control.StandbySignal) {
		c.Kind = engine.ReplicaData
		return c, nil
	}
	var found struct {
		Listen, Data      string
		Used, Synchronous bool
	}
	out, err := s.psql(ctx, run, examineQuery)
	if err == nil {
		err = json.Unmarshal([]byte(out), &found)
	}
	if err == nil && !files.Same(found.Data, data) {
		err = fmt.Errorf("port %d belongs to the server in %s", s.port, found.Data)
	}
	isRemote := func(host string) bool {
		return !slices.Contains([]string{"", "localhost", "127.0.0.1", "::1"}, strings.TrimSpace(host))
	}
	switch {
	case err != nil:
		c.Unadoptable = fmt.Sprintf("it cannot be queried (%v); run `systemctl start %s`, and let user postgres "+
			"log in through the local socket", err, s.unit)
	case !found.Used:
		c.Kind = engine.UnusedDatabase
	case found.Synchronous: // its standbys would change their names as they join, and block its commits
		c.Unadoptable = "it has synchronous standbys, whose agents must all run first; follow \"From a running " +
			"cluster\" in docs/postgresql/manual-setup.md, with durability: required"
	case !slices.ContainsFunc(strings.Split(found.Listen, ","), isRemote):
		c.Unadoptable = "other hosts cannot reach it; set listen_addresses and restart it"
	default:
		c.Password, err = s.earlierPassword(ctx, run)
		return c, err
	}
	return c, nil
}

// checkOwner fails if a new disk still belongs to root. Setup cannot change that, because the
// database's user can edit the file that names the directory.
func (s packagedServer) checkOwner(ctx context.Context, run engine.Runner) error {
	for _, dir := range []string{s.data, filepath.Join(s.data, "pg_wal")} {
		if !fsutil.Exists(filepath.Join(s.root, dir)) {
			continue
		}
		if _, err := run(ctx, "", "test", "-w", dir); err != nil {
			return fmt.Errorf("user postgres cannot write to %s; mount its disk if that is missing, run "+
				"`chown postgres: %[1]s`, and run the command again", dir)
		}
	}
	return nil
}

// isOnVolumes reports whether renaming the data directory would fail, would change the disks
// that the next database uses, or would leave a tablespace for that database to overwrite.
func (s packagedServer) isOnVolumes(ctx context.Context, run engine.Runner) bool {
	data := filepath.Join(s.root, s.data)
	for _, dir := range []string{data, filepath.Join(data, "pg_wal")} {
		if fsutil.IsLink(dir) || fsutil.IsMount(dir) {
			return true
		}
	}
	if datadir.HasExternalTablespace(data) {
		return true
	}
	if !s.hasSeparateData() {
		return false
	}
	_, err := run(ctx, "", "test", "-w", filepath.Dir(s.data))
	return err != nil
}

// earlierPassword returns the password that the standbys kept when Ferryman last stopped managing
// the server, if the agents' role still has it. A new password would lock those standbys out.
func (s packagedServer) earlierPassword(ctx context.Context, run engine.Runner) (*string, error) {
	path := filepath.Join(s.own, conf.PassfileName)
	if !fsutil.Exists(filepath.Join(s.root, path)) {
		return nil, nil
	}
	text, err := run(ctx, "", "cat", path) // root must not follow the database user's links
	if err != nil {
		return nil, err
	}
	password := session.ParsePassfile(text)
	if stored, err := s.storedPassword(ctx, run, agentsRole); err != nil || !verifies(stored, password) {
		return nil, err
	}
	return &password, nil
}

// storedPassword returns a role's verifier, "none" if it has no password, or "" without the role.
func (s packagedServer) storedPassword(ctx context.Context, run engine.Runner, role string) (string, error) {
	out, err := s.psql(ctx, run, "select coalesce(rolpassword, 'none') from pg_authid where rolname = "+session.Literal(role))
	return strings.TrimSpace(out), err
}

// appendMissing appends the lines of its standard input that the file $1 lacks.
const appendMissing = `while IFS= read -r line; do grep -qxF -e "$line" "$1" || printf '\n%s\n' "$line" >>"$1" || exit; done`

func (s packagedServer) admit(run engine.Runner, a engine.Admission) (changes []engine.Change) {
	if a.Password != "" {
		changes = append(changes, engine.Change{
			Description: "create the superuser " + a.Username + " for the agents, unless it exists",
			Apply:       func(ctx context.Context) error { return s.createRole(ctx, run, a) },
		})
	}
	if !a.Running && s.hasSeparateData() { // the units can be given access only to a path that exists
		changes = append(changes, engine.Change{
			Description: "create the empty directory " + s.data + ", unless it exists",
			Apply: func(ctx context.Context) error {
				_, err := run(ctx, "", "sh", "-c", `[ -d "$1" ] || mkdir -m 700 -- "$1"`, "sh", s.data)
				return err
			},
		})
	}
	// Ferryman writes the rules of a new data directory itself.
	inData := strings.HasPrefix(s.hba, s.data+"/")
	if _, err := os.Stat(filepath.Join(s.root, s.hba)); err != nil || inData && !a.Running {
		return changes
	}
	const format = "%s all,replication %s %s scram-sha-256"
	kind, rules := "host", []string(nil)
	if a.TLS {
		kind = "hostssl"
	}
	if a.TLS && !s.hasTLS { // the agent logs in before the first certificate is issued
		rules = append(rules, fmt.Sprintf(format, "host", a.Username, "samehost")+" # for the agent")
	}
	for _, network := range append([]string{"samenet"}, a.Networks...) {
		rules = append(rules, fmt.Sprintf(format, kind, a.Username, network))
	}
	return append(changes, engine.Change{
		Description: fmt.Sprintf("add to %s: %s", s.hba, strings.Join(rules, "; ")),
		Apply: func(ctx context.Context) error {
			_, err := run(ctx, strings.Join(rules, "\n")+"\n", "sh", "-c", appendMissing, "sh", s.hba)
			if err == nil && a.Running && fsutil.HasAny(filepath.Join(s.root, s.data), "postmaster.pid") {
				_, err = run(ctx, "", "sh", "-c", `kill -HUP "$(head -n 1 "$1")"`, "sh", s.data+"/postmaster.pid")
			}
			return err
		},
	})
}

// createRole sends only the password's verifier, because the server may log the statement. It
// leaves an existing role alone, because standbys or users may depend on it.
func (s packagedServer) createRole(ctx context.Context, run engine.Runner, a engine.Admission) error {
	switch stored, err := s.storedPassword(ctx, run, a.Username); {
	case err != nil || verifies(stored, a.Password):
		return err
	case stored != "":
		return fmt.Errorf("the role %s exists, but has another password than the agents, or not one for SCRAM, so no "+
			"replica could log in; put its password in database.password_file, or set that file's with \\password", a.Username)
	}
	verifier, err := scram.New(a.Password)
	if err != nil {
		return err
	}
	_, err = s.psql(ctx, run, fmt.Sprintf(`select format('create role %%I superuser login password %%L', %s, %s) \gexec`+"\n",
		session.Literal(a.Username), session.Literal(verifier)))
	return err
}

var scramParameters = regexp.MustCompile(`^SCRAM-SHA-256\$(\d{1,7}):([^$]+)\$`)

// verifies reports whether stored is a SCRAM verifier of password.
func verifies(stored, password string) bool {
	m := scramParameters.FindStringSubmatch(stored)
	if m == nil {
		return false
	}
	iterations, _ := strconv.Atoi(m[1])
	salt, _ := base64.StdEncoding.DecodeString(m[2]) // another salt gives another verifier
	verifier, err := scram.Verifier(password, salt, iterations)
	return err == nil && verifier == stored
}

func usualPackages(rpm bool) (server string, tools []string) {
	if rpm {
		return "postgresql-server", []string{"pgbackrest"}
	}
	return "postgresql", []string{"pgbackrest"}
}
