//go:build lab

package lab

import (
	"bytes"
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

// nameServers are two DNS servers inside the lab's network, which know its hosts.
type nameServers struct {
	silent   atomic.Int32 // how many of them drop all queries, counting from the first
	answered atomic.Int64
}

// runLocally runs a command in the lab's network, outside its hosts.
func runLocally(t *testing.T, command string) {
	t.Helper()
	if out, err := exec.Command("sh", "-euc", command).CombinedOutput(); err != nil {
		t.Errorf("%s: %v: %s", command, err, out)
	}
}

// useDNS moves the hosts' names from /etc/hosts to DNS until the end of the test.
func (s labCluster) useDNS(t *testing.T) *nameServers {
	t.Helper()
	dns := new(nameServers)
	var serving sync.WaitGroup
	t.Cleanup(serving.Wait)
	resolvConf := ""
	for i, address := range []string{"10.77.0.2", "10.77.0.3"} {
		runLocally(t, "ip address replace "+address+"/24 dev hosts")
		conn, err := net.ListenPacket("udp", address+":53")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		serving.Go(func() { dns.serve(conn, int32(i)) })
		resolvConf += "nameserver " + address + "\n"
	}
	for _, host := range labHosts {
		s.put(t, host, map[string]string{"/etc/resolv.conf": resolvConf})
		s.run(t, host, `cp /etc/hosts /etc/hosts.all; sed -i '/ n[1-9]$/d' /etc/hosts`)
		t.Cleanup(func() { _, _ = s.try(host, "mv", "/etc/hosts.all", "/etc/hosts") }) // it may be down
	}
	return dns
}

func (dns *nameServers) serve(conn net.PacketConn, rank int32) {
	query := make([]byte, 1500)
	for {
		n, from, err := conn.ReadFrom(query)
		if err != nil {
			return
		}
		if rank >= dns.silent.Load() {
			_, _ = conn.WriteTo(dnsReply(query[:n]), from) // the client repeats its query
			dns.answered.Add(1)
		}
	}
}

// dnsReply answers a query with one question, in the format of RFC 1035.
func dnsReply(query []byte) []byte {
	const header, typeA, nameError = 12, 1, 3
	end := header + bytes.IndexByte(query[header:], 0) // of the name; its type and class follow
	reply := slices.Concat(query[:2], []byte{0x85, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}, query[header:end+5])
	switch host := strings.ToLower(string(query[min(header+1, end):end])); {
	case !slices.Contains(labHosts, host):
		reply[3] |= nameError
	case query[end+2] == typeA:
		reply[7] = 1 // one record: the question's name, type A, class IN, no TTL, four bytes
		reply = append(reply, 0xc0, header, 0, typeA, 0, 1, 0, 0, 0, 0, 0, 4)
		reply = append(reply, netip.MustParseAddr(addressOf(host)).AsSlice()...)
	}
	return reply
}
