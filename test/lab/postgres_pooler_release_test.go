//go:build lab

package lab

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// TestPoolerFromRelease upgrades a cluster whose poolers are those of 0.7.0, and then patches
// PgBouncer.
func TestPoolerFromRelease(t *testing.T) {
	p := poolerTest{majorTest: newMajorTest(t)}
	for _, host := range labHosts {
		p.copy(t, host, "/srv/released.deb", os.Getenv("FERRYMAN_RELEASED_DEB"))
	}
	p.installPackages(t, "apt-get install -y --no-upgrade postgresql-15 ./released.deb pgbouncer")
	const health = " --health-listen :8008"
	p.quickStart(t, "ferryman quickstart orders --pooler"+health, func(string) string { return "ferryman quickstart --join n1" + health })
	p.createShop(t)
	const upgrade = aptKeep + "./ferryman_*.deb; systemctl restart ferryman"
	first := harness.Replicas(p.awaitHealthy(t))[0]
	p.runLoggingEvents(t,
		scenario{"mixed agents", func(t *testing.T) {
			p.runBlock(t, first, upgrade+" ferryman-pooler")
			p.awaitOffer(t, first, true)
			p.awaitHealthy(t)
			p.during(t, labHosts, func() { p.ferryman(t, first, "switchover --yes "+first) }).expectNoError(t)
			p.awaitOutput(t, first, "review", "as a superuser")
		}},
		scenario{"all agents", func(t *testing.T) {
			run := p.restartsInTurn(t, func() {
				for _, host := range without(labHosts, first) {
					p.runBlock(t, host, upgrade)
					p.awaitHealthy(t)
				}
			})
			if run.byHost[first] > 0 {
				t.Errorf("the change of the lookup has failed clients: %v", errors.Join(run.errors...))
			}
			for _, host := range labHosts {
				if p.keepsSetting(t, p.mustConnect(t, host)) {
					t.Errorf("the pooler on %s does not reset sessions", host)
				}
			}
		}},
		scenario{"consent", func(t *testing.T) {
			p.mustFail(t, "n1", "ferryman review", model.PoolerVulnerability)
			p.runBlock(t, "n1", "ferryman desired set --yes --wait "+acceptVulnerability)
			p.awaitOutput(t, "n1", "review | grep -c ^pooler || true", "^0")
		}},
		scenario{"patched PgBouncer", func(t *testing.T) {
			p.restartsInTurn(t, func() {
				p.ferryman(t, "n1", "freeze")
				p.onAll(t, aptInstall+"--reinstall pgbouncer")
				p.awaitOutput(t, "n1", "review | grep -c 'pooler on .* needs a restart' || true", "^3")
				p.ferryman(t, "n1", "unfreeze")
			})
		}},
	)
}

// restartsInTurn runs work, and waits until all poolers are up to date. No transaction may be
// interrupted, and no two poolers may be out of service together.
func (p poolerTest) restartsInTurn(t *testing.T, work func()) pooledRun {
	t.Helper()
	run := p.during(t, labHosts, func() {
		work()
		harness.Wait{Timeout: majorTimeout, Interval: harness.Slow.Interval}.Until(t, "the poolers are up to date", func() error {
			if away := slices.DeleteFunc(slices.Clone(labHosts), offersPooler); len(away) > 1 {
				t.Errorf("the poolers on %v take no clients", away)
			}
			r, err := p.report(t.Context())
			for _, n := range r.View.Nodes {
				if s := n.Status.Pooler; !s.TakesClients() || !s.Resets || s.SuperuserLookup || s.Outdated != "" {
					return fmt.Errorf("the pooler on %s is %+v", n.Status.Name, s)
				}
			}
			return err
		})
	})
	if run.interrupted > 0 {
		t.Errorf("%d transactions were interrupted: %v", run.interrupted, errors.Join(run.errors...))
	}
	return run
}
