package clients

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"net"
	"net/url"
	"slices"
	"strings"

	"ferryman/model"
)

// Where the default configuration of `ferryman haproxy` serves the primary, and the poolers.
const (
	DefaultProxy        = "127.0.0.1:5000"
	DefaultPoolersProxy = "127.0.0.1:5002"
)

// Login is what an application needs to connect to PostgreSQL.
type Login struct {
	// Hosts are the HOST:PORT addresses to try.
	Hosts []string
	// Proxied reports that Hosts is an HAProxy, which closes the sessions of a lost host.
	Proxied bool
	// Pooled reports that Hosts are poolers, at which a login waits during planned work.
	Pooled bool
	// Name is the name of both the role and the database. Password may be empty.
	Name, Password string
	// Reads, if set, is the database instead, and is read on a replica.
	Reads string
	// SSLMode and CAFile are libpq's sslmode and sslrootcert, or empty.
	SSLMode, CAFile string
}

// NewLogin returns the login for direct connections: to the primary's DNS name if there is one, and
// otherwise to the current members. If that name lags, the members' name follows it. It does not
// replace it, because libpq and JDBC try only one server of a name that has several.
func NewLogin(r model.Report, name, password string) Login {
	l := Login{Hosts: Addresses(r.State), Name: name, Password: password}
	if names := r.State.DNSPolicy(); names.Primary != "" && len(l.Hosts) > 0 {
		l.Hosts = []string{Under(names.Primary, l.Hosts)}
		if names.Members != "" && r.View.DNS.Lags(names) {
			l.Hosts = append(l.Hosts, Under(names.Members, l.Hosts))
		}
	}
	if r.State.TLSPolicy().Managed {
		l.SSLMode, l.CAFile = "verify-full", model.ClusterName(r.State.Cluster)+"-ca.pem"
	} else if OffersTLS(r) {
		l.SSLMode = "require"
	}
	return l
}

// Driver is a PostgreSQL client library.
type Driver struct {
	Name string
	// NeedsProxy reports that no URL makes the driver leave a host that has lost power, short of
	// limiting the duration of queries.
	NeedsProxy bool
	// Caveat is what the operator must know about direct connections, if anything.
	Caveat string
	// Settings are those that the driver makes when it connects, and that a pooler does not keep.
	Settings map[string]string
	// URL returns the connection string.
	URL func(Login) string
}

const (
	connectTimeout = "&connect_timeout=2"
	// detectLoss makes libpq give up on an unreachable host, without limiting a query's duration.
	detectLoss = "&keepalives_idle=2&keepalives_interval=1&keepalives_count=3&tcp_user_timeout=5000"
	// randomHost is an error before libpq 16. Python's drivers usually bring a recent one, while
	// psql has the system's.
	randomHost = "load_balance_hosts=random"
)

// DefaultDriver is libpq. Its imitations reject the options that detect a lost host, which is
// better than a URL with which all drivers hang.
var DefaultDriver = Driver{URL: libpqURL,
	Caveat: "this URL is for libpq, as in psql; for other drivers, such as pgx, lib/pq or JDBC, pass --driver"}

// exactFloats has the same effect as any other positive value.
var exactFloats = map[string]string{"extra_float_digits": "2"}

// Drivers lists the drivers that have been tested with their URLs.
var Drivers = []Driver{
	{Name: "asyncpg", NeedsProxy: true, URL: asyncpgURL},
	{Name: "django", URL: hostsInQueryURL},
	{Name: "jdbc", NeedsProxy: true, URL: jdbcURL, Settings: exactFloats},
	{Name: "jdbc-direct", URL: jdbcURL, Settings: exactFloats,
		Caveat: "socketTimeout also fails any query that sends nothing for 5 seconds; raise it, or use --driver jdbc"},
	{Name: "lib/pq", NeedsProxy: true, URL: pqURL, Settings: exactFloats},
	{Name: "libpq", URL: libpqURL},
	{Name: "node-postgres", NeedsProxy: true, URL: nodeURL},
	{Name: "pgx", NeedsProxy: true, URL: commonURL},
	{Name: "pgx-direct", URL: commonURL,
		Caveat: "a query hangs when the primary's host fails, unless its context has a deadline; set one, or use --driver pgx"},
	{Name: "psycopg", URL: func(l Login) string { return l.url(l.pythonOptions()) }},
	// The pg gem does not try the next host after connect_timeout.
	{Name: "rails", NeedsProxy: true, URL: libpqURL, Settings: map[string]string{"client_min_messages": "warning"}},
	{Name: "sqlalchemy", URL: hostsInQueryURL},
}

// Pooling returns l for the poolers at the given addresses. Not every driver can choose a host at
// random, so each role's list begins with another.
func (l Login) Pooling(poolers []string) Login {
	first := int(crc32.ChecksumIEEE([]byte(l.Name)) % uint32(max(1, len(poolers))))
	l.Hosts, l.Pooled = slices.Concat(poolers[first:], poolers[:first]), true
	return l
}

// PoolerCaveats returns what the operator must know about the driver's URL for the poolers.
func (d Driver) PoolerCaveats(l Login) (caveats []string) {
	switch d.Name {
	case "":
		caveats = append(caveats, d.Caveat)
	case "asyncpg":
		caveats = append(caveats, "give create_pool a reset function that does nothing; the pooler resets each session, and "+
			"before PostgreSQL 18 the driver's own reset can cost a server connection")
	case "django":
		caveats = append(caveats, "set DISABLE_SERVER_SIDE_CURSORS in the database's settings")
	case "lib/pq":
		caveats = append(caveats, "with binary_parameters, which pooling requires, this driver cannot write a []byte to jsonb; "+
			"pass JSON as a string, or use the direct URL")
	case "rails":
		caveats = append(caveats, "run migrations with the direct URL, because they take an advisory lock")
	}
	switch {
	case l.Proxied:
	case strings.Contains(d.URL(l), randomHost):
		caveats = append(caveats, "if the driver's libpq is older than 16, remove load_balance_hosts")
	case d.Name == "" || d.Name == "libpq":
		caveats = append(caveats, "with libpq 16 or later, add &"+randomHost+" to spread this role's own clients over the poolers")
	default:
		caveats = append(caveats, "a query hangs when its pooler's host fails, unless it has a timeout; set one that covers "+
			"planned work, or use --driver "+strings.TrimSuffix(d.Name, "-direct"))
	}
	return caveats
}

// hostOptions returns how libpq and its imitations choose a host. Their connect_timeout includes
// the login, and so would fail a client that a pooler is holding.
func (l Login) hostOptions() string {
	if l.Pooled {
		return ""
	}
	return l.target() + connectTimeout
}

func (l Login) libpqOptions() string { return strings.TrimPrefix(l.hostOptions()+detectLoss, "&") }

func (l Login) pythonOptions() string {
	if l.Pooled && !l.Proxied {
		return randomHost + "&" + l.libpqOptions()
	}
	return l.libpqOptions()
}

func commonURL(l Login) string {
	if l.Pooled && !l.Proxied { // pgx has no other way to leave a lost host; a held login gets this long on each
		return l.url("connect_timeout=10")
	}
	return l.url(l.hostOptions())
}

func libpqURL(l Login) string { return l.url(l.libpqOptions()) }

// hostsInQueryURL is for libraries that parse only one host, but pass options on to libpq.
func hostsInQueryURL(l Login) string {
	hosts, ports := make([]string, len(l.Hosts)), make([]string, len(l.Hosts))
	for i, address := range l.Hosts {
		hosts[i], ports[i], _ = net.SplitHostPort(address)
	}
	l.Hosts = nil
	return l.url("host=" + strings.Join(hosts, ",") + "&port=" + strings.Join(ports, ",") + "&" + l.pythonOptions())
}

func jdbcURL(l Login) string {
	// By default the driver takes a promoted host for a replica for another 10 seconds.
	options := l.jdbcTarget() + "&hostRecheckSeconds=1&connectTimeout=2"
	if l.Pooled {
		options = "loadBalanceHosts=true&connectTimeout=2&tcpKeepAlive=true"
	} else if !l.Proxied {
		options += "&socketTimeout=5"
	}
	return fmt.Sprintf("jdbc:postgresql://%s/%s", strings.Join(l.Hosts, ","), cmp.Or(l.Reads, l.Name)) +
		query(option("user", l.Name), option("password", l.Password), options, l.tlsOptions())
}

// pqURL has no option that only newer versions of the driver know.
func pqURL(l Login) string {
	l.SSLMode = cmp.Or(l.SSLMode, "disable") // this driver's default is require
	if l.Pooled {                            // otherwise it prepares and executes a statement in separate transactions
		return l.url("binary_parameters=yes")
	}
	return l.url("connect_timeout=2")
}

func asyncpgURL(l Login) string {
	if l.Pooled {
		return l.url("")
	}
	return l.url(l.target())
}

func nodeURL(l Login) string {
	if l.SSLMode == "require" { // which this driver takes for verify-full
		l.SSLMode = "no-verify"
	}
	return l.url("")
}

// url returns a URL in libpq's format.
func (l Login) url(options string) string {
	user := url.User(l.Name)
	if l.Password != "" {
		user = url.UserPassword(l.Name, l.Password)
	}
	return fmt.Sprintf("postgresql://%s@%s/%s", user, strings.Join(l.Hosts, ","), cmp.Or(l.Reads, l.Name)) + query(options, l.tlsOptions())
}

func (l Login) tlsOptions() string {
	return strings.TrimPrefix(query(option("sslmode", l.SSLMode), option("sslrootcert", l.CAFile)), "?")
}

// option returns KEY=VALUE, or nothing if the value is empty.
func option(key, value string) string {
	if value == "" {
		return ""
	}
	return key + "=" + url.QueryEscape(value)
}

// query returns the query part of a URL, with the options that are not empty.
func query(options ...string) (text string) {
	separator := "?"
	for _, o := range options {
		if o != "" {
			text, separator = text+separator+o, "&"
		}
	}
	return text
}
