package clients

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"strconv"
	"strings"

	"ferryman/model"
)

// The examples in configs/ repeat this text; a test compares them.
const haproxyHead = `# Clients reach the primary at port %[1]d, and a replica at port %[2]d. Written by ` + "`ferryman haproxy`" + `,
# %[4]s.
# Under SELinux, first run: setsebool -P haproxy_connect_any on
global
    maxconn 4000

defaults
    mode tcp
    balance leastconn
    option allbackups
    # Retrying a former primary would only delay the client, by a second each time.
    retries 0
    timeout connect 4s
    timeout client 24h
    timeout server 24h
    timeout check 1s
    option clitcpka
    option srvtcpka
    # A server loses its sessions after eight failed checks: about 0.8 s if its role has changed,
    # but 2.5 s if it is unreachable, so that sessions survive a shorter network outage.
    default-server check port %[3]d inter 250ms fastinter 50ms rise 1 fall 8 on-marked-down shutdown-sessions init-addr libc,none
`

// haproxyResolvers serves only the second entry of each name. HAProxy's resolver ignores /etc/hosts
// and search domains, and would disable a server that the C library had found there.
const haproxyResolvers = `
# Names are resolved at startup. Each has a second, backup entry that follows DNS, in case the name
# did not resolve then or its address has changed. A DNS outage does not remove known addresses.` + resolversSection

// haproxyMembersResolvers accepts large answers, because HAProxy does not retry over TCP.
const haproxyMembersResolvers = `
# The servers are the addresses of the members' name. A DNS outage does not remove known addresses.` +
	resolversSection + "    accepted_payload_size 8192\n"

const resolversSection = `
resolvers dns
    parse-resolv-conf
    hold nx 24h
    hold other 24h
    hold refused 24h
    hold timeout 24h
`

const haproxyProxies = `
frontend writes
    bind %[1]s:%[2]d
    # HAProxy looks again only at the end of a delay, so this one is short.
    tcp-request inspect-delay 100ms
    tcp-request content accept if { nbsrv(primary) eq 1 }
    tcp-request content accept if WAIT_END
    default_backend primary

backend primary
    # Servers count as up until their first check, so wait until only one is left.
    tcp-request inspect-delay 400ms
    tcp-request content accept if { nbsrv(primary) eq 1 }
    tcp-request content reject if { nbsrv(primary) eq 0 }
    tcp-request content reject if WAIT_END
    option httpchk GET /primary
    http-check expect status 200
    # With these, a former primary gets no new connections from its first failed check on.
    http-check send-state
    http-check disable-on-404
    default-server downinter 100ms
%[4]s
listen replicas
    bind %[1]s:%[3]d
    use_backend primary if { nbsrv(replicas) eq 0 }
    option httpchk GET /replica?lag=16MB
    http-check expect status 200
%[4]s`

const haproxyPoolers = `
listen poolers
    bind %s:%d
    retries 2
    option redispatch 1
    timeout connect 2s
    option httpchk GET /pooler
    http-check expect status 200
    # A pooler that is about to stop gets no new clients, and closes its own between their
    # transactions. Those of a host that does not answer are closed after about 6 s.
    http-check send-state
    http-check disable-on-404
    default-server fastinter 250ms fall 12
%s`

// plainAddress is an address that HAProxy reads as nothing else.
var plainAddress = regexp.MustCompile(`^[A-Za-z0-9._:\[\]-]+$`)

// HAProxy describes a configuration.
type HAProxy struct {
	// Bind and Port are where clients reach the primary. The replicas get the next port.
	Bind string
	Port uint16
	// CheckPort is the port of database.health_listen.
	CheckPort uint16
	// Poolers adds the poolers, on the port after the replicas'.
	Poolers bool
}

// listing returns the configuration for the databases at the given HOST:PORT addresses, and for
// their poolers if poolerPort is not zero.
func (h HAProxy) listing(addresses []string, poolerPort int) (string, error) {
	var resolvers string
	servers := func(port string) (lines string) {
		for _, address := range addresses {
			host, own, _ := net.SplitHostPort(address)
			address = net.JoinHostPort(host, cmp.Or(port, own))
			name := strings.NewReplacer("[", "", "]", "").Replace(address)
			lines += fmt.Sprintf("    server %s %s\n", name, address)
			if _, err := netip.ParseAddr(host); err != nil {
				resolvers = haproxyResolvers
				lines += fmt.Sprintf("    server %s-dns %s backup resolvers dns resolve-prefer ipv4 init-addr none\n", name, address)
			}
		}
		return lines
	}
	proxies := h.proxies(servers, poolerPort)
	return h.render("which must be run again when the members change", resolvers+proxies, addresses...)
}

// minSlots is the least number of servers that a backend has room for.
const minSlots = 16

// ConfigFor returns the configuration for a cluster. It follows the members' DNS name if there is
// one, with room for every host to be replaced at once.
func (h HAProxy) ConfigFor(s model.State) (string, error) {
	addresses, name := Endpoints(s), s.DNSPolicy().Members
	var poolerPort int
	if h.Poolers {
		poolerPort = s.PoolerPolicy().Port
	}
	if name == "" || len(addresses) == 0 {
		return h.listing(addresses, poolerPort)
	}
	address, slots := Under(name, addresses), max(minSlots, 2*s.Accepted.Document.Nodes)
	proxies := h.proxies(func(port string) string {
		_, own, _ := net.SplitHostPort(address)
		return fmt.Sprintf("    server-template node %d %s resolvers dns resolve-prefer ipv4 init-addr none\n",
			slots, net.JoinHostPort(name, cmp.Or(port, own)))
	}, poolerPort)
	return h.render(fmt.Sprintf("to follow up to %d members without a reload", slots), haproxyMembersResolvers+proxies, address)
}

// proxies returns the sections that clients connect to. servers returns the lines for the hosts
// with the given port, or with their databases' if that is empty.
func (h HAProxy) proxies(servers func(port string) string, poolerPort int) string {
	text := fmt.Sprintf(haproxyProxies, h.Bind, h.Port, h.Port+1, servers(""))
	if poolerPort != 0 {
		text += fmt.Sprintf(haproxyPoolers, h.Bind, int(h.Port)+2, servers(strconv.Itoa(poolerPort)))
	}
	return text
}

func (h HAProxy) render(validity, sections string, addresses ...string) (string, error) {
	for _, address := range append([]string{h.Bind}, addresses...) {
		if !plainAddress.MatchString(address) {
			return "", fmt.Errorf("%w: %q is not an address that HAProxy accepts", model.ErrInvalid, address)
		}
	}
	return fmt.Sprintf(haproxyHead, h.Port, h.Port+1, h.CheckPort, validity) + sections, nil
}
