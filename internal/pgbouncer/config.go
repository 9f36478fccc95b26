package pgbouncer

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"ferryman/model"
)

// Directive is everything that the agent wants of the pooler.
type Directive struct {
	// Listen is the host to which the database is bound.
	Listen string `json:"listen"`
	Port   int    `json:"port"`
	// Members are the addresses of all servers. Each has a pooler.
	Members []string `json:"members"`
	// Rules are the lines of database.access.
	Rules string `json:"rules"`
	// Role and Password are those of the agents, with which PgBouncer looks up its clients' roles.
	Role     string `json:"role"`
	Password string `json:"password"`
	// CertificateFile has the server's certificate and key. CAs are the trusted ones, as PEM.
	CertificateFile string `json:"certificateFile"`
	CAs             string `json:"cas"`
	// MaxWait is how long a client may wait for a server connection. It outlasts every pause.
	MaxWait model.Duration `json:"maxWait"`
	// Notice is how long a stopping pooler still takes new clients, while DNS caches and load
	// balancers learn of its stop.
	Notice model.Duration `json:"notice,omitempty"`

	// Current reports that the agent is certain of Rules and of the remaining fields.
	Current bool `json:"current"`
	// Target is the address of the primary.
	Target string `json:"target"`
	// Pause is the model.PoolerPause.ID or zero, and PauseFor the limit of that pause.
	Pause    int64          `json:"pause,omitempty"`
	PauseFor model.Duration `json:"pauseFor,omitempty"`
}

// ConfigName is the name of PgBouncer's configuration file.
const ConfigName = "pgbouncer.ini"

// lookupConnections is how many server connections a pooler uses to look up roles.
const lookupConnections = 2

// authQuery makes the checks of a login that the server cannot make, because a client may get a
// server connection that exists already. A superuser runs it in the client's database, whose owner
// can set search_path, so every name is qualified. It never returns a null password, for which
// PgBouncer would accept "md5".
const authQuery = `SELECT rolname, rolpassword
	FROM pg_catalog.pg_authid r, pg_catalog.pg_database d
	WHERE rolname OPERATOR(pg_catalog.=) $1 AND datname OPERATOR(pg_catalog.=) pg_catalog.current_database()
	AND rolpassword IS NOT NULL AND (rolvaliduntil IS NULL OR rolvaliduntil OPERATOR(pg_catalog.>) pg_catalog.now())
	AND rolcanlogin AND NOT rolsuper AND rolconnlimit OPERATOR(pg_catalog.<>) 0
	AND datallowconn AND datconnlimit OPERATOR(pg_catalog.<>) 0
	AND pg_catalog.has_database_privilege(r.oid, d.oid, 'CONNECT')`

const configTemplate = `; The certificate's digest is %[1]x.
[databases]
* = host=%[2]s port=%[3]s

[users]
%[4]s = %[5]s

[pgbouncer]
listen_addr = %[6]s
listen_port = %[7]d
listen_backlog = 1024
unix_socket_dir = %[8]s
unix_socket_mode = 0700
pool_mode = transaction
default_pool_size = %[9]d
max_db_connections = %[13]d
max_client_conn = 10000
max_prepared_statements = 200
ignore_startup_parameters = extra_float_digits

auth_type = hba
auth_hba_file = %[8]s/pg_hba.conf
auth_file = %[8]s/users.txt
auth_user = %[4]s
auth_query = %[10]s

client_tls_sslmode = prefer
client_tls_cert_file = %[11]s
client_tls_key_file = %[11]s
client_tls_ca_file = %[8]s/ca.pem
server_tls_sslmode = verify-full
server_tls_ca_file = %[8]s/ca.pem

query_wait_timeout = %[12]d
client_login_timeout = %[12]d
server_connect_timeout = 5
server_login_retry = 0.1
; An idle connection keeps its database from being dropped or copied.
server_idle_timeout = %[14]g
; A server connection keeps the settings that its role had at the login.
server_lifetime = 300
tcp_keepidle = 30
tcp_keepintvl = 5
tcp_keepcnt = 3

log_connections = 0
log_disconnections = 0
log_stats = 0
`

// configKey matches the names that PgBouncer accepts in its section [users].
var configKey = regexp.MustCompile(`^[\w.-]+$`)

// files returns the configuration files for dir, by name. version may be unknown.
func (d Directive) files(dir, version string, l limits, members []netip.Addr) (map[string]string, error) {
	if !configKey.MatchString(d.Role) {
		return nil, fmt.Errorf("PgBouncer cannot limit the role %q; set database.username to a name of letters, digits and _.-", d.Role)
	}
	certificate, err := os.ReadFile(d.CertificateFile)
	if err != nil {
		return nil, fmt.Errorf("the database has no certificate yet: %w", err)
	}
	own, err := ownAddresses()
	if err != nil {
		return nil, err
	}
	rules, err := clientRules(d.Rules, d.Role, own, members)
	if err != nil {
		return nil, err
	}
	host, port, err := net.SplitHostPort(d.Target)
	if err != nil {
		return nil, err
	}
	lookup := fmt.Sprint("max_user_connections=", lookupConnections)
	if version != "" && !isOldest(version) { // no command ends a login whose lookup hangs on a dead host
		lookup += " query_timeout=5"
	}
	config := fmt.Sprintf(configTemplate, sha256.Sum256(certificate), host, port, d.Role, lookup,
		d.listenAddresses(own), d.Port, filepath.Clean(dir), l.pool, strings.Join(strings.Fields(authQuery), " "),
		d.CertificateFile, int(d.MaxWait.Std().Seconds()), l.database, l.idle.Seconds())
	return map[string]string{
		ConfigName: config, "pg_hba.conf": rules, "ca.pem": d.CAs, "users.txt": quote(d.Role) + " " + quote(d.Password) + "\n",
	}, nil
}

// StandaloneFiles returns the configuration files for a PgBouncer in dir that runs without
// Ferryman. Its pools keep the size that they have in the running pooler's directory.
func (d Directive) StandaloneFiles(ctx context.Context, running, dir string) (map[string]string, error) {
	config, _ := os.ReadFile(filepath.Join(running, ConfigName)) // missing if PgBouncer has never started
	l := divide(usualConnections, len(d.Members), 1)
	for key, value := range map[string]*int{"default_pool_size": &l.pool, "max_db_connections": &l.database} {
		if _, rest, found := strings.Cut(string(config), key+" = "); found {
			_, _ = fmt.Sscan(rest, value) // files has written it
		}
	}
	return d.files(dir, "", l, d.resolveMembers(ctx))
}

// listenAddresses returns listen_addr. In place of a wildcard it lists all but the loopback
// addresses, on which the unit of Debian's package listens.
func (d Directive) listenAddresses(own []netip.Prefix) string {
	if ip, _ := netip.ParseAddr(d.Listen); d.Listen != "" && d.Listen != "*" && !ip.IsUnspecified() {
		return d.Listen
	}
	var all []string
	for _, p := range own {
		if p.Addr().IsGlobalUnicast() {
			all = append(all, p.Addr().String())
		}
	}
	return strings.Join(all, ",")
}

func ownAddresses() (own []netip.Prefix, err error) {
	addresses, err := net.InterfaceAddrs()
	for _, a := range addresses {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			own = append(own, p)
		}
	}
	return own, err
}

// limits keep a pooler within its share of the server's connections.
type limits struct {
	pool     int           // connections of one role to one database
	database int           // of all roles; at this limit, PgBouncer closes an idle one for another role
	idle     time.Duration // how long an unused connection stays open
}

// divide returns the limits of a pooler, given the connections that the server has for ordinary
// roles. A fifth of those is left for direct clients. PgBouncer cannot limit the total over several
// databases, so a pooler with more pools than connections keeps none idle.
func divide(connections, poolers, pools int) limits {
	share := max(1, connections*4/5/max(poolers, 1)-lookupConnections)
	l := limits{pool: max(1, share/max(pools, 1)), database: share + lookupConnections, idle: time.Minute}
	if pools > share {
		l.idle = time.Second / 10
	}
	return l
}
