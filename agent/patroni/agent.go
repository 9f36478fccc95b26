package patroni

import (
	"cmp"
	"fmt"
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"go.yaml.in/yaml/v3"
)

const agentPort = "7440"

// hostPort splits an address as Patroni does: the port is optional, and several hosts may precede
// it.
func hostPort(s, port string) (host, at string) {
	before, after, _ := strings.CutLast(s, ":")
	if _, err := strconv.ParseUint(after, 10, 16); err == nil {
		s, port = before, after
	}
	var hosts []string
	for host := range strings.SplitSeq(s, ",") {
		hosts = append(hosts, strings.Trim(strings.TrimSpace(host), "[]"))
	}
	return strings.Join(hosts, ","), port
}

// everywhere reports whether host is a wildcard listen address.
func everywhere(host string) bool {
	ip := net.ParseIP(host)
	return host == "" || host == "*" || ip != nil && ip.IsUnspecified()
}

// hosts matches a comma-separated list of hosts.
var hosts = regexp.MustCompile(`^[\pL\pN.:_%,*-]*$`)

// bound returns a listen address. If it is invalid, bound adds a remark and returns "".
func (v *conversion) bound(key, host, port string) string {
	if !hosts.MatchString(host) || port == "0" {
		v.say(Remark{First, key, v.local.where(strings.Split(key, ".")...), "This value is not a valid " +
			"address and was not converted."})
		return ""
	}
	return net.JoinHostPort(host, port)
}

func loopback(host string) bool {
	ip := net.ParseIP(host)
	return host == "localhost" || ip != nil && ip.IsLoopback()
}

// host returns the host at which other nodes reach this one.
func (v *conversion) host() string {
	for _, path := range [][]string{{"postgresql", "connect_address"}, {"restapi", "connect_address"},
		{"raft", "self_addr"}, {"postgresql", "listen"}} {
		host, _ := hostPort(v.local.str(path...), "")
		host, _, _ = strings.Cut(host, ",")
		if !everywhere(host) && hosts.MatchString(host) {
			if loopback(host) {
				v.say(Remark{First, strings.Join(path, "."), v.local.where(path...),
					fmt.Sprintf("This node's address is %s, which is reachable only from this host. "+
						"Correct node.address and database.address in %s, unless all nodes run on this host.",
						host, AgentFile)})
			}
			return host
		}
	}
	name := v.name()
	v.say(Remark{First, "postgresql.connect_address", v.pg.where("connect_address"),
		fmt.Sprintf("This setting does not name a host that other nodes can reach, so the node name, "+
			"%s, was used. If that is wrong, correct node.address and database.address in %s.", name, AgentFile)})
	return name
}

var odd = regexp.MustCompile(`[^A-Za-z0-9]*[^A-Za-z0-9._-][^A-Za-z0-9]*|[._-]{2,}`)

// plain returns the closest name to s that Ferryman accepts.
func plain(s string) string {
	s = strings.Trim(odd.ReplaceAllString(s, "-"), "._-")
	return strings.TrimRight(s[:min(len(s), 63)], "._-")
}

func (v *conversion) name() string {
	return cmp.Or(plain(cmp.Or(v.local.asPatroni("name"), v.pg.asPatroni("name"))), "node")
}

// named adds a remark if a name had to be changed for Ferryman.
func (v *conversion) named(key, now, file string) {
	if said := v.local.asPatroni(key); now != said {
		v.say(Remark{First, key, v.local.where(key), fmt.Sprintf("This name was changed to %q in %s: "+
			"names may contain only letters and digits, separated by a single -, _ or dot.", now, file)})
	}
}

// agent returns this node's agent configuration and the database user's password.
func (v *conversion) agent() (raw []byte, password string, err error) {
	host := v.host()
	all, node, source, db := newDoc(), newDoc(), newDoc(), newDoc()
	v.named("name", v.name(), AgentFile)
	node.str("name", v.name())
	node.str("address", net.JoinHostPort(host, agentPort))
	all.sub("node", node)
	v.join(all)
	source.str("file", filepath.Join(v.Dir, DesiredFile))
	all.put("source", &source.Node, "The desired state file must be identical on every node. "+
		"Alternatively, set the url of an api-server.")

	db.str("engine", "postgresql")
	_, port := hostPort(cmp.Or(v.pg.str("connect_address"), v.pg.str("listen")), "5432")
	if port == "0" {
		port = "5432"
	}
	address := net.JoinHostPort(host, port)
	db.str("address", address)
	if on, port := hostPort(v.pg.str("listen"), "5432"); on != "" && net.JoinHostPort(on, port) != address {
		db.str("listen", v.bound("postgresql.listen", on, port))
	}
	v.dataDir(db)
	db.str("config_file", filepath.Join(v.Dir, SettingsFile))
	if program := v.program(); filepath.IsAbs(program) {
		db.str("program", program)
	} else if program != "postgres" {
		v.say(Remark{First, "postgresql.bin_dir", v.pg.where("bin_dir"),
			"This setting is not an absolute path. Set database.program to the path of " + program + "."})
	}
	db.str("supervisor", "systemd")
	db.str("unit", v.unit())
	password = v.login(db)
	if v.pg.on("use_unix_socket") {
		db.str("connect", v.socket())
	}
	if listen := v.local.str("restapi", "listen"); listen != "" {
		on, port := hostPort(listen, "8008")
		if on, _, _ = strings.Cut(on, ","); on == "*" {
			on = ""
		}
		db.str("health_listen", v.bound("restapi.listen", on, port))
	}
	v.cloneCommand(db)
	all.sub("database", db)
	if hooks := v.hooks(); len(hooks.Content) > 0 {
		all.put("hooks", hooks, "")
	}
	all.sub("log", v.log())
	raw, err = all.bytes("# This node's settings, converted from Patroni. See `man ferryman-agent.yaml` " +
		"for all keys.\n\n")
	return raw, password, err
}

// program returns the server binary as Patroni runs it.
func (v *conversion) program() string {
	return filepath.Join(v.pg.str("bin_dir"), filepath.Base(cmp.Or(v.pg.str("bin_name", "postgres"), "postgres")))
}

// join adds the addresses of the other nodes' agents, if they are known.
func (v *conversion) join(all *doc) {
	var others []*yaml.Node
	for _, partner := range v.partners() {
		if host, _ := hostPort(partner, ""); !everywhere(host) && hosts.MatchString(host) && !strings.Contains(host, ",") {
			others = append(others, scalar(net.JoinHostPort(host, agentPort)))
		}
	}
	if len(others) > 0 {
		all.put("join", list(others...), "")
		return
	}
	if v.Nodes == 1 {
		return
	}
	v.say(Remark{First, "join", "", fmt.Sprintf("This setting is required in %s but cannot be derived "+
		"from Patroni's configuration. On every node except the first, list the first node: join: "+
		"[\"n1.example.com:%s\"].",
		AgentFile, agentPort)})
}

// partners returns the other nodes if Patroni uses its built-in Raft DCS.
func (v *conversion) partners() []string {
	said := v.local.get("raft", "partner_addrs")
	if said == nil {
		return nil
	}
	all := strings.FieldsFunc(strings.Trim(said.text, "[]"), func(r rune) bool { return strings.ContainsRune(`, "'`, r) })
	for _, one := range said.items {
		all = append(all, one.text)
	}
	return slices.DeleteFunc(all, func(s string) bool { return s == "" })
}

// dataDir sets data_dir to the parent of PostgreSQL's data directory, so that a clone can be made
// next to the data. It does so only below the database user's home, because `ferryman setup` gives
// data_dir to that user, which would be wrong for a directory such as /srv.
func (v *conversion) dataDir(db *doc) {
	if v.data == "" {
		v.say(Remark{First, "postgresql.data_dir", "", fmt.Sprintf("This setting is not set. Set "+
			"data_directory in %s.", SettingsFile)})
		return
	}
	if strings.HasPrefix(v.data, "/var/lib/postgresql/") || strings.HasPrefix(v.data, "/var/lib/pgsql/") {
		db.str("data_dir", filepath.Dir(v.data))
	}
}

// debian and redHat match the bin directories of Debian's packages and of the PGDG RPMs.
var debian, redHat = regexp.MustCompile(`^/usr/lib/postgresql/([0-9.]+)/bin/?$`),
	regexp.MustCompile(`^/usr/pgsql-([0-9.]+)/bin/?$`)

// unit returns the systemd unit that runs the server instead of Patroni.
func (v *conversion) unit() string {
	bin := v.pg.str("bin_dir")
	if m := debian.FindStringSubmatch(bin); m != nil {
		cluster := "main"
		for _, dir := range []string{v.data, v.configDir()} {
			if above, name := filepath.Split(dir); filepath.Base(above) == m[1] {
				cluster = name
			}
		}
		return "postgresql@" + m[1] + "-" + cluster + ".service"
	}
	if m := redHat.FindStringSubmatch(bin); m != nil {
		return "postgresql-" + m[1] + ".service"
	}
	v.say(Remark{First, "unit", "", fmt.Sprintf("PostgreSQL's systemd unit could not be detected, so "+
		"postgresql.service was assumed. Set database.unit in %s to the unit that ran PostgreSQL before "+
		"Patroni, or to the unit of the PostgreSQL package.", AgentFile)})
	return "postgresql.service"
}

// login sets the user that the agent and the replicas log in as, and returns its password.
func (v *conversion) login(db *doc) (password string) {
	who := v.pg.get("authentication", "superuser")
	key := "postgresql.authentication.superuser"
	if who == nil {
		who = v.pg.get("superuser") // the layout before Patroni 1.0
	}
	user, password := cmp.Or(who.asPatroni("username"), "postgres"), who.asPatroni("password")
	user = v.chooseRole(user, who)
	v.admission(user)
	switch {
	case password == "":
		v.say(Remark{First, key, who.where(), fmt.Sprintf("The superuser has no password, but the "+
			"agents log in to each other's databases. Write a password for %s to %s on every node, "+
			"readable only by the agent's user, and set database.password_file and database.username.", user, filepath.Join(v.Dir, PasswordFile))})
	case strings.ContainsFunc(user, unicode.IsControl):
		v.say(Remark{First, key + ".username", who.where("username"), "The superuser's name contains " +
			"characters that database.username does not allow. Create another superuser for the agents, " +
			"and set database.username and database.password_file."})
		password = ""
	case strings.ContainsFunc(password, unprintable):
		v.say(Remark{First, key + ".password", who.where("password"),
			fmt.Sprintf("The superuser's password contains line breaks or other control characters, "+
				"which the agents do not support. Change the password of role %s, write it to a file "+
				"that only the agent's user can read, and set database.password_file and database.username.", user)})
		password = ""
	}
	if password != "" {
		db.str("username", user)
		db.str("password_file", filepath.Join(v.Dir, PasswordFile))
	}
	v.tls(db, key, who)
	return password
}

func unprintable(r rune) bool { return unicode.IsControl(r) && r != '\t' }

// tls converts the settings for connections that verify the server's certificate.
func (v *conversion) tls(db *doc, key string, who *value) {
	mode, ca := who.str("sslmode"), who.str("sslrootcert")
	checked := slices.Contains([]string{"require", "verify-ca", "verify-full"}, mode)
	switch {
	case checked && filepath.IsAbs(ca):
		db.str("tls_ca_file", ca)
		if cert, private := who.str("sslcert"), who.str("sslkey"); filepath.IsAbs(cert) && filepath.IsAbs(private) {
			db.str("tls_cert_file", cert)
			db.str("tls_key_file", private)
		}
		if mode != "verify-full" {
			v.say(Remark{First, key + ".sslmode", who.where("sslmode"), "This sslmode verifies only the " +
				"CA of the server certificate. Ferryman also verifies the host name. If the name in the " +
				"certificate is not the host of database.address, set database.tls_server_name."})
		}
	case checked:
		v.say(Remark{First, key + ".sslmode", who.where("sslmode"), "This sslmode requires TLS, but " +
			"sslrootcert is not an absolute path to a CA certificate. Set database.tls_ca_file; until " +
			"then, TLS is used only if the server requires it."})
	case who.str("sslcert") != "":
		v.say(Remark{First, key + ".sslcert", who.where("sslcert"), "The client certificate is used " +
			"only if database.tls_ca_file names the CA of the server certificates. Set " +
			"database.tls_ca_file, tls_cert_file and tls_key_file."})
	}
	if who.str("sslpassword") != "" {
		v.say(Remark{First, key + ".sslpassword", who.where("sslpassword"), "An encrypted client key is " +
			"not supported: the agent reads only unencrypted keys. Make an unencrypted copy of the key " +
			"that only the agent's user can read."})
	}
}

// socket is the directory of the server's unix socket.
func (v *conversion) socket() string {
	dirs := cmp.Or(v.pg.str("parameters", "unix_socket_directories"), v.shared["unix_socket_directories"], "/var/run/postgresql")
	first, _, _ := strings.Cut(dirs, ",")
	if first = strings.Trim(strings.TrimSpace(first), `"`); !filepath.IsAbs(first) {
		first = filepath.Join(v.data, first)
	}
	if !filepath.IsAbs(first) {
		return ""
	}
	return filepath.Clean(first)
}

// callbacks lists Patroni's callbacks in output order.
var callbacks = []string{"on_role_change", "on_start", "on_stop", "on_restart", "on_reload"}

// hooks converts the callbacks to hooks, one for each program with all of its events.
func (v *conversion) hooks() *yaml.Node {
	all := &yaml.Node{Kind: yaml.SequenceNode}
	said := v.pg.get("callbacks")
	var programs []string
	events := map[string][]*yaml.Node{}
	for _, event := range callbacks {
		run := strings.TrimSpace(said.str(event))
		if run == "" {
			continue
		}
		key := "postgresql.callbacks." + event
		if strings.ContainsAny(run, "\"'\\$`|&;<>\r\n\t") {
			v.say(Remark{First, key, said.where(event), "This callback was not converted: a hook is a " +
				"path followed by space-separated arguments, without quoting. Put the command in a " +
				"script and add the script to hooks."})
			continue
		}
		program, arguments, _ := strings.Cut(run, " ")
		if !strings.Contains(program, "/") {
			v.say(Remark{First, key, said.where(event), "This callback was not converted: a hook needs " +
				"an absolute path. Add it to hooks in " + AgentFile + "."})
			continue
		}
		run = strings.TrimSpace(v.path(key, &value{at: said.where(event), text: program}) + " " + arguments)
		if events[run] == nil {
			programs = append(programs, run)
		}
		events[run] = append(events[run], scalar(event))
	}
	for _, run := range programs {
		hook := newDoc()
		hook.put("on", list(events[run]...), "")
		hook.str("run", run)
		hook.str("timeout", "5s")
		all.Content = append(all.Content, &hook.Node)
	}
	if len(programs) > 0 {
		v.say(Remark{Differs, "postgresql.callbacks", v.pg.where("callbacks"),
			"Patroni's callbacks were converted to hooks in " + AgentFile + ", with the same arguments. " +
				"A hook is killed after its timeout (5s by default). The role argument is primary, as in " +
				"Patroni 4.0 and later, not master."})
	}
	return all
}

func (v *conversion) log() *doc {
	d := newDoc()
	levels := map[string]string{"DEBUG": "debug", "WARNING": "warn", "WARN": "warn", "ERROR": "error",
		"CRITICAL": "error", "FATAL": "error"}
	d.str("level", levels[strings.ToUpper(v.local.str("log", "level"))])
	if v.local.str("log", "type") == "json" {
		d.str("format", "json")
	}
	return d
}

// cloneCommand converts the first replica creation method listed before basebackup.
func (v *conversion) cloneCommand(db *doc) {
	say := func(format string, args ...any) {
		const key = "create_replica_methods"
		v.say(Remark{Differs, "postgresql." + key, v.pg.where(key), fmt.Sprintf(format, args...)})
	}
	taken := false
	for _, name := range v.methods() {
		command := v.restores(name)
		switch {
		case name == "basebackup":
			taken = true
		case taken:
			say("This setting lists the replica creation method %s, which was not converted because "+
				"Ferryman supports only one clone_command, with pg_basebackup as the fallback.", name)
		case command == "":
			say("This setting lists the replica creation method %s, which was not converted because "+
				"Ferryman cannot tell that method which directory to restore into. Set "+
				"database.clone_command to a command that restores into \"$PGDATA\".", name)
		default:
			taken = true
			db.str("clone_command", command)
			say("This setting lists the replica creation method %s, which was converted to "+
				"database.clone_command. The command restores into an empty directory, so leave disk "+
				"space for a second copy of the data. It is not passed --connstring.", name)
		}
	}
}

var (
	pgBackRest = regexp.MustCompile(`^(\S*/)?pgbackrest\s`)
	// inPlace matches the options for restoring over existing data and links.
	inPlace = regexp.MustCompile(`\s+--(delta|force|link-all|((pg1|db)-path|link-map)[= ]\S+)`)
)

// restores converts a method to a command that restores into $PGDATA, or "" if it cannot.
func (v *conversion) restores(name string) string {
	method := v.pg.get(name)
	command := strings.TrimSpace(cmp.Or(method.str("command"), name))
	if pgBackRest.MatchString(command) {
		return inPlace.ReplaceAllString(command, "") +
			` --pg1-path="$PGDATA" $(for t in $TABLESPACES; do echo --tablespace-map=$t; done)`
	}
	if method == nil || method.on("no_params") {
		return ""
	}
	option := func(name, value string) {
		command += " '--" + strings.ReplaceAll(name+"="+value, "'", `'\''`) + "'"
	}
	for _, key := range method.keys {
		if !slices.Contains([]string{"command", "no_params", "datadir"}, key) {
			option(key, method.str(key))
		}
	}
	option("scope", v.local.str("scope"))
	return command + ` --role=replica --datadir="$PGDATA"`
}
