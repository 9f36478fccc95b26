package pgbouncer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/internal/wait"
	"ferryman/model"
)

// tend runs the keeper as Run would, until the test ends.
func (p *tenantTest) tend(t *testing.T) {
	p.await(t, serves)
	ctx, cancel := context.WithCancel(context.Background())
	var task sync.WaitGroup
	d := p.d
	task.Go(func() {
		defer p.k.watcher.close()
		for ; ctx.Err() == nil; wait.Sleep(ctx, watchInterval/10) {
			p.k.watch(context.WithoutCancel(ctx))
			p.k.follow(context.WithoutCancel(ctx), &d)
		}
	})
	t.Cleanup(func() { cancel(); task.Wait() })
}

// awaitAnswer waits until a query on the server has the wanted result.
func (p *tenantTest) awaitAnswer(t *testing.T, sql, want string) {
	t.Helper()
	until(t, func() error {
		if got := mustAsk(t, p.admin, sql); got != want {
			return fmt.Errorf("%s: got %s, want %s; the sessions are %s", sql, got, want,
				mustAsk(t, p.admin, "select usename, application_name, count(*) from pg_stat_activity where usename <> '' group by 1, 2"))
		}
		return nil
	})
}

// crowd starts clients that repeat a query until stop. In the database postgres, lockAll blocks it.
func (p *tenantTest) crowd(t *testing.T, options string, clients int) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var tasks sync.WaitGroup
	for range clients {
		tasks.Go(func() {
			conn, err := p.connect(t, options)
			for err == nil && ctx.Err() == nil {
				err = conn.Exec(t.Context(), "select pg_advisory_xact_lock_shared(1), pg_sleep(0.05)").Close()
			}
			if err != nil {
				t.Errorf("%s: %v", options, err)
			}
		})
	}
	return func() { cancel(); tasks.Wait() }
}

const (
	lockAll, unlockAll = "select pg_advisory_lock(1)", "select pg_advisory_unlock_all()"
	countClients       = "select count(*) from pg_stat_activity where usename in ('shop', 'reports')"
)

func TestTenantsShareTheConnections(t *testing.T) {
	p := newTenantTest(t)
	p.d.AdmitsLookup, p.d.Self = true, p.d.Target
	for _, scenario := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"quiet tenants", p.checkQuietTenants}, {"busy tenants", p.checkBusyTenants}, {"slow tenants", p.checkSlowTenants},
		{"limits", p.checkLimits}, {"limit under load", p.checkLimitUnderLoad}, {"failed reset", p.checkFailedReset},
		{"abandoned queries", p.checkAbandonedQueries}, {"changed settings", p.checkChangedSettings},
		{"full disk", p.checkFullDisk}, {"a second host", p.checkSecondHost}, {"lost primary", p.checkLostPrimary},
	} {
		if !t.Run(scenario.name, scenario.run) {
			return
		}
	}
}

func (p *tenantTest) checkQuietTenants(t *testing.T) {
	p.tend(t)
	for i := range 30 {
		mustAsk(t, p.admin, fmt.Sprintf("create role quiet%d login password 'secret'", i))
		mustAsk(t, p.mustConnect(t, fmt.Sprintf("user=quiet%d", i)), "select")
	}
	mustAsk(t, p.admin, lockAll)
	defer p.crowd(t, "dbname=postgres", 40)()
	defer mustAsk(t, p.admin, unlockAll)
	p.awaitAnswer(t, "select count(*) from pg_locks where not granted", "40")
}

// checkBusyTenants has one tenant take all connections before another arrives.
func (p *tenantTest) checkBusyTenants(t *testing.T) {
	p.tend(t)
	share := p.k.evenShare(p.d)
	defer p.crowd(t, "", 100)()
	p.awaitAnswer(t, fmt.Sprintf("select (%s) between %d and %d", countClients, share*4/5, share), "t")
	defer p.crowd(t, "user=reports", 100)()
	p.awaitAnswer(t, fmt.Sprintf("select count(*) = 2 and bool_and(n between %d and %d) from (%s group by usename) c (n)",
		share*2/5, (share+1)/2, countClients), "t")
}

// checkSlowTenants has tenants whose statements do not end, in the same database and in another.
func (p *tenantTest) checkSlowTenants(t *testing.T) {
	mustAsk(t, p.admin, "select pg_terminate_backend(pid, 60000) from pg_stat_activity where usename in ('shop', 'reports')")
	p.tend(t)
	const sleeping = "select count(*) from pg_stat_activity where wait_event = 'PgSleep'"
	defer p.awaitAnswer(t, sleeping, "0")
	for i, tenant := range []string{"", "user=reports dbname=postgres"} {
		var clients []*pgconn.PgConn
		for range 80 {
			clients = append(clients, p.mustConnect(t, tenant))
		}
		for _, c := range clients {
			c.Exec(context.Background(), "select pg_sleep(600)")
			defer c.Conn().Close()
		}
		p.awaitAnswer(t, fmt.Sprintf("select (%s) > %d", sleeping, p.k.evenShare(p.d)*(5+i)/7), "t")
		for _, other := range []string{"user=reports", "dbname=postgres", "user=quiet0"} {
			mustAsk(t, p.mustConnect(t, other+" connect_timeout=30"), "select")
		}
	}
	p.awaitAnswer(t, fmt.Sprintf("select (%s) <= %d", countClients, p.k.evenShare(p.d)), "t")
}

// checkFailedReset cancels a reset that waits for a lock.
func (p *tenantTest) checkFailedReset(t *testing.T) {
	p.tend(t)
	first, second := p.mustConnect(t, "dbname=postgres"), p.mustConnect(t, "dbname=postgres")
	mustAsk(t, first, "begin; set app.tenant = 1; create temp table own (); commit and chain")
	schema := mustAsk(t, first, "select pg_my_temp_schema()::regnamespace")
	locker, err := p.d.connectAsAgent(t.Context(), p.d.Target)
	if err != nil {
		t.Fatal(err)
	}
	defer locker.Close(t.Context())
	mustAsk(t, locker, "begin; lock "+schema+".own in access share mode")
	mustAsk(t, first, "commit")
	p.awaitAnswer(t, "select pg_cancel_backend(pid) from pg_locks where not granted", "t")
	mustAsk(t, locker, "commit")
	if got := mustAsk(t, second, "select current_setting('app.tenant', true)"); got != "" {
		t.Errorf("another client has the setting %s", got)
	}
	p.awaitAnswer(t, "select count(*) from pg_stat_activity where state = 'idle in transaction (aborted)'", "0")
}

func (p *tenantTest) checkLimits(t *testing.T) {
	p.d.RoleLimits, p.d.DatabaseLimits = map[string]int{"reports": 2}, map[string]int{"postgres": 5}
	defer func() { p.d.RoleLimits, p.d.DatabaseLimits = nil, nil }()
	mustAsk(t, p.admin, "select pg_terminate_backend(pid, 60000) from pg_stat_activity where usename in ('shop', 'reports')")
	p.tend(t)
	mustAsk(t, p.admin, lockAll)
	defer p.crowd(t, "user=reports dbname=postgres", 10)()
	defer mustAsk(t, p.admin, unlockAll)
	p.awaitPools(t, "reports 2 10")
	defer p.crowd(t, "dbname=postgres", 10)()
	defer mustAsk(t, p.admin, unlockAll)
	p.awaitPools(t, "shop 3 10")
}

func (p *tenantTest) checkLimitUnderLoad(t *testing.T) {
	defer p.crowd(t, "", 20)()
	defer func() { p.d.DatabaseLimits = nil }()
	for _, limit := range []int{15, 6} {
		p.d.DatabaseLimits = map[string]int{"shop": limit}
		t.Run(fmt.Sprint(limit), func(t *testing.T) {
			p.tend(t)
			p.awaitAnswer(t, "select count(*) from pg_stat_activity where datname = 'shop'", fmt.Sprint(limit))
		})
	}
}

// awaitPools waits for a pool with the given role, busy connections and clients.
func (p *tenantTest) awaitPools(t *testing.T, want string) {
	t.Helper()
	until(t, func() error {
		pools, err := p.k.listPools(t.Context())
		for _, pool := range pools {
			linked := 0
			for _, c := range pool.Clients {
				if c.Backend != 0 && c.Waiting == 0 && strings.HasPrefix(c.Address, "127.0.0.1:") {
					linked++
				}
			}
			if fmt.Sprint(pool.Role, " ", pool.Busy, len(pool.Clients)) == want && linked == pool.Busy {
				return nil
			}
		}
		return errors.Join(err, fmt.Errorf("got %+v, want %s", pools, want))
	})
}

func (p *tenantTest) checkAbandonedQueries(t *testing.T) {
	p.tend(t)
	mustAsk(t, p.admin, lockAll)
	defer mustAsk(t, p.admin, unlockAll)
	const blocked = "select count(*) from pg_locks where not granted"
	direct, err := p.d.connect(t.Context(), p.d.Target, "reports", "secret", "postgres")
	if err != nil {
		t.Fatal(err)
	}
	pooled := p.mustConnect(t, "dbname=postgres")
	for _, conn := range []*pgconn.PgConn{direct, pooled} {
		conn.Exec(t.Context(), "select pg_advisory_xact_lock(1)")
	}
	p.awaitAnswer(t, blocked, "2")
	direct.Conn().Close()
	pooled.Conn().Close()
	p.awaitAnswer(t, "select usename from pg_stat_activity where wait_event = 'advisory'", "reports")
}

// awaitSetting waits until a client has a setting. With a nil client, each attempt has a new one.
func (p *tenantTest) awaitSetting(t *testing.T, client *pgconn.PgConn, name, want string) {
	t.Helper()
	until(t, func() (err error) {
		conn := client
		if conn == nil || conn.IsClosed() {
			if conn, err = p.connect(t, ""); err != nil {
				return err
			}
			defer conn.Close(t.Context())
		}
		rows, err := query(t.Context(), conn, "select current_setting('"+name+"') as value")
		if err == nil && rows[0]["value"] != want {
			err = fmt.Errorf("%s is %s, want %s", name, rows[0]["value"], want)
		}
		return err
	})
}

func (p *tenantTest) checkChangedSettings(t *testing.T) {
	p.tend(t)
	old := p.mustConnect(t, "")
	mustAsk(t, old, "select")
	mustAsk(t, p.admin, "alter role shop set timezone = 'Asia/Tokyo'; alter role shop set work_mem = '7MB'")
	p.awaitSetting(t, nil, "timezone", "Asia/Tokyo")
	p.awaitSetting(t, nil, "work_mem", "7MB")
	backend := mustAsk(t, old, "select pg_backend_pid()")
	if err := p.k.renew(t.Context()); err != nil {
		t.Fatal(err)
	}
	p.awaitAnswer(t, "select count(*) from pg_stat_activity where pid = "+backend, "0")
	mustAsk(t, old, "select")
}

func (p *tenantTest) checkFullDisk(t *testing.T) {
	p.tend(t)
	const name = "default_transaction_read_only"
	for _, value := range []string{"on", "off"} {
		old := p.mustConnect(t, "")
		mustAsk(t, old, "select")
		mustAsk(t, p.admin, "alter system set "+name+" = "+value)
		mustAsk(t, p.admin, "select pg_reload_conf()")
		p.awaitSetting(t, old, name, value)
		p.awaitSetting(t, nil, name, value)
	}
}

func (p *tenantTest) checkSecondHost(t *testing.T) {
	second := &tenantTest{d: p.d, k: &keeper{dir: t.TempDir(), log: slog.New(slog.DiscardHandler)}, admin: p.admin}
	t.Cleanup(second.k.stop)
	p.d.Members = []string{p.d.Target, "127.0.0.2:5432"}
	second.d.Members, second.d.Self, second.d.Listen = p.d.Members, p.d.Members[1], "127.0.0.2"
	p.tend(t)
	second.tend(t)
	even := p.k.evenShare(p.d)
	stop := p.crowd(t, "", 100)
	p.awaitAnswer(t, fmt.Sprintf("select (%s) between %d and %d", countClients, even*4/3, even*2), "t")
	stopSecond := p.crowd(t, "host=127.0.0.2 user=reports", 100)
	p.awaitAnswer(t, fmt.Sprintf("select count(*) = 2 and bool_and(n between %d and %d) from (%s group by usename) c (n)",
		even*4/5, even, countClients), "t")
	stop()
	stopSecond()

	// A load balancer gives the cancel request to the other pooler.
	conn := p.mustConnect(t, "")
	sleeping := conn.Exec(t.Context(), "select pg_sleep(100)")
	p.awaitAnswer(t, "select count(*) from pg_stat_activity where wait_event = 'PgSleep'", "1")
	other, err := p.mustConnect(t, "host=127.0.0.2").Hijack()
	if err != nil {
		t.Fatal(err)
	}
	other.PID, other.SecretKey = conn.PID(), conn.SecretKey()
	canceler, err := pgconn.Construct(other)
	if err == nil {
		defer canceler.Close(t.Context())
		err = canceler.CancelRequest(t.Context())
	}
	if got, _ := errors.AsType[*pgconn.PgError](sleeping.Close()); err != nil || got == nil || got.Code != "57014" {
		t.Errorf("the statement has ended with %v, and its cancellation with %v", got, err)
	}
}

// forward relays connections to the server, and drops all that arrives once lost is set.
func (p *tenantTest) forward(t *testing.T, lost *atomic.Bool) (address string) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var tasks sync.WaitGroup
	t.Cleanup(func() { listener.Close(); tasks.Wait() })
	relay := func(from, to net.Conn) {
		defer context.AfterFunc(t.Context(), func() { from.Close() })()
		defer to.Close()
		for buffer := make([]byte, 1<<14); ; {
			n, err := from.Read(buffer)
			if err != nil {
				return
			} else if !lost.Load() {
				_, _ = to.Write(buffer[:n]) // the other direction notices an error
			}
		}
	}
	target := p.d.Target
	tasks.Go(func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			if server, err := net.Dial("tcp", target); err == nil {
				tasks.Go(func() { relay(client, server) })
				tasks.Go(func() { relay(server, client) })
			}
		}
	})
	return listener.Addr().String()
}

// checkLostPrimary changes the target while all lookups hang on the former one.
func (p *tenantTest) checkLostPrimary(t *testing.T) {
	var lost atomic.Bool
	next, login := p.d.Target, p.loginOf("")
	p.d.Target = p.forward(t, &lost)
	ctx, cancel := context.WithCancel(t.Context())
	var logins sync.WaitGroup
	defer logins.Wait()
	defer cancel()
	burst := func() {
		for range 3 * lookupConnections {
			logins.Go(func() {
				if conn, err := pgconn.Connect(ctx, login); err == nil {
					conn.Close(ctx)
				}
			})
		}
	}
	p.await(t, func(model.PoolerStatus) bool {
		burst()
		logins.Wait()
		pools, _ := p.k.process.run(ctx, p.k.dir, "SHOW POOLS") // the next attempt may succeed
		return slices.ContainsFunc(pools, func(r row) bool { return r["user"] == LookupRole && r.number("sv_idle") == lookupConnections })
	})
	lost.Store(true)
	burst()
	p.await(t, func(s model.PoolerStatus) bool { return s.LongestWait >= model.Duration(2*time.Second) })

	p.d.Target = next
	p.tend(t)
	patient, giveUp := context.WithTimeout(ctx, p.d.MaxWait.Std()/2)
	defer giveUp()
	conn, err := pgconn.Connect(patient, login)
	if err != nil {
		t.Fatalf("a later login: %v", err)
	}
	defer conn.Close(ctx)
	mustAsk(t, conn, "select")
}
