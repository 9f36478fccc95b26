//go:build lab

package lab

import (
	"strings"
	"testing"

	"ferryman"
	"ferryman/test/internal/harness"
	"ferryman/test/internal/random"
)

const (
	agentHome  = "/var/lib/ferryman"
	stopUnits  = "systemctl stop ferryman; systemctl stop ferryman-guard " + instance + "\n"
	startUnits = "systemctl reset-failed; systemctl restart ferryman\n"
)

// hostFaults returns the faults of names, addresses and disks. Those of one host strike the primary
// if the choice is even.
func (c postgresCluster) hostFaults() []random.Action {
	access := []string{"access-rules"} // a moved host still connects from its first address
	return []random.Action{
		{Name: "copy-primary", Kind: random.Task, Do: c.copyPrimary, Long: true},
		{Name: "slow-dns", Kind: random.Task, Do: c.slowDNS, Long: true},
		{Name: "dns-outage", Kind: random.Fault, Do: c.dnsOutage, Long: true},
		{Name: "move-agent", Kind: random.Fault, Do: c.moveAgent, Long: true},
		{Name: "move-host", Kind: random.Fault, Long: true, Conflicts: access, Do: func(t *testing.T, on random.Target) {
			c.moveAndReturn(t, on, struck(on))
		}},
		{Name: "move-all", Kind: random.Fault, Long: true, Conflicts: access, Do: func(t *testing.T, on random.Target) {
			c.moveAndReturn(t, on, labHosts...)
		}},
		{Name: "full-disk", Kind: random.Fault, Do: c.fullDisk, Long: true},
		{Name: "read-only-disk", Kind: random.Fault, Do: c.readOnlyDisk, Long: true},
	}
}

func struck(on random.Target) string { return []string{on.Primary, on.Replica}[on.Choice%2] }

// copyPrimary starts an agent with a copy of the primary's data_dir on another host.
func (c postgresCluster) copyPrimary(t *testing.T, on random.Target) {
	c.run(t, on.Primary, "cp -a "+agentHome+" /shared/copy || test -e /shared/copy/node-id") // files may vanish
	defer c.run(t, on.Replica, "rm -r /shared/copy")
	c.put(t, on.Replica, map[string]string{"/srv/copy/agent.yaml": `
node: {name: ` + on.Primary + `, address: "ADDRESS:7441", listen: ":7441"}
data_dir: /shared/copy
control_socket: /shared/copy/agent.sock
source: {file: /etc/ferryman/desired.yaml}
database: {engine: postgresql, address: "ADDRESS:5433", data_dir: /shared/copy/db, program: ` + pgBin + `postgres}
`})
	said, _ := c.try(on.Replica, "sh", "-c", "timeout 60 "+asPostgres+"ferryman agent --config /srv/copy/agent.yaml")
	if !strings.Contains(said, "this host is a copy of a cluster member: the original "+on.Primary+" is running") {
		t.Fatalf("the copy was not refused:\n%s", said)
	}
	c.prints(t, on.Replica, "status", "a copy of "+on.Primary+" with")
}

// slowDNS silences the first of two name servers, and then cuts the Raft leader's power.
func (c postgresCluster) slowDNS(t *testing.T, on random.Target) {
	c.useDNS(t).silent.Store(1)
	r := c.whole(t)
	leader := harness.NameOf(r, r.View.Self)
	c.lab(t, "kill", leader)
	c.lab(t, "start", leader)
	c.outlastLease(t, on)
	c.whole(t)
	c.prints(t, on.Primary, "status", "DNS takes more than")
}

// dnsOutage has one server listen on its name, which it cannot resolve when it starts.
func (c postgresCluster) dnsOutage(t *testing.T, on random.Target) {
	const file = "/etc/ferryman/agent.d/zz-listen.yaml"
	c.put(t, on.Replica, map[string]string{file: "database: {listen: \"NAME:5432\"}\n"})
	c.survivesWithoutDNS(t)
	c.awaitCommit(t, on, 0)
	c.run(t, on.Replica, stopUnits+"rm "+file+"\n"+startUnits)
}

// moveAgent changes only the agent's port, while the database keeps running.
func (c postgresCluster) moveAgent(t *testing.T, on random.Target) {
	host := struck(on)
	c.put(t, host, map[string]string{movedFile: "node: {address: \"NAME:7442\", listen: \":7442\"}\n"})
	for _, step := range [][2]string{{"", ":7442"}, {"rm " + movedFile + "\n", ":7440"}} {
		c.run(t, host, step[0]+startUnits)
		c.reports(t, "the address is recorded", func(r ferryman.Report) bool {
			m, _ := r.State.Member(host)
			return m.Address == host+step[1]
		})
		c.whole(t)
	}
}

func (c postgresCluster) moveAndReturn(t *testing.T, on random.Target, hosts ...string) {
	back := c.move(t, instance, "5432", hosts...)
	c.awaitCommit(t, on, 0)
	back()
}

// fullDisk puts a host's database and agent on a file system of their own, and shrinks it.
func (c postgresCluster) fullDisk(t *testing.T, on random.Target) {
	host := c.candidate(t, on)
	each := "for d in " + pgHome + " " + agentHome + "; do "
	c.run(t, host, stopUnits+"mkdir -p /small; mount -t tmpfs small /small\n"+
		each+"cp -a --parents $d /small; mount --bind /small$d $d; done\n"+startUnits)
	c.whole(t)
	if on.Choice%2 == 0 {
		c.switchover(t, on)
	}
	primary := harness.PrimaryHost(c.whole(t))
	c.run(t, host, "mount -o remount,size=$(($(df --output=used -k /small | tail -1) + 1024))k /small\n"+
		"cat /dev/zero >/small/ballast 2>/dev/null || true")
	c.sql(primary, "create table ballast as select generate_series(1, 100000); drop table ballast; checkpoint")
	c.outlastLease(t, on)
	c.run(t, host, "mount -o remount,size=2g /small")
	c.whole(t)
	c.run(t, host, stopUnits+each+"umount $d; find $d -mindepth 1 -delete; cp -a /small$d/. $d; done\n"+
		"umount /small\n"+startUnits)
}

// readOnlyDisk crashes a host's database and agent, which then find their directories read-only.
func (c postgresCluster) readOnlyDisk(t *testing.T, on random.Target) {
	each := "for d in " + pgHome + " " + agentHome + "; do "
	defer c.meanwhile(t, struck(on),
		each+"mount --bind -o ro $d $d; done; systemctl kill --signal=KILL ferryman "+instance+" || true",
		each+"umount --lazy $d; done\n"+startUnits)()
	c.outlastLease(t, on)
}
