//go:build lab

package lab

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/agent/state"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// TestServerLossPostgreSQL restores the API server from a file that is older than the cluster and
// its secrets.
func TestServerLossPostgreSQL(t *testing.T) {
	s := newProvisionedCluster(t, "orders")
	commands := strings.Split(s.guide(t, "Create the cluster")[0], "\n")
	s.setUpServer(t, "/usr/local/bin/provisioner")
	s.createDuringRestarts(t, commands[1])
	s.operate(t, commands[2])
	query, _ := s.application(t)
	read := func(ctx context.Context) ([]string, error) { return query(ctx, "table orders") }
	if _, err := query(t.Context(), "create table orders (n int primary key)"); err != nil {
		t.Fatal(err)
	}
	stopWrites := s.startWrites(t, func(ctx context.Context, row int) error {
		_, err := query(ctx, fmt.Sprintf("insert into orders values (%d)", row))
		return err
	})

	s.invite(t, "alice", "")
	s.invite(t, "viewer", "--read-only")
	s.operate(t, "ferryman rotate password >new-password; ferryman rotate cluster-key")
	rotation := guideBlocks(t, "security/rotation.md", "The administrator's token")
	s.operate(t, "cp /var/lib/ferryman-api-server/admin-token .")
	s.operate(t, rotation[0]+guideBlocks(t, "security/rotation.md", "The viewers' token")[0]+"ferryman nodes")
	s.mustFail(t, "api", listWithToken+"/srv/admin-token", "token")
	s.operate(t, as("pipeline")+rotation[1]+listWithToken+"pipeline/ferryman/servers/*.token")
	s.operate(t, as("alice")+"ferryman nodes\n"+as("viewer")+"ferryman nodes")

	s.loseServer(t)
	s.mustFail(t, "api", "ferryman api-server restore </srv/token.json", "not a recovery file")
	s.mustFail(t, "api", "ferryman api-server restore </srv/login.json", "--package is required")
	// The mistake that comes to mind first builds no hosts, and does not prevent the restore.
	s.operate(t, strings.Replace(commands[0], "login.json", "other.json", 1))
	s.mustFail(t, "api", "cd /srv; XDG_CONFIG_HOME=/srv/bob "+strings.Replace(commands[1], "login.json", "other.json", 1), "is running")
	s.restoreServer(t)
	s.operate(t, as("alice")+"ferryman nodes")
	s.operate(t, "ferryman operators --everywhere | grep -c administrator | grep -x 1") // not the mistaken server's
	s.mustFail(t, "api", as("viewer")+"ferryman nodes", "token")
	s.invite(t, "viewer", "--read-only")
	s.operate(t, commands[1]) // changes nothing

	s.operate(t, quickRollouts)
	old := s.hosts(t)
	s.replaceByFailure(t, harness.PrimaryHost(s.awaitReplaced(t)))
	s.awaitWrite(t)
	s.checkRows(t, read)
	added := slices.DeleteFunc(s.hosts(t), func(host string) bool { return slices.Contains(old, host) })[0]
	s.awaitCleanReview(t)                            // the new host has its certificate
	s.operate(t, "ferryman switchover --yes "+added) // it needs the rotated password, and the key for DNS
	s.awaitWrite(t)

	// The server is lost again, with a majority of the hosts.
	lost := without(s.hosts(t), harness.PrimaryHost(s.awaitReplaced(t)))
	s.loseServer(t, lost...)
	s.operate(t, s.guide(t, "When the server is lost")[0])
	s.recoverWithout(t, lost...)
	s.checkRows(t, read)

	// And then with all hosts, which a provisioner does not list while they are stopped.
	stopWrites()
	s.operate(t, "ferryman backups create")
	id := s.awaitReplaced(t).State.Cluster
	old = s.hosts(t)
	s.loseServer(t, old...)
	s.operate(t, `cat >/usr/local/bin/running <<'END'
#!/bin/sh
[ "$1" = list ] || exec /usr/local/bin/provisioner "$@"
/usr/local/bin/provisioner list | grep -vxE '`+strings.Join(old, "|")+`' || true
END
chmod 755 /usr/local/bin/running
ferryman api-server restore --provisioner /usr/local/bin/running --package ferryman_*.deb <login.json >new-login.json`)
	s.operate(t, strings.Replace(commands[1], "login.json", "new-login.json", 1)+" --from-backups --yes --nodes 1"+
		" --set backups.bootstrap.takeOverFrom="+id+" --set 'database.access=[host shop shop samenet scram-sha-256]'")
	s.checkRows(t, read) // with the first CA file
	hosts := slices.DeleteFunc(s.hosts(t), func(host string) bool { return slices.Contains(old, host) })
	if len(s.hosts(t)) != len(old)+1 || len(hosts) != 1 || len(hosts[0]) <= len("orders-n999") ||
		s.run(t, hosts[0], "cat /etc/ferryman/database-password") != s.file(t, "new-password") {
		t.Errorf("the hosts were %v, and are %v; want one more, with a high number and the last password", old, s.hosts(t))
	}
}

// TestServerLossAfterUpgrade begins with a server, two teams' Redis clusters and the invitations of
// the last release. It upgrades the server, and then the hosts of one cluster.
func TestServerLossAfterUpgrade(t *testing.T) {
	s := newProvisionedCluster(t, "cache")
	s.run(t, "api", "mv /srv/ferryman_*.deb /root/")
	s.copy(t, "api", "/srv/ferryman_0.1.0_amd64.deb", os.Getenv("FERRYMAN_RELEASED_DEB"))
	s.run(t, "api", "dpkg -i /srv/ferryman_*.deb")
	s.setUpServer(t, "/usr/local/bin/provisioner")
	create := strings.TrimSpace(s.guide(t, "Redis and NDB Cluster")[0])
	s.operate(t, strings.Replace(create, "cache", "billing", 1)+" --nodes 1")
	s.invite(t, "dave", "")
	s.operate(t, create)
	s.invite(t, "carol", "")
	s.invite(t, "erin", "")
	s.invite(t, "vic", "--read-only")
	s.operate(t, "ferryman operators revoke carol; cp /usr/bin/ferryman released")

	// The upgrade itself revokes nothing.
	s.run(t, "api", "rm /srv/ferryman_*.deb; mv /root/ferryman_*.deb /srv/; dpkg -i /srv/ferryman_*.deb")
	s.setUpServer(t, "/usr/local/bin/provisioner")
	harness.Slow.Until(t, "the agents have found the server", func() error {
		_, err := s.try("api", "sh", "-c", "ferryman nodes && ferryman nodes --context billing && "+as("vic")+"ferryman nodes")
		return err
	})
	s.operate(t, as("erin")+"./released nodes; ferryman nodes\n"+as("vic")+"ferryman nodes")
	s.mustFail(t, "api", "ferryman review", "api-server enroll")
	s.mustFail(t, "api", as("carol")+deleteBilling, "nothing was deleted")
	s.operate(t, as("carol")+"ferryman rotate admin-token >stolen.json")

	s.operate(t, guideBlocks(t, "reference/access.md", "Upgrading from 0.7.0")[0])
	s.operate(t, `! ferryman review | grep enroll || exit 1
for name in admin viewer; do sed -n "s/.*${name}Token.: .\([A-Z0-9]*\).*/\1/p" tokens.json >new-$name; `+listWithToken+`new-$name; done`)
	s.mustFail(t, "api", as("carol")+"ferryman clusters", "token")
	s.mustFail(t, "api", as("vic")+"ferryman nodes", "token")
	s.upgradeHosts(t)
	s.checkTeamsApart(t)

	s.loseServer(t)
	s.restoreServer(t)
	s.operate(t, as("erin")+"ferryman nodes")
	for _, revoked := range []string{"carol", "frank"} {
		s.mustFail(t, "api", as(revoked)+"ferryman nodes", "rejected")
		s.checkKeptOut(t, revoked, "cache")
	}
	s.operate(t, quickRollouts)
	s.replaceByFailure(t, harness.Replicas(s.awaitReplaced(t))[0])
}

// upgradeHosts installs the new package on the hosts of cache, which must keep accepting writes,
// and then hide the backups of billing.
func (s *provisionedCluster) upgradeHosts(t *testing.T) {
	t.Helper()
	hosts := slices.DeleteFunc(s.hosts(t), func(host string) bool { return !strings.HasPrefix(host, "cache-") })
	do := s.redisClient(t)
	defer s.startWrites(t, func(ctx context.Context, row int) error { return do(ctx, "sadd", "rows", row).Err() })()
	began := time.Now()
	s.run(t, "api", "cp /srv/ferryman_*.deb /shared/next.deb")
	s.onEach(t, "dpkg -i /shared/next.deb", hosts...)
	s.operate(t, quickRollouts+" agent.restartGeneration=1 --wait")
	replacementWait.ForReport(t, "the format is the newest", s.status, harness.Holds(func(r model.Report) bool { return r.State.Format == state.Format }))
	s.awaitWrite(t)
	if downtime := s.downtimeSince(began); downtime >= model.DefaultLeaseTTL.Std() {
		t.Errorf("the upgrade has stopped writes for %s", downtime)
	}
	s.checkRows(t, func(ctx context.Context) ([]string, error) { return do(ctx, "smembers", "rows").StringSlice() })
	s.onEach(t, `timeout 60 sh -c 'until [ "$(ls /shared/backups/billing)" = owner.json ]; do sleep 0.2; done'`, hosts...)
}

const (
	listWithToken = "ferryman clusters --api-server https://api:7480 --ca-file /etc/ferryman/api-server/ca.pem --token-file "
	deleteBilling = "ferryman clusters delete billing --confirm billing --no-backup --accept lost-writes"
)

// as begins the commands of a colleague, who has another computer.
func as(name string) string { return "export XDG_CONFIG_HOME=/srv/" + name + "\n" }

// invite gives a colleague a context for the current cluster.
func (s *provisionedCluster) invite(t *testing.T, name, flags string) {
	t.Helper()
	s.operate(t, fmt.Sprintf("ferryman operators invite %s %s >%[1]s.json\n%[3]sferryman context import --replace %[1]s.json; ferryman nodes",
		name, flags, as(name)))
}

// checkKeptOut has a colleague try commands of each kind on a cluster.
func (s *provisionedCluster) checkKeptOut(t *testing.T, name, cluster string) {
	t.Helper()
	for _, command := range []string{"status", "nodes", "events", "review", "desired show", "desired set rollout.bake=3s --yes",
		"backups list", "backups create", "restore --to latest --yes", "switchover --yes", "freeze", "pause", "logs --on " + cluster + "-n1",
		"app create intruder", "rotate password", "operators", "operators invite " + name, "operators revoke root"} {
		out, err := s.try("api", "sh", "-c", inSrv+as(name)+"ferryman "+command+" --cluster "+cluster+" 2>&1")
		if err == nil || !refusedAccess.MatchString(out) {
			t.Errorf("%s has run %s on %s (%v): %s", name, command, cluster, err, out)
		}
	}
}

var refusedAccess = regexp.MustCompile(`of cluster|revoked|rejected`)

// checkTeamsApart has erin and vic of cache try billing, revokes frank on both clusters, and has
// dave delete billing.
func (s *provisionedCluster) checkTeamsApart(t *testing.T) {
	t.Helper()
	s.invite(t, "vic", "--read-only")
	s.invite(t, "frank", "")
	s.operate(t, "ferryman operators invite frank --context billing >frank.json\n"+as("frank")+"ferryman context import frank.json; ferryman nodes")
	s.operate(t, "! grep -Ff new-admin -f new-viewer frank.json vic.json || exit 1")
	for _, name := range []string{"erin", "vic"} {
		s.operate(t, as(name)+"ferryman clusters >list; grep cache list; ! grep billing list || exit 1")
		s.mustFail(t, "api", as(name)+"ferryman status --cluster billing", "of cluster billing")
		s.mustFail(t, "api", as(name)+"ferryman rotate admin-token", "administrator")
	}
	s.checkKeptOut(t, "erin", "billing")
	s.mustFail(t, "api", as("erin")+deleteBilling, "no operator of cluster billing")
	s.mustFail(t, "api", as("erin")+"ferryman clusters copy cache dev --to latest", "erin")
	s.mustFail(t, "api", as("erin")+"ferryman desired set dns.members=billing-all."+dnsZone, "belongs to cluster billing")
	s.mustFail(t, "api", as("erin")+"ferryman operators revoke root", "is an administrator")
	s.mustFail(t, "api", as("erin")+"ferryman operators revoke frank --everywhere", "not an administrator")
	s.operate(t, as("erin")+"ferryman desired set rollout.bake=2s; ferryman operators revoke vic; ferryman events | grep 'erin.*desired state'")
	s.mustFail(t, "api", as("vic")+"ferryman nodes", "token")

	s.operate(t, "ferryman operators --everywhere; ferryman operators revoke frank --everywhere")
	for _, cluster := range []string{"cache", "billing"} {
		s.mustFail(t, "api", as("frank")+"ferryman nodes --context "+cluster, "revoked")
		s.operate(t, "ferryman operators --context "+cluster+" >list; ! grep frank list || exit 1")
	}

	// Root on the server enrolls a second administrator, whom the first adds to the clusters.
	s.operate(t, `key=$(`+as("grace")+`ferryman operators key --name grace)
ferryman api-server enroll "$key"; ferryman api-server enroll --login login.json "$key"
`+as("grace")+"ferryman nodes --api-server https://api:7480 --ca-file /etc/ferryman/api-server/ca.pem --cluster billing --operator-key grace/ferryman/operator.key")

	s.operate(t, as("dave")+"ferryman clusters delete billing --confirm billing --accept lost-writes")
	s.operate(t, "ferryman context remove billing; journalctl -q -o cat -u ferryman-api-server >log; "+
		"grep 'deleting the cluster.*dave' log; grep 'replaced the desired state.*erin' log")
}

// createDuringRestarts runs the command, and kills the server while it is creating the first host
// and again while it is creating the others.
func (s *provisionedCluster) createDuringRestarts(t *testing.T, create string) {
	t.Helper()
	var operator sync.WaitGroup
	defer operator.Wait()
	operator.Go(func() {
		out, err := s.try("api", "timeout", "900", "sh", "-euc", inSrv+create)
		if t.Log(out); err != nil {
			t.Errorf("clusters create: %v", err)
		}
	})
	for count := range 2 {
		replacementWait.Until(t, "a host is being created", func() error {
			if hosts := s.hosts(t); len(hosts) <= count && !t.Failed() {
				return fmt.Errorf("the hosts are %v", hosts)
			}
			return nil
		})
		s.run(t, "api", "systemctl kill --signal=KILL ferryman-api-server")
	}
	if operator.Wait(); t.Failed() {
		t.FailNow()
	}
	s.awaitReplaced(t)
}

// loseServer leaves the host api as a new one would be, except for the operator's own files. The
// agents' connections are not closed. The other hosts lose power with it.
func (s *provisionedCluster) loseServer(t *testing.T, others ...string) {
	t.Helper()
	s.run(t, "api", "ferryman desired show >/srv/before.yaml; systemctl disable -q ferryman-api-server; "+
		"rm -r /etc/ferryman/api-server /etc/ferryman/api-server.yaml")
	s.lab(t, append([]string{"kill", "api"}, others...)...)
	s.lab(t, "start", "api")
	s.run(t, "api", "rm -r /var/lib/ferryman-api-server")
}

// restoreServer follows the guide, which must change neither the hosts nor the desired state.
func (s *provisionedCluster) restoreServer(t *testing.T) {
	t.Helper()
	hosts, commands := s.hosts(t), s.guide(t, "When the server is lost")[0]
	if n := strings.Count(commands, "\n"); n > 2 {
		t.Errorf("the guide has %d commands, but promises two", n)
	}
	s.operate(t, commands+"ferryman desired show | diff before.yaml -")
	s.operate(t, "ferryman clusters reattach")
	s.awaitOutput(t, "api", "clusters", s.name+` \w+ available`)
	if r := s.awaitReplaced(t); !slices.Equal(s.hosts(t), hosts) || r.State.Refused != nil {
		t.Errorf("the hosts were %v, and are %v; the refused desired state is %v", hosts, s.hosts(t), r.State.Refused)
	}
}
