//go:build lab

package lab

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"ferryman"
	"ferryman/test/internal/harness"
)

const movedFile = "/etc/ferryman/agent.d/zz-moved.yaml"

// movedAddressOf is a host's second address. Its first stays for the test's clients.
func movedAddressOf(host string) string { return "10.77.0.2" + strings.TrimPrefix(host, "n") }

// move gives hosts other addresses as the manual says, and makes the old ones unreachable for the
// other hosts. unit and port are those of the database.
func (s site) move(t *testing.T, unit, port string, hosts ...string) (back func()) {
	t.Helper()
	restart := func(change func(host string), addressOf func(host string) string) {
		t.Helper()
		for _, host := range hosts {
			s.run(t, host, "systemctl stop ferryman; systemctl stop ferryman-guard "+unit)
		}
		for _, host := range hosts {
			change(host)
		}
		for _, host := range hosts {
			s.run(t, host, "systemctl start ferryman")
		}
		s.awaitAddresses(t, hosts, addressOf)
	}
	var join []string
	for _, host := range hosts {
		join = append(join, fmt.Sprintf(`"%s:7440"`, movedAddressOf(host)))
	}
	restart(func(host string) {
		s.put(t, host, map[string]string{movedFile: fmt.Sprintf(
			"node: {address: \"%s:7440\"}\ndatabase: {address: \"%[1]s:%s\"}\njoin: [%s]\n",
			movedAddressOf(host), port, strings.Join(join, ", "))})
		s.run(t, host, "ip address add "+movedAddressOf(host)+"/24 dev eth0")
		local(t, fmt.Sprintf("nft add rule bridge lab lossy ip saddr != 10.77.0.1 ip daddr %s tcp dport '{7440, %s}' drop",
			addressOf(host), port))
	}, movedAddressOf)
	return func() {
		t.Helper()
		restart(func(host string) {
			s.lab(t, "heal")
			s.run(t, host, "rm "+movedFile+"; ip address del "+movedAddressOf(host)+"/24 dev eth0")
		}, func(host string) string { return host })
	}
}

// awaitAddresses waits until the cluster is whole with the hosts at the given addresses.
func (s site) awaitAddresses(t *testing.T, hosts []string, addressOf func(host string) string) {
	t.Helper()
	postgresSite{s}.reports(t, "the addresses are recorded", func(r ferryman.Report) bool {
		for _, host := range hosts {
			if m, _ := r.State.Member(host); m.Address != addressOf(host)+":7440" {
				return false
			}
		}
		return true
	})
	harness.Soon(t, "the cluster is whole", func() error {
		r, err := s.report(t.Context())
		if err != nil {
			return err
		}
		// A primary whose agent stops last extends its lease, which only a switchover clears.
		if err = wholeness(r); err != nil && strings.Contains(err.Error(), "may still run") {
			_, _ = s.try(hosts[0], "ferryman", "switchover", "--yes") // repeated if it fails
		}
		return err
	})
}

// survivesWithoutDNS cuts the power of all hosts during a DNS outage, and then moves the primary.
func (s site) survivesWithoutDNS(t *testing.T) {
	t.Helper()
	dns, pg := s.useDNS(t), postgresSite{s}
	dns.silent.Store(2)
	pg.powerCycle(t)
	before := s.whole(t)
	pg.prints(t, labHosts[0], "status", "DNS .*n1, n2, n3")
	s.says(t, labHosts[0], "switchover --yes "+harness.Others(before)[0])
	if after := s.whole(t); harness.PrimaryHost(after) == harness.PrimaryHost(before) {
		t.Errorf("the switchover did not move the primary\n%s", harness.EventLog(after))
	}
	dns.silent.Store(0)
	pg.reports(t, "the status notices that DNS works", func(r ferryman.Report) bool {
		for _, v := range r.View.Nodes {
			if strings.Contains(strings.Join(v.Status.Problems, " "), "DNS") {
				return false
			}
		}
		return dns.answered.Load() > 0
	})
}

// TestRedisHostFaults runs a cluster that has host names throughout without DNS. The long
// variant then moves all hosts.
func TestRedisHostFaults(t *testing.T) {
	s, files := newSite(t), maps.Clone(hostFiles)
	const config = "/etc/ferryman/agent.yaml"
	files[config] = strings.Replace(files[config], "ADDRESS:", "NAME:", 1)
	s.serve(t, serverFiles)
	s.run(t, "api", startServer)
	s.install(t, fromDebian("redis-server"), files)
	redis := func(t *testing.T, address, commands string) string {
		return s.run(t, labHosts[0], fmt.Sprintf("printf '%s' | REDISCLI_AUTH='%s' redis-cli -h %s",
			commands, harness.Password, address))
	}
	redis(t, harness.PrimaryHost(s.whole(t)), `set kept yes\nwait 2 0\nsave\n`)
	if !t.Run("without DNS", s.survivesWithoutDNS) {
		return
	}
	address := addressOf
	if harness.Long() {
		s.move(t, "redis-server", "6379", labHosts...)
		address = movedAddressOf
	}
	for _, host := range labHosts {
		if got := redis(t, address(host), `get kept\n`); got != "yes" {
			t.Errorf("%s has %q, want the value that was written first", host, got)
		}
	}
}
