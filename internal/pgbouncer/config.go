package pgbouncer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"ferryman/model"
)

// Directive is everything that the agent wants of the pooler.
type Directive struct {
	// Listen is the host to which the database is bound.
	Listen string `json:"listen"`
	Port   int    `json:"port"`
	// Members are the addresses of all servers. Each has a pooler, and Self is this host's.
	Members []string `json:"members"`
	Self    string   `json:"self,omitempty"`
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
	// RoleLimits and DatabaseLimits are the most server connections, by name.
	RoleLimits     map[string]int `json:"roleLimits,omitempty"`
	DatabaseLimits map[string]int `json:"databaseLimits,omitempty"`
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
[peers]
%[16]s
[pgbouncer]
peer_id = %[17]d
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
server_idle_timeout = %[14]g
server_lifetime = %[18]g
tcp_keepidle = 30
tcp_keepintvl = 5
tcp_keepcnt = 3

log_connections = 0
log_disconnections = 0
log_stats = 0
`

const (
	// usualIdle is short, because a connection keeps its database from being dropped or copied.
	usualIdle = time.Minute
	// usualLifetime bounds how long a connection outlives its role's right to it.
	usualLifetime = 5 * time.Minute
)

// isConfigKey reports whether name can be a key in the sections [databases] and [users].
var isConfigKey = regexp.MustCompile(`^[\w.-]{1,63}$`).MatchString

// CheckRole returns why a role cannot have settings of its own in the pooler, or nil.
func CheckRole(name string) error {
	if !isConfigKey(name) || name == LookupRole || name == "pgbouncer" {
		return fmt.Errorf("PgBouncer cannot have settings for a role named %q; use one with a name of letters, digits and _.-", name)
	}
	return nil
}

// CheckDatabase is like CheckRole for a database.
func CheckDatabase(name string) error {
	if !isListable(name) {
		return fmt.Errorf("PgBouncer cannot have settings for a database named %q; use one with a name of letters, digits and _.-", name)
	}
	return nil
}

func oneLine(sql string) string { return strings.Join(strings.Fields(sql), " ") }

// findings are the inputs of the configuration that do not come from the agent.
type findings struct {
	version string // of PgBouncer; it may be unknown
	// ignoresClients is as in server.
	ignoresClients bool
	limits
	members []netip.Addr
	// lookupPassword is that of LookupRole, or empty for the agents' role.
	lookupPassword string
	databases      []string
	// roles are those that have had settings. A reload resets no role that it omits.
	roles []string
	// stuckLookups are on a former primary, and must not keep later logins waiting.
	stuckLookups int
}

// databaseLines returns the section [databases]. Each line names the role for the lookup, because a
// reload does not apply a change of the global setting to a database that is in use.
func (f findings) databaseLines(server, role string, limits map[string]int) string {
	var b strings.Builder
	if server += " connect_query='" + f.sessionSettings() + "' auth_user=" + role; role == LookupRole {
		server += " auth_dbname=" + LookupRole
	}
	fmt.Fprintf(&b, "* = %s\n", server)
	if role == LookupRole {
		fmt.Fprintf(&b, "%s = %s max_db_connections=%d\n", role, server, lookupConnections+f.stuckLookups)
	}
	for _, name := range f.databases {
		fmt.Fprintf(&b, "%s = %s", name, server)
		if role == LookupRole {
			fmt.Fprintf(&b, " auth_query='%s'", lookupQuery(name))
		}
		if limit := limits[name]; limit > 0 {
			fmt.Fprintf(&b, " max_db_connections=%d", limit)
		}
		b.WriteByte('\n')
	}
	return b.String()
}

// roleLimits returns the most server connections of the roles that have a limit, given a pooler's
// even share. Sessions may last for ever, so by default they leave a quarter to the other roles.
func (d Directive) roleLimits(share int) map[string]int {
	limits := map[string]int{}
	for _, name := range d.SessionRoles {
		limits[name] = max(1, share*3/4/len(d.SessionRoles))
	}
	maps.Copy(limits, d.RoleLimits)
	return limits
}

// roleLines returns the clients' lines of the section [users].
func (d Directive) roleLines(f findings) string {
	var b strings.Builder
	limits := d.roleLimits(f.share)
	for _, name := range d.configuredRoles(f.roles) {
		mode := "transaction"
		if slices.Contains(d.SessionRoles, name) {
			mode = "session"
		}
		if name != d.Role {
			fmt.Fprintf(&b, "%s = pool_mode=%s max_user_connections=%d\n", name, mode, limits[name])
		}
	}
	return b.String()
}

// configuredRoles returns the sorted names of the roles that have settings, and of earlier ones.
func (d Directive) configuredRoles(earlier []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.AppendSeq(slices.Concat(earlier, d.SessionRoles), maps.Keys(d.RoleLimits)))))
}

// peers returns the section [peers], and this pooler's ID in it. A load balancer can give a cancel
// request to any pooler, which passes it on by the ID in its key. An ID derives from the address,
// so that other hosts can come and go.
func (d Directive) peers() (lines string, own uint32) {
	const highestID = 16383
	taken := map[uint32]bool{}
	for _, address := range slices.Sorted(slices.Values(d.Members)) {
		id := crc32.ChecksumIEEE([]byte(address))%highestID + 1
		for ; taken[id]; id = id%highestID + 1 {
		}
		if taken[id] = true; address == d.Self {
			own = id
		}
		host, _, _ := net.SplitHostPort(address)
		lines += fmt.Sprintf("%d = host=%s port=%d pool_size=10\n", id, host, d.Port)
	}
	return lines, own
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
	lookup := fmt.Sprintf("pool_size=%d max_user_connections=%[1]d", lookupConnections+f.stuckLookups)
	if f.version != "" && !isOldest(f.version) { // before 1.26, this ends a lookup that hangs on a dead host
		lookup += " query_timeout=5"
	}
	peers, id := d.peers()
	config := fmt.Sprintf(configTemplate, sha256.Sum256(certificate), f.databaseLines("host="+host+" port="+port, role, d.DatabaseLimits),
		f.resetQuery(), role, lookup, d.listenAddresses(own), d.Port, filepath.Clean(dir), f.pool, authQuery,
		d.CertificateFile, int(d.MaxWait.Std().Seconds()), f.share+lookupConnections, f.idle.Seconds(), d.roleLines(f),
		peers, id, usualLifetime.Seconds())
	return map[string]string{
		ConfigName: config, "pg_hba.conf": rules, "ca.pem": d.CAs, "users.txt": quote(role) + " " + quote(password) + "\n",
	}, nil
}

// StandaloneFiles returns the configuration files for a PgBouncer in dir that runs without
// Ferryman. Nothing will follow the demand, so the pools that are in use get equal parts.
func (d Directive) StandaloneFiles(ctx context.Context, running, dir string) (map[string]string, error) {
	config, _ := os.ReadFile(filepath.Join(running, ConfigName)) // missing if PgBouncer has never started
	primary := d.ask(ctx, d.Target)
	pools, err := d.countPools(ctx, running)
	if err != nil {
		return nil, fmt.Errorf("cannot count PgBouncer's pools: %w; try again, or stop the unit ferryman-pooler", err)
	}
	f := findings{limits: divide(cmp.Or(primary.connections, usualConnections), len(d.Members), pools),
		members: d.resolveMembers(ctx), ignoresClients: primary.ignoresClients}
	if strings.Contains(string(config), "auth_dbname="+LookupRole) {
		f.lookupPassword = d.lookupPassword()
		databases, _ := d.tryLookup(ctx, f.lookupPassword) // the others get the general lookup
		f.databases = slices.DeleteFunc(databases, func(name string) bool { return !isListable(name) })
	}
	f.databases = slices.Compact(slices.Sorted(slices.Values(slices.AppendSeq(f.databases, maps.Keys(d.DatabaseLimits)))))
	return d.files(dir, f)
}

// countPools returns how many pools of the PgBouncer in dir are in use, or zero if it does not run.
func (d Directive) countPools(ctx context.Context, dir string) (used int, _ error) {
	ctx, cancel := context.WithTimeout(ctx, consoleTimeout)
	defer cancel()
	conn, err := openConsole(ctx, dir, d.Port)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED) {
		return 0, nil
	} else if err != nil {
		return 0, err
	}
	defer conn.Close(ctx)
	pools, err := query(ctx, conn, "SHOW POOLS")
	for _, p := range pools {
		if d.isForClients(p) && p.number("cl_active", "cl_waiting", "sv_active", "sv_idle", "sv_used") > 0 {
			used++
		}
	}
	return used, err
}

// isForClients reports whether a row of the console is neither about itself nor about a lookup.
func (d Directive) isForClients(r row) bool {
	return r["database"] != "pgbouncer" && r["user"] != d.Role && r["user"] != LookupRole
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
// roles. A fifth of those is left for direct clients and the keepers. These limits are in the
// files, and hold only where no keeper follows the demand. PgBouncer cannot limit the total over
// several databases, so a pooler with more pools than connections keeps none idle.
func divide(connections, poolers, pools int) limits {
	share := max(1, connections*4/5/max(poolers, 1)-lookupConnections)
	l := limits{pool: max(1, share/max(pools, 1)), share: share, idle: usualIdle}
	if pools > share {
		l.idle = time.Second / 10
	}
	return l
}
