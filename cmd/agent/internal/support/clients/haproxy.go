package clients

import (
	"fmt"
	"net"
	"regexp"
	"strconv"
	"strings"

	"ferryman/model"
)

const haproxyHead = `# Clients reach the primary at port %[2]d, and a replica at port %[3]d. Written by ` + "`ferryman haproxy`" + `,
# which must be run again when the members change.
global
    maxconn 4000

defaults
    mode tcp
    timeout connect 1s
    timeout client 24h
    timeout server 24h
    timeout check 1s
    option clitcpka
    option srvtcpka
    default-server check port %[4]d inter 250ms rise 1 fall 2 on-marked-down shutdown-sessions init-addr libc,none

frontend primary
    bind %[1]s:%[2]d
    default_backend primary

frontend replicas
    bind %[1]s:%[3]d
    use_backend primary if { nbsrv(replicas) eq 0 }
    default_backend replicas
`

const haproxyBackend = `
backend %s
    balance leastconn
    option httpchk GET %s
    http-check expect status 200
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
}

// Config returns the configuration for the cluster's current members.
func (h HAProxy) Config(s model.State) (string, error) {
	addresses, servers := Addresses(s), ""
	for _, address := range append(addresses, h.Bind) {
		if !plainAddress.MatchString(address) {
			return "", fmt.Errorf("%w: %q is not an address that HAProxy accepts", model.ErrInvalid, address)
		}
	}
	for _, address := range addresses {
		if host, _, _ := net.SplitHostPort(address); s.TLSPolicy().Port != 0 {
			address = net.JoinHostPort(host, strconv.Itoa(s.TLSPolicy().Port))
		}
		servers += fmt.Sprintf("    server %s %s\n", strings.NewReplacer("[", "", "]", "").Replace(address), address)
	}
	return fmt.Sprintf(haproxyHead, h.Bind, h.Port, h.Port+1, h.CheckPort) +
		fmt.Sprintf(haproxyBackend, "primary", "/primary", servers) +
		fmt.Sprintf(haproxyBackend, "replicas", "/replica?lag=16MB", servers), nil
}
