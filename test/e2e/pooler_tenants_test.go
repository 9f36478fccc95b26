//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"ferryman/demo/sandbox"
	"ferryman/internal/wait"
	"ferryman/model"
	"ferryman/test/internal/harness"
	"ferryman/test/internal/random"
)

// TestPoolerTenants runs 100 tenants through all three poolers. None may see another's state, or an
// error outside a failover, and together they must stay within the budget.
func TestPoolerTenants(t *testing.T) {
	actions := map[string]func(*tenantCluster, *testing.T){
		"calm": (*tenantCluster).awaitWork, "switchover": (*tenantCluster).switchOver, "failover": (*tenantCluster).failOver,
		"end": (*tenantCluster).end,
	}
	random.Series{
		Names: strings.Fields("calm switchover switchover failover"), Rounds: 1, Last: "end",
		Defaults: random.Options{Seed: 1, Actions: "all"}, Command: `scripts/lab/test -v "pooler tenants"`,
		Begin: func(t *testing.T) func(*testing.T, string, int, *rand.Rand) {
			c := newTenantCluster(t, random.SeedOf(t))
			return func(t *testing.T, name string, _ int, _ *rand.Rand) {
				actions[name](c, t)
				c.report(t)
			}
		},
	}.Run(t)
}

// tenantCluster is a cluster whose tenants are at work.
type tenantCluster struct {
	driverCluster
	tenants []*tenant
	stop    func()

	mu       sync.Mutex
	failing  bool // errors are expected
	pausing  bool // a cancel request may have no effect, so that its statement outlasts the drain
	done     map[string]int
	problems []string
	peak     int
}

func newTenantCluster(t *testing.T, seed uint64) *tenantCluster {
	c := &tenantCluster{driverCluster: newDriverCluster(t, true), done: map[string]int{}}
	const rule = "hostssl all all samenet scram-sha-256"
	c.Doc.Database.Access = []string{rule}
	c.publish(t)
	c.awaitWith(t, harness.Slow, "the rollout has ended", harness.Holds(func(r model.Report) bool {
		return strings.Contains(r.State.Complete[model.PartDatabase].Target.Parameters[model.ParameterAccess], rule)
	}))
	c.administer(t, "postgres", "create role shop login password 'secret'", "create database shop owner shop")
	var poolers []string
	for _, host := range driverHosts {
		poolers = append(poolers, c.lan.address(host))
	}
	for id := range 100 { // half share a role, a quarter have their own, and a quarter also their own database
		one := &tenant{id: id, role: "shop", database: "shop", password: "secret", poolers: poolers, rng: rand.New(rand.NewPCG(seed, uint64(id)))}
		if id%2 == 1 {
			one.role = one.schema()
			c.administer(t, "postgres", "create role "+one.role+" login password 'secret'")
		}
		if id%4 == 3 {
			one.database = one.schema()
			c.administer(t, "postgres", "create database "+one.database+" strategy file_copy")
		}
		c.administer(t, one.database, fmt.Sprintf("create schema %s authorization %s create table items (tenant int, n int)", one.schema(), one.role))
		c.tenants = append(c.tenants, one)
	}
	c.awaitFailoverReady(t)
	ctx, cancel := context.WithCancel(context.Background())
	var tasks sync.WaitGroup
	c.stop = func() { cancel(); tasks.Wait() }
	t.Cleanup(c.stop)
	tasks.Go(func() { c.watchBudget(ctx) })
	for _, one := range c.tenants {
		tasks.Go(func() { one.work(ctx, c.record) })
	}
	c.awaitWork(t)
	return c
}

// connectToPrimary logs in as the superuser.
func (c *tenantCluster) connectToPrimary(ctx context.Context, database string) (*pgx.Conn, error) {
	return pgx.Connect(ctx, fmt.Sprintf("host=%s,%s,%s port=7001 user=postgres password=%s dbname=%s target_session_attrs=primary connect_timeout=5",
		c.lan.address("n1"), c.lan.address("n2"), c.lan.address("n3"), sandbox.PostgresPassword, database))
}

// administer returns the first value of the last statement, if it has one.
func (c *tenantCluster) administer(t *testing.T, database string, statements ...string) (value string) {
	t.Helper()
	conn, err := c.connectToPrimary(t.Context(), database)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	for _, sql := range statements {
		results, err := conn.PgConn().Exec(t.Context(), sql).ReadAll()
		if err != nil {
			t.Fatalf("%s: %v", sql, err)
		} else if rows := results[0].Rows; len(rows) > 0 {
			value = string(rows[0][0])
		}
	}
	return value
}

// record counts the outcome of a tenant's operation.
func (c *tenantCluster) record(one *tenant, operation string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case err == nil:
		c.done[operation]++
		one.succeeded++
	case (c.failing || c.pausing && operation == "cancel") && isOutage(err):
		c.done["interrupted"]++
	default:
		c.problems = append(c.problems, fmt.Sprintf("%s tenant %d, %s: %v", time.Now().Format("15:04:05.000"), one.id, operation, err))
	}
}

func (c *tenantCluster) report(t *testing.T) {
	c.mu.Lock()
	defer c.mu.Unlock()
	t.Logf("at most %d server connections; so far %v", c.peak, c.done)
	if c.peak = 0; len(c.problems) > 0 {
		t.Errorf("%d problems:\n%s", len(c.problems), strings.Join(c.problems[:min(20, len(c.problems))], "\n"))
	}
}

// watchBudget counts the poolers' connections on the primary.
func (c *tenantCluster) watchBudget(ctx context.Context) {
	const count = `select count(*), (current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int) * 4 / 5
		from pg_stat_activity join pg_roles r on r.oid = usesysid where not rolsuper and backend_type = 'client backend'`
	for ; ctx.Err() == nil; wait.Sleep(ctx, 100*time.Millisecond) {
		conn, err := c.connectToPrimary(ctx, "postgres")
		if err != nil {
			continue // there is no primary
		}
		for within := time.Now(); err == nil; wait.Sleep(ctx, 100*time.Millisecond) {
			var used, budget int
			attempt, cancel := context.WithTimeout(ctx, 3*time.Second)
			err = conn.QueryRow(attempt, count).Scan(&used, &budget)
			cancel()
			c.mu.Lock()
			if c.peak = max(c.peak, used); used <= budget {
				within = time.Now()
			} else if time.Since(within) > 5*time.Second {
				c.problems, within = append(c.problems, fmt.Sprintf("for 5 s, the poolers have had more than %d connections; now %d", budget, used)), time.Now()
			}
			c.mu.Unlock()
		}
		conn.Close(ctx)
	}
}

// awaitWork waits until every tenant has completed some more operations.
func (c *tenantCluster) awaitWork(t *testing.T) {
	t.Helper()
	before := map[*tenant]int{}
	harness.Slow.Until(t, "every tenant is served", func() (err error) {
		c.mu.Lock()
		defer c.mu.Unlock()
		for _, one := range c.tenants {
			if _, seen := before[one]; !seen {
				before[one] = one.succeeded
			}
			if one.succeeded < before[one]+5 {
				err = fmt.Errorf("tenant %d is not; the problems are %.1000s", one.id, strings.Join(c.problems, "\n"))
			}
		}
		return err
	})
}

func (c *tenantCluster) switchOver(t *testing.T) {
	c.awaitFailoverReady(t)
	c.set(&c.pausing, true)
	defer c.set(&c.pausing, false)
	c.ferryman("switchover --yes")
	c.awaitWork(t)
}

func (c *tenantCluster) set(field *bool, value bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	*field = value
}

// failOver cuts the primary's host off, with its pooler, and requires all tenants to go on.
func (c *tenantCluster) failOver(t *testing.T) {
	host := harness.PrimaryHost(c.awaitFailoverReady(t))
	c.set(&c.failing, true)
	c.isolate(t, host)
	c.killHost(t, host)
	c.await(t, "another primary", harness.Holds(func(r model.Report) bool {
		return r.State.Primary.History != "" && harness.PrimaryHost(r) != host
	}))
	c.awaitWork(t)
	c.lan.heal(t)
	c.startHost(t, host)
	c.awaitFailoverReady(t)
	c.awaitWork(t)
	c.set(&c.failing, false)
	c.awaitWork(t)
}

// end stops the tenants, and compares their tables with what they were told.
func (c *tenantCluster) end(t *testing.T) {
	c.stop()
	for _, one := range c.tenants { // its pool may have logged in just before a promotion
		if err := one.connect(t.Context()); err != nil || one.conn.PgConn().ParameterStatus("in_hot_standby") != "off" {
			t.Errorf("tenant %d is not told that it has a primary (%v)", one.id, err)
		}
		one.disconnect()
	}
	for _, operation := range tenantOperations {
		if c.done[operation.name] == 0 {
			t.Errorf("no operation %q has succeeded", operation.name)
		}
	}
	for _, one := range c.tenants {
		rows := strings.Fields(c.administer(t, one.database, "select string_agg(tenant || ':' || n, ' ') from "+one.schema()+".items"))
		if slices.ContainsFunc(rows, func(row string) bool { return !strings.HasPrefix(row, fmt.Sprint(one.id, ":")) }) ||
			slices.ContainsFunc(one.acknowledged, func(n int) bool { return !slices.Contains(rows, fmt.Sprint(one.id, ":", n)) }) {
			t.Errorf("tenant %d has the rows %v, and has written %v", one.id, rows, one.acknowledged)
		}
	}
	harness.Slow.Until(t, "the abandoned queries have ended", func() error {
		if n := c.administer(t, "postgres", "select count(*) from pg_stat_activity where wait_event = 'PgSleep'"); n != "0" {
			return fmt.Errorf("%s remain", n)
		}
		return nil
	})
}
