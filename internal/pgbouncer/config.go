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
	"slices"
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
	// Role and Password are those of the agents.
	Role     string `json:"role"`
	Password string `json:"password"`
	// AdmitsLookup reports that all servers admit LookupRole. Until then, PgBouncer looks up its
	// clients' roles as Role. With LookupFallback, it also does so while the server has refused
	// LookupRole from the start. InstallsLookup allows the pooler to create that role.
	AdmitsLookup   bool `json:"admitsLookup,omitempty"`
	LookupFallback bool `json:"lookupFallback,omitempty"`
	InstallsLookup bool `json:"installsLookup,omitempty"`
	// SessionRoles are the roles whose clients keep their server connection.
	SessionRoles []string `json:"sessionRoles,omitempty"`
	// NeedsFix forbids the start of a PgBouncer that has model.PoolerVulnerability.
	NeedsFix bool `json:"needsFix,omitempty"`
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

const configTemplate = `; The certificate's digest is %[1]x.
[databases]
%[2]s
[users]
%[4]s = %[5]s
%[15]s
[pgbouncer]
listen_addr = %[6]s
listen_port = %[7]d
listen_backlog = 1024
unix_socket_dir = %[8]s
unix_socket_mode = 0700
pool_mode = transaction
server_reset_query = %[3]s
server_reset_query_always = 1
default_pool_size = %[9]d
max_db_connections = %[13]d
max_client_conn = 10000
max_prepared_statements = 200
ignore_startup_parameters = extra_float_digits

auth_type = hba
auth_hba_file = %[8]s/pg_hba.conf
auth_file = %[8]s/users.txt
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

// isConfigKey reports whether name can be a key in the sections [databases] and [users].
var isConfigKey = regexp.MustCompile(`^[\w.-]{1,63}$`).MatchString

// CheckRole returns why a role cannot have settings of its own in the pooler, or nil.
func CheckRole(name string) error {
	if !isConfigKey(name) || name == LookupRole || name == "pgbouncer" {
		return fmt.Errorf("PgBouncer cannot have settings for a role named %q; use one with a name of letters, digits and _.-", name)
	}
	return nil
}

func oneLine(sql string) string { return strings.Join(strings.Fields(sql), " ") }

// findings are the inputs of the configuration that do not come from the agent.
type findings struct {
	version string // of PgBouncer; it may be unknown
	limits
	members []netip.Addr
	// lookupPassword is that of LookupRole, or empty for the agents' role.
	lookupPassword string
	databases      []string
	// roles are those that have had session mode. A reload resets no role that it omits.
	roles []string
}

// databaseLines returns the section [databases]. Each line names the role for the lookup, because a
// reload does not apply a change of the global setting to a database that is in use.
func (f findings) databaseLines(server, role string) string {
	var b strings.Builder
	if server += " auth_user=" + role; role == LookupRole {
		server += " auth_dbname=" + LookupRole
	}
	fmt.Fprintf(&b, "* = %s\n", server)
	for _, name := range f.databases {
		fmt.Fprintf(&b, "%s = %s", name, server)
		if role == LookupRole {
			fmt.Fprintf(&b, " auth_query='%s'", lookupQuery(name))
		}
		b.WriteByte('\n')
	}
	return b.String()
}

// roleLines returns the clients' lines of the section [users]. Sessions may last for ever, so they
// leave a quarter of the pooler's connections to the other roles.
func (d Directive) roleLines(f findings) string {
	var b strings.Builder
	for _, name := range slices.Compact(slices.Sorted(slices.Values(slices.Concat(f.roles, d.SessionRoles)))) {
		switch {
		case name == d.Role:
		case slices.Contains(d.SessionRoles, name):
			fmt.Fprintf(&b, "%s = pool_mode=session max_user_connections=%d\n", name, max(1, f.share*3/4/len(d.SessionRoles)))
		default:
			fmt.Fprintf(&b, "%s = pool_mode=transaction\n", name)
		}
	}
	return b.String()
}

// files returns the configuration files for dir, by name.
func (d Directive) files(dir string, f findings) (map[string]string, error) {
	if !isConfigKey(d.Role) {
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
	rules, err := clientRules(d.Rules, d.Role, own, f.members)
	if err != nil {
		return nil, err
	}
	host, port, err := net.SplitHostPort(d.Target)
	if err != nil {
		return nil, err
	}
	role, password, authQuery := LookupRole, f.lookupPassword, lookupQuery("")
	if password == "" {
		role, password, authQuery = d.Role, d.Password, oneLine(superuserQuery)
	}
	lookup := fmt.Sprint("max_user_connections=", lookupConnections)
	if f.version != "" && !isOldest(f.version) { // no command ends a login whose lookup hangs on a dead host
		lookup += " query_timeout=5"
	}
	config := fmt.Sprintf(configTemplate, sha256.Sum256(certificate), f.databaseLines("host="+host+" port="+port, role),
		resetQuery(f.version), role, lookup, d.listenAddresses(own), d.Port, filepath.Clean(dir), f.pool, authQuery,
		d.CertificateFile, int(d.MaxWait.Std().Seconds()), f.share+lookupConnections, f.idle.Seconds(), d.roleLines(f))
	return map[string]string{
		ConfigName: config, "pg_hba.conf": rules, "ca.pem": d.CAs, "users.txt": quote(role) + " " + quote(password) + "\n",
	}, nil
}

// StandaloneFiles returns the configuration files for a PgBouncer in dir that runs without
// Ferryman. Its pools keep the size that they have in the running pooler's directory.
func (d Directive) StandaloneFiles(ctx context.Context, running, dir string) (map[string]string, error) {
	config, _ := os.ReadFile(filepath.Join(running, ConfigName)) // missing if PgBouncer has never started
	f := findings{limits: divide(usualConnections, len(d.Members), 1), members: d.resolveMembers(ctx)}
	perDatabase := f.share + lookupConnections
	for key, value := range map[string]*int{"default_pool_size": &f.pool, "max_db_connections": &perDatabase} {
		if _, rest, found := strings.Cut(string(config), key+" = "); found {
			_, _ = fmt.Sscan(rest, value) // files has written it
		}
	}
	if f.share = perDatabase - lookupConnections; strings.Contains(string(config), "auth_dbname="+LookupRole) {
		f.lookupPassword = d.lookupPassword()
		databases, _ := d.tryLookup(ctx, f.lookupPassword) // the others get the general lookup
		f.databases = slices.DeleteFunc(databases, func(name string) bool { return !isListable(name) })
	}
	return d.files(dir, f)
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
	pool  int           // connections of one role to one database
	share int           // of all roles; beyond it, PgBouncer closes an idle one for another role
	idle  time.Duration // how long an unused connection stays open
}

// divide returns the limits of a pooler, given the connections that the server has for ordinary
// roles. A fifth of those is left for direct clients. PgBouncer cannot limit the total over several
// databases, so a pooler with more pools than connections keeps none idle.
func divide(connections, poolers, pools int) limits {
	share := max(1, connections*4/5/max(poolers, 1)-lookupConnections)
	l := limits{pool: max(1, share/max(pools, 1)), share: share, idle: time.Minute}
	if pools > share {
		l.idle = time.Second / 10
	}
	return l
}
