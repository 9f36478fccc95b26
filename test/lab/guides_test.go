//go:build lab

package lab

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"ferryman/test/internal/harness"
)

// Each test runs one engine's guide from the package through an upgrade to the removal of Ferryman
// and a reboot of every host. Clients write throughout, and no acknowledged row may be lost.

const quickRollouts = "ferryman desired set rollout.bake=1s rollout.minHealthy=1s"

func TestPostgreSQLGuide(t *testing.T) {
	s := newMinorTest(t)
	s.logUnitsOnFailure(t)
	create := plainQuickStart(t)
	s.createByGuide(t, create)
	s.awaitOutputOnAll(t, "ls -d /var/lib/postgresql/15/main.before-ferryman-* | wc -l", "1")
	c := &handBackTest{labCluster: s.labCluster, unit: instance, open: openPostgresRows(5432, s.generatedPassword(t))}
	c.startWrites(t)
	s.run(t, "n1", create[1]) // a second run changes nothing
	s.run(t, "n2", create[2])

	// These hosts have never had a file with the desired state.
	s.run(t, "n2", quickRollouts)
	review := s.run(t, "n3", "ferryman review || true\n"+requireReplica(t))
	if !strings.Contains(review, "takes no backups") || strings.Contains(review, "asynchronous") || strings.Contains(review, "TLS") {
		t.Errorf("the review should mention backups, but neither asynchronous replication nor TLS:\n%s", review)
	}
	s.checkReadOnlyRole(t)
	const version = localPsql + "'show server_version' | cut -d' ' -f1"
	s.awaitOutputOnAll(t, version, s.older.number())
	c.upgradeAndRemove(t, s.page(t, "Upgrade")[0])
	s.awaitOutputOnAll(t, version, s.newer.number())
	s.awaitSQL(t, c.primary, "select count(*) = 2 from pg_stat_replication where sync_state <> 'async'")
}

// redisGuide returns the code blocks of a section of the Redis guide, changed to install the older
// package.
func redisGuide(t *testing.T, section string) []string {
	t.Helper()
	blocks := guideBlocks(t, "redis/getting-started.md", section)
	versions := strings.NewReplacer(" redis-server ", " redis-server="+olderRedis+" redis-tools="+olderRedis+" ",
		"7.0.15-1~deb12u10", strings.TrimPrefix(newerRedis, "5:"))
	for i, block := range blocks {
		blocks[i] = versions.Replace(block)
	}
	return blocks
}

func TestRedisGuide(t *testing.T) {
	s := newLabCluster(t)
	s.logUnitsOnFailure(t)
	create := redisGuide(t, "New cluster")
	s.createByGuide(t, create)
	s.runBlock(t, "n3", create[3])
	password := s.generatedPassword(t)
	s.mustFail(t, "n3", localRedis+"-e -h n1 ping", "Error")
	c := &handBackTest{labCluster: s, unit: "redis-server", open: s.openRedisWithTLS(t, password)}
	c.startWrites(t)
	s.run(t, "n2", create[2]) // a second run changes nothing

	s.run(t, "n2", quickRollouts)
	const version = "dpkg-query -W -f '${Version}' redis-server"
	s.awaitOutputOnAll(t, version, olderRedis)
	c.upgradeAndRemove(t, redisGuide(t, "Upgrading")[0])
	s.awaitOutputOnAll(t, version, newerRedis)
	s.onAll(t, "grep -qF '"+password+"' /etc/redis/redis.conf")
}

func TestRedisGuideOnDebian13(t *testing.T) {
	create := guideBlocks(t, "redis/getting-started.md", "New cluster")
	runRedisGuideOnDebian13(t, "redis", create)
}

func TestValkeyGuideOnDebian13(t *testing.T) {
	create, own := guideBlocks(t, "redis/getting-started.md", "New cluster"), guideBlocks(t, "redis/getting-started.md", "Valkey")
	runRedisGuideOnDebian13(t, "valkey", []string{own[0], create[1], create[2], own[1]})
}

// The image has one build of each product, so the rollout is to the version that is installed.
func runRedisGuideOnDebian13(t *testing.T, product string, create []string) {
	s, all := newLabCluster(t), labHosts
	labHosts = without(all, spareHost)
	t.Cleanup(func() { labHosts = all })
	s.logUnitsOnFailure(t)
	s.onAll(t, "pg_dropcluster --stop 17 main") // or quickstart would ask which database is meant
	s.createByGuide(t, create)
	s.runBlock(t, "n3", create[3])
	password := s.generatedPassword(t)
	c := &handBackTest{labCluster: s, unit: product + "-server", open: s.openRedisWithTLS(t, password)}
	c.startWrites(t)
	s.run(t, "n2", quickRollouts)
	if review := s.run(t, "n3", "ferryman review 2>&1 || true"); strings.Contains(review, "a restart would") {
		t.Errorf("the review reports a setting that nobody has changed:\n%s", review)
	}
	version := strings.TrimPrefix(s.run(t, "n1", "dpkg-query -W -f '${Version}' "+c.unit), "5:")
	c.upgradeAndRemove(t, strings.Replace(guideBlocks(t, "redis/getting-started.md", "Upgrading")[0], "7.0.15-1~deb12u10", version, 1))
	s.onAll(t, fmt.Sprintf("grep -qF '%s' /etc/%s/%[2]s.conf", password, product))
}

// openRedisWithTLS returns clients that verify the servers with the CA file from the guide.
func (s labCluster) openRedisWithTLS(t *testing.T, password string) func(string) rowStore {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(s.run(t, "n3", "cat /srv/orders-ca.pem")))
	return func(host string) rowStore {
		return redisRows{goredis.NewClient(&goredis.Options{Addr: addressOf(host) + ":6379", Password: password, MaxRetries: -1,
			TLSConfig: &tls.Config{RootCAs: roots, ServerName: host}})}
	}
}

// createByGuide runs the blocks for every host, for the first host, and for the others.
func (s labCluster) createByGuide(t *testing.T, blocks []string) {
	t.Helper()
	s.installPackages(t, blocks[0])
	s.quickStart(t, blocks[1], func(string) string { return blocks[2] })
}

func (s labCluster) generatedPassword(t *testing.T) string {
	t.Helper()
	return s.run(t, "n1", "cat /etc/ferryman/database-password")
}

// upgradeAndRemove runs a guide's upgrade commands. It then returns the databases to standalone
// operation with `ferryman hand-back`, and purges Ferryman.
func (c *handBackTest) upgradeAndRemove(t *testing.T, upgrade string) {
	t.Helper()
	c.verify(t, "before the upgrade")
	c.expectNoFailedWrite(t)
	epoch := c.currentReport(t).State.Primary.Epoch
	c.runBlock(t, "n2", upgrade)
	c.acceptSwitchover(t)
	if n := c.currentReport(t).State.Primary.Epoch - epoch; n > 1 {
		t.Errorf("the first upgrade has switched over %d times", n)
	}
	c.verify(t, "after the upgrade")

	started := c.invocations(t)
	c.handBack(t, labHosts[0])
	_, _, purge := handBackCommands(t)
	c.onAll(t, purge+nothingIsLeft)
	c.verify(t, "after the purge")
	c.expectNoFailedWrite(t)
	if now := c.invocations(t); !slices.Equal(now, started) {
		t.Errorf("a database was restarted: %v, before %v", now, started)
	}

	for _, host := range labHosts {
		c.rebootAll(t, host)
		c.verify(t, "after the reboot of "+host)
	}
}

// Unlike the other engines, NDB gets both its systemd units and its programs from Ferryman.
func TestNDBGuide(t *testing.T) {
	s := newNDBCluster(t)
	create := s.guide(t, "Quick start", 4)
	s.installPackages(t, create[0])
	s.quickStart(t, create[1], func(host string) string {
		if host == "n4" {
			return create[3]
		}
		return create[2]
	})
	s.run(t, "n2", "test ! -e /etc/ferryman/database-password")
	s.await(t, "all nodes are healthy", ndbSettled)
	connect := s.guide(t, "Connecting", 2)
	s.run(t, "n1", connect[0])
	s.load = startSQLLoad(t, "n1", "n4")
	s.onEach(t, connect[1], "n1", "n4")
	s.checkAccess(t)
	s.enableBackups(t)
	s.load.balanced.Store(true)

	s.repackNextRelease(t)
	s.runBlock(t, "n2", s.guide(t, "Upgrading", 2)[0])
	s.await(t, "all nodes are healthy", ndbSettled)
	s.checkUpgraded(t)
	s.load.balanced.Store(false) // the health checks stop with the agents

	dryRun, handBack, purge := handBackCommands(t)
	for _, block := range []string{dryRun, handBack} {
		for _, host := range labHosts {
			s.runBlock(t, host, block)
		}
	}
	s.onAll(t, purge)
	s.load.verify(t)
	s.load.expectNoFailures(t)

	inspect := s.guide(t, "Removing Ferryman", 1)[0]
	s.runBlock(t, "n4", inspect)
	for _, host := range labHosts {
		s.rebootAll(t, host)
		s.run(t, host, "rm -r /var/lib/ferryman")
		harness.Wait{Timeout: ndbWait.Timeout, Interval: 2 * time.Second}.Until(t, "all nodes have started after the reboot of "+host, func() error {
			out, err := s.try("n1", "sh", "-euc", inspect)
			if err == nil && (strings.Count(out, "\t@") != 6 || strings.Count(out, "ndb-"+s.next) < 4 ||
				strings.Contains(out, "starting") || strings.Contains(out, "not started")) {
				err = errors.New("a node is missing, or has another version")
			}
			if err != nil {
				return fmt.Errorf("%w: %s", err, out)
			}
			return nil
		})
		s.load.verify(t)
	}
}

// withoutTLS declines TLS in a guide's block that sets up a host by hand.
var withoutTLS = strings.NewReplacer(" failover: {", " tls: {managed: false}, failover: {", "'hostssl ", "'host ").Replace
