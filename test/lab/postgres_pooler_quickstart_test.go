//go:build lab

package lab

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

const oldPgBouncerRemedy = "install the package pgbouncer 1.23.1 or later"

// TestPoolerQuickStart begins with Debian 12's PgBouncer, which is too old.
func TestPoolerQuickStart(t *testing.T) {
	p := poolerTest{majorTest: newMajorTest(t)}
	p.installPackages(t, "apt-get install -y --no-upgrade postgresql-15 ./ferryman_*.deb 'pgbouncer=1.18*'")
	const health = " --health-listen :8008"
	const first = "ferryman quickstart orders --pooler" + health
	p.mustFail(t, "n1", first, "PgBouncer 1.18", oldPgBouncerRemedy)
	p.run(t, "n1", aptInstall+"pgbouncer")
	p.run(t, "n2", aptInstall+"pgbouncer")
	p.mustFail(t, "n1", first, model.PoolerVulnerability, "--accept-vulnerability")
	p.quickStart(t, first+" --accept-vulnerability "+model.PoolerVulnerability, func(string) string { return "ferryman quickstart --join n1" + health })
	p.awaitOutput(t, "n1", "status", oldPgBouncerRemedy)
	p.awaitOffer(t, "n3", false)
	p.run(t, "n3", aptInstall+"pgbouncer")
	for _, host := range labHosts {
		p.awaitOffer(t, host, true)
	}

	p.createShop(t)
	p.runLoggingEvents(t,
		scenario{"rules that lock the poolers out", p.runLockout},
		scenario{"rules and health without an agent", p.runRulesWithoutAgent},
		scenario{"plain reboot", p.runPlainReboot},
	)
}

func (p *poolerTest) createShop(t *testing.T) {
	t.Helper()
	p.awaitHealthy(t)
	p.runBlock(t, "n1", quickRollouts+" --wait\nferryman certs database-ca >orders-ca.pem\n"+
		`ferryman app create shop --pooled --yes >shop.url; psql -Xc 'create table written (client text, n int)' "$(cat shop.url)"`)
	p.password = regexp.MustCompile(`shop:(\w+)@`).FindStringSubmatch(p.run(t, "n1", "cat /srv/shop.url"))[1]
}

// setAccess returns the command that sets database.access.
func setAccess(rules ...string) string {
	return "ferryman desired set --yes --wait 'database.access=[local all all peer, " + strings.Join(rules, ", ") + "]'"
}

// admitsTheTest matches none of the database hosts.
const admitsTheTest = "hostssl shop shop 10.77.0.1/32 scram-sha-256"

func (p poolerTest) awaitLogin(t *testing.T, host string, want bool) {
	t.Helper()
	harness.Slow.Until(t, fmt.Sprintf("the pooler on %s admits the client: %t", host, want), func() error {
		conn, err := p.connect(t.Context(), host, "shop", p.password)
		if err == nil {
			err = errors.Join(conn.Ping(t.Context()), conn.Close(t.Context()))
		}
		if want && err == nil || !want && err != nil && strings.Contains(err.Error(), "no authentication method") {
			return nil
		}
		return fmt.Errorf("got the error %w", err)
	})
}

func (p poolerTest) runLockout(t *testing.T) {
	const (
		certificates = "hostssl all all 10.77.0.8/29 cert"
		remedy       = "with the network of the database hosts"
		pooler       = "ferryman desired set --yes --wait database.pooler.enabled="
	)
	p.during(t, labHosts, func() {
		p.mustFail(t, "n1", setAccess("host all all 10.77.0.8/29 reject", admitsTheTest), "10.77.0.8/29 reject", remedy)
		p.runBlock(t, "n1", setAccess(admitsTheTest, "host all all all reject"))
	}).expectNoError(t)

	p.runBlock(t, "n1", pooler+"false\n"+setAccess(certificates, admitsTheTest))
	p.mustFail(t, "n1", pooler+"true", certificates, remedy)
	p.awaitOutput(t, "n1", "status", remedy)
	p.runBlock(t, "n1", setAccess("hostssl shop shop 10.77.0.8/29 scram-sha-256", certificates, admitsTheTest))
	for _, host := range labHosts {
		p.awaitLogin(t, host, true)
	}
}

func (p poolerTest) runRulesWithoutAgent(t *testing.T) {
	r := p.awaitHealthy(t)
	host, primary := harness.Replicas(r)[0], harness.PrimaryHost(r)
	set := func(rule string) { p.runBlock(t, primary, strings.Replace(setAccess(rule), "--wait", "", 1)) }
	start := p.runUndoable(t, host, "systemctl stop ferryman", "systemctl start ferryman")
	set("hostssl shop shop 192.0.2.0/24 scram-sha-256")
	p.awaitLogin(t, host, false)
	set(admitsTheTest)
	p.awaitLogin(t, host, true)

	p.awaitOffer(t, host, true)
	p.run(t, host, "systemctl stop ferryman-pooler")
	if offersPooler(host) {
		t.Error("/pooler reports a stopped pooler as working")
	}
	p.run(t, host, "systemctl start ferryman-pooler")
	p.awaitOffer(t, host, true)
	start()
}

// runPlainReboot reboots a replica's host and the primary's, neither in a turn.
func (p poolerTest) runPlainReboot(t *testing.T) {
	r := p.awaitHealthy(t)
	for _, host := range []string{harness.Replicas(r)[0], harness.PrimaryHost(r)} {
		p.during(t, without(labHosts, host), func() {
			p.run(t, host, "systemd-run -q --on-active=1 --timer-property=AccuracySec=100ms systemctl reboot")
			p.awaitOffer(t, host, false)
			withdrawn := time.Now()
			p.awaitHandOver(t, without(labHosts, host)[0], host)
			p.commitDuringStop(t, host)
			if notice := time.Since(withdrawn); notice < 2*time.Second {
				t.Errorf("load balancers had only %s to notice", notice)
			}
			p.awaitOffer(t, host, true)
			p.awaitHealthy(t)
		}).expectNoError(t)
	}
}

// awaitHandOver waits until, as one host sees it, the other is not the primary.
func (p poolerTest) awaitHandOver(t *testing.T, witness, host string) {
	t.Helper()
	p.run(t, witness, fmt.Sprintf("timeout 60 sh -c 'while grep -Eq \"^(%s|%s):\" /run/ferryman/pooler/target; do sleep 0.05; done'",
		host, addressOf(host)))
}
