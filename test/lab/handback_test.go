//go:build lab

package lab

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	goredis "github.com/redis/go-redis/v9"

	"ferryman/agent/config"
	"ferryman/test/internal/harness"
)

// rowStore writes and reads numbered rows on one host.
type rowStore interface {
	put(ctx context.Context, n int) error
	rows(ctx context.Context) ([]int, error)
}

type postgresRows struct {
	address, password string
	conn              *pgx.Conn
}

func (p *postgresRows) connect(ctx context.Context) (err error) {
	if p.conn == nil || p.conn.IsClosed() {
		p.conn, err = pgx.Connect(ctx, "postgres://ferryman:"+strings.ReplaceAll(p.password, " ", "%20")+
			"@"+p.address+"/postgres?sslmode=prefer")
	}
	return err
}

func (p *postgresRows) put(ctx context.Context, n int) error {
	err := p.connect(ctx)
	if err == nil {
		_, err = p.conn.Exec(ctx, fmt.Sprintf("create table if not exists kept (n int); insert into kept values (%d)", n))
	}
	return err
}

func (p *postgresRows) rows(ctx context.Context) (all []int, err error) {
	if err = p.connect(ctx); err == nil {
		err = p.conn.QueryRow(ctx, "select array_agg(n) from kept").Scan(&all)
	}
	return all, err
}

type redisRows struct{ *goredis.Client }

func (r redisRows) put(ctx context.Context, n int) error { return r.RPush(ctx, "kept", n).Err() }

func (r redisRows) rows(ctx context.Context) (all []int, err error) {
	err = r.LRange(ctx, "kept", 0, -1).ScanSlice(&all)
	return all, err
}

func openPostgresRows(port int, password string) func(string) rowStore {
	return func(host string) rowStore {
		return &postgresRows{address: addressOf(host) + ":" + strconv.Itoa(port), password: password}
	}
}

func openRedisRows(port int, password string) func(string) rowStore {
	return func(host string) rowStore {
		return redisRows{goredis.NewClient(&goredis.Options{
			Addr: addressOf(host) + ":" + strconv.Itoa(port), Password: password, MaxRetries: -1,
		})}
	}
}

// handBackTest is one of the clusters of a lab, with a client that tries to write to every host.
type handBackTest struct {
	labCluster
	unit, primary string
	open          func(host string) rowStore

	mu       sync.Mutex
	accepted map[string][]int // by host
	refused  []error          // errors from the primary
}

func (s labCluster) instanceFlag() string { return config.Instance(s.instance).Flag() }

// startWrites waits until the cluster is healthy, and starts one writer for each host.
func (c *handBackTest) startWrites(t *testing.T) {
	t.Helper()
	c.primary, c.accepted = harness.PrimaryHost(c.awaitHealthy(t)), map[string][]int{}
	var writers sync.WaitGroup
	t.Cleanup(writers.Wait)
	for i, host := range labHosts {
		writers.Go(func() {
			store := c.open(host)
			for n := i; t.Context().Err() == nil; n += len(labHosts) {
				ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
				err := store.put(ctx, n)
				cancel()
				c.mu.Lock()
				if err == nil {
					c.accepted[host] = append(c.accepted[host], n)
				} else if host == c.primary {
					c.refused = append(c.refused, err)
				}
				c.mu.Unlock()
				time.Sleep(200 * time.Millisecond) // the rate of the load
			}
		})
	}
}

// acceptSwitchover adjusts the expectations after a planned switchover: all rows so far must be on
// the new primary, and earlier failed writes are ignored.
func (c *handBackTest) acceptSwitchover(t *testing.T) {
	t.Helper()
	primary := harness.PrimaryHost(c.awaitHealthy(t))
	c.mu.Lock()
	defer c.mu.Unlock()
	c.accepted = map[string][]int{primary: slices.Concat(slices.Collect(maps.Values(c.accepted))...)}
	c.primary, c.refused = primary, nil
}

// verify waits for a new write, and then for every acknowledged row on every host.
func (c *handBackTest) verify(t *testing.T, when string) {
	t.Helper()
	written := func() []int {
		c.mu.Lock()
		defer c.mu.Unlock()
		return slices.Clone(c.accepted[c.primary])
	}
	before := len(written())
	harness.Slow.Until(t, c.unit+" accepts a write "+when, func() error {
		if len(written()) == before {
			return errors.New("not yet")
		}
		return nil
	})
	want := written()
	for _, host := range labHosts {
		store := c.open(host)
		harness.Slow.Until(t, fmt.Sprintf("%s on %s has all %d rows %s", c.unit, host, len(want), when), func() error {
			got, err := store.rows(t.Context())
			if i := slices.IndexFunc(want, func(n int) bool { return !slices.Contains(got, n) }); i >= 0 {
				return errors.Join(err, fmt.Errorf("row %d is missing", want[i]))
			}
			return err
		})
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if writable := slices.Sorted(maps.Keys(c.accepted)); !slices.Equal(writable, []string{c.primary}) {
		t.Fatalf("%s %s: writes were accepted by %v; want only %s", c.unit, when, writable, c.primary)
	}
	t.Logf("%s %s: %d rows on every host; %d writes failed", c.unit, when, len(want), len(c.refused))
}

func (c *handBackTest) expectNoFailedWrite(t *testing.T) {
	t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.refused) > 0 {
		t.Errorf("%s: %d writes failed, the first with: %v", c.unit, len(c.refused), c.refused[0])
	}
}

func (c *handBackTest) invocations(t *testing.T) (all []string) {
	t.Helper()
	for _, host := range labHosts {
		all = append(all, c.run(t, host, "systemctl show --value -p InvocationID "+c.unit))
	}
	return all
}

// nothingIsLeft fails if a host has a held package or one of Ferryman's files, other than the
// backups' key.
const nothingIsLeft = `test -z "$(apt-mark showhold; ls -d /var/lib/ferryman* /run/ferryman* 2>/dev/null)"
	test -z "$(find /etc/ferryman \( ! -type d -o -empty \) ! -name encryption-key 2>/dev/null)"
	test -z "$(find /etc/systemd /etc/polkit-1 -name '*ferryman*')"`

func handBackCommands(t *testing.T) (dryRun, handBack, purge string) {
	t.Helper()
	blocks := guideBlocks(t, "operations/hand-back.md", "Procedure")
	return blocks[0], blocks[1], inSrv + blocks[2]
}

// handBack runs the manual's `ferryman hand-back` commands on each host, but not the purge. The
// third host must succeed without a quorum, because the other two have left by then.
func (c *handBackTest) handBack(t *testing.T, first string) {
	t.Helper()
	dryRun, handBack, _ := handBackCommands(t)
	selected := strings.NewReplacer("ferryman hand-back", "ferryman hand-back"+c.instanceFlag()).Replace
	others := without(labHosts, first)
	for _, host := range labHosts {
		t.Logf("%s:\n%s", host, c.run(t, host, selected(dryRun)))
	}
	if c.currentReport(t).State.Unmanaged != nil {
		t.Error("a dry run has paused the cluster")
	}
	c.run(t, first, selected(handBack))
	harness.Slow.Until(t, "a resume is refused", func() error {
		out, err := c.try(others[0], "sh", "-c", "ferryman resume --force"+c.instanceFlag())
		if err == nil {
			t.Fatalf("the cluster was resumed without %s: %s", first, out)
		} else if !strings.Contains(out, "hand-back` has begun") {
			return errors.New(out)
		}
		return nil
	})
	for _, host := range others {
		c.run(t, host, selected(handBack))
	}
	if out := c.run(t, first, selected(handBack)); !strings.Contains(out, "no changes made") {
		t.Errorf("a repeated hand-back printed: %s", out)
	}
}

// bootstrapInstance runs the second and third blocks of a guide for a named instance.
func (s labCluster) bootstrapInstance(t *testing.T, first, others string) {
	t.Helper()
	s.run(t, labHosts[0], first)
	for _, host := range labHosts[1:] {
		s.run(t, host, strings.ReplaceAll(others, "TOKEN", s.ferryman(t, labHosts[0], "certs token 2>/dev/null"+s.instanceFlag())))
	}
}

const noRolloutWaits = "rollout: {canary: 0, minHealthy: 1s}"

// Two clusters share the hosts, as the manual describes. `ferryman hand-back` makes each standalone
// under writes. The databases must survive the removal of the package and a reboot.
func TestTwoClustersAreHandedBack(t *testing.T) {
	s := newPostgresCluster(t)
	s.logUnitsOnFailure(t)
	guide := setupGuide(t, "New cluster")
	every := strings.NewReplacer("apt-get install", "apt-get install --no-upgrade",
		"{mode: automatic}}", "{mode: automatic}, durability: required, parameters: {work_mem: 7MB, max_connections: '55'},\n"+
			"  access: ['local all postgres peer', 'host all all samenet scram-sha-256']}\nbackups: {repository: {path: /shared/backups}}",
		"\nferryman setup", "\ninstall -d -o postgres /shared/backups /etc/ferryman/backup\n"+
			"echo 'the key of these backups' | install -o postgres -m 600 /dev/stdin /etc/ferryman/backup/encryption-key\n"+
			"echo 'backups: {directories: [/shared/backups]}' >/etc/ferryman/agent.d/backups.yaml\nferryman setup",
	).Replace(guide[0])
	s.bootstrap(t, every, guide[1], guide[2])
	orders := &handBackTest{labCluster: s.labCluster, unit: instance, open: openPostgresRows(5432, ownerPassword)}
	orders.startWrites(t)

	cache := &handBackTest{labCluster: s.labCluster, unit: "redis-server@cache", open: openRedisRows(6380, ownerPassword)}
	cache.instance = "cache"
	guide = guideBlocks(t, "start/instances.md", "Add a cluster")
	// Declaring a release makes the instance's installer run and hold the packages.
	s.onAll(t, inSrv+strings.Replace(withoutTLS(guide[0]), "{mode: automatic}}", "{mode: automatic}, version: 7.0.15-u10, parameters: {maxmemory: 77mb}}\n"+
		"releases: {redis/7.0.15-u10: {package: {name: redis-server, version: '"+newerRedis+"'}}}\n"+noRolloutWaits, 1)+
		"echo redis-server >packages; chmod 644 packages agent.yaml; chmod 755 . ..")
	cache.bootstrapInstance(t, guide[1], guide[2])
	cache.ferryman(t, harness.PrimaryHost(cache.awaitHealthy(t)), "switchover --instance cache")
	s.run(t, "n1", "runuser -u postgres -- ferryman nodes; runuser -u redis -- ferryman nodes --instance cache")
	s.mustFail(t, "n1", "runuser -u postgres -- ferryman freeze --instance cache", "not permitted")
	s.mustFail(t, "n1", "runuser -u redis -- ferryman freeze", "not permitted")
	cache.startWrites(t)
	s.awaitBackups(t, "the first backup", hasBackup)
	s.onAll(t, "systemctl is-active ferryman ferryman@cache; apt-mark showhold | grep -x redis-tools")
	s.run(t, cache.primary, `grep '"armed":true' /run/ferryman@cache/guard/state.json`)
	s.run(t, "n2", `/var/lib/dpkg/info/ferryman.postinst configure 0.1.0
		ls /run/ferryman-restart-required /run/ferryman-restart-required@cache`)
	started := slices.Concat(orders.invocations(t), cache.invocations(t))

	orders.handBack(t, orders.primary)
	cache.awaitHealthy(t)
	cache.handBack(t, harness.Replicas(cache.currentReport(t))[0])
	_, _, purge := handBackCommands(t)
	s.onAll(t, purge+nothingIsLeft+"\ntest -s /etc/ferryman/backup/encryption-key")
	archives := func(when string) {
		t.Helper()
		segment := s.mustSQL(t, orders.primary, "insert into kept values (-1)", "select pg_walfile_name(pg_switch_wal())")
		s.awaitSQL(t, orders.primary, "select last_archived_wal >= '"+segment+"' from pg_stat_archiver")
		s.run(t, orders.primary, "ls /shared/backups/archive/orders/*/*/"+segment+"*")
		s.awaitSQL(t, orders.primary, `select current_setting('archive_command') ~ '^/usr/bin/pgbackrest '
			and current_setting('synchronous_standby_names') <> ''
			and (select count(*) = 2 from pg_stat_replication where sync_state <> 'async')`)
		for _, host := range labHosts {
			s.awaitSQL(t, host, `select current_setting('work_mem') = '7MB' and current_setting('max_connections') = '55'
				and not exists (select from pg_replication_slots where not active)
				and not exists (select from pg_file_settings where error is not null)`)
			s.run(t, host, "REDISCLI_AUTH='"+ownerPassword+"' redis-cli -p 6380 config get maxmemory | grep -x 80740352")
		}
		orders.verify(t, when)
		cache.verify(t, when)
	}
	archives("after the purge")
	orders.expectNoFailedWrite(t)
	cache.expectNoFailedWrite(t)
	if now := slices.Concat(orders.invocations(t), cache.invocations(t)); !slices.Equal(now, started) {
		t.Errorf("a database was restarted: %v, before %v", now, started)
	}

	s.rebootAll(t, labHosts...)
	orders.verify(t, "after the reboot")
	archives("after the reboot")
	s.run(t, orders.primary, guideBlocks(t, "operations/hand-back.md", "What changes")[0])
}

// `ferryman hand-back` fails halfway on the primaries, whose hosts then reboot. Redis uses Debian's
// unit and configuration file. PostgreSQL keeps its data in the agent's directory, and its unit
// cannot start the server without Ferryman.
func TestHandBackIsInterrupted(t *testing.T) {
	s := newPostgresCluster(t)
	s.logUnitsOnFailure(t)
	for _, host := range labHosts {
		s.copyPackage(t, host)
		s.put(t, host, map[string]string{
			"/srv/agent.yaml": `join: ["n1:7440"]
source: {file: /etc/ferryman/desired.yaml}
database: {engine: redis, address: "ADDRESS:6379", data_dir: /var/lib/redis, config_file: /etc/redis/redis.conf,
  password_file: /etc/ferryman/password, supervisor: systemd, unit: redis-server}`,
			"/etc/ferryman/desired.yaml": "{cluster: cache, nodes: 3, database: {engine: redis, tls: {managed: false}, failover: {mode: automatic}}}",
			"/etc/ferryman/password":     ownerPassword,
			"/etc/ferryman/instances/orders/agent.yaml": `node: {listen: ":7441"}
join: ["n1:7441"]
source: {file: /etc/ferryman/instances/orders/desired.yaml}
database: {engine: postgresql, address: "ADDRESS:5433", username: ferryman, password_file: /etc/ferryman/password,
  supervisor: systemd, unit: postgres-orders}`,
			"/etc/ferryman/instances/orders/desired.yaml": "{cluster: orders, nodes: 3, database: {engine: postgresql, tls: {managed: false}, failover: {mode: automatic}}}",
			"/etc/systemd/system/postgres-orders.service": "[Service]\nUser=postgres\nExecStart=/bin/false\n",
		})
	}
	s.onAll(t, inSrv+"systemctl disable --now postgresql; "+installStopped("redis-server ./ferryman_*.deb")+
		"\ncat agent.yaml >/etc/ferryman/agent.yaml; ferryman setup; ferryman setup --instance orders")
	cache := &handBackTest{labCluster: s.labCluster, unit: "redis-server", open: openRedisRows(6379, ownerPassword)}
	cache.bootstrapInstance(t, "runuser -u redis -- ferryman init cache; systemctl enable --now ferryman",
		"echo 'TOKEN' | runuser -u redis -- ferryman join; systemctl enable --now ferryman")
	orders := &handBackTest{labCluster: s.labCluster, unit: "postgres-orders", open: openPostgresRows(5433, ownerPassword)}
	orders.instance = "orders"
	orders.bootstrapInstance(t, "runuser -u postgres -- ferryman init orders --instance orders; systemctl enable --now ferryman@orders",
		"echo 'TOKEN' | runuser -u postgres -- ferryman join --instance orders; systemctl enable --now ferryman@orders")
	if host := harness.PrimaryHost(cache.awaitHealthy(t)); host == harness.PrimaryHost(orders.awaitHealthy(t)) {
		cache.ferryman(t, host, "switchover") // so that each primary's host also has a replica
	}
	cache.startWrites(t)
	orders.startWrites(t)
	primaries := slices.Compact([]string{cache.primary, orders.primary})
	replica := labHosts[slices.IndexFunc(labHosts, func(h string) bool { return !slices.Contains(primaries, h) })]

	// Removing the package leaves both databases running as cluster members.
	out := s.run(t, replica, "dpkg --remove ferryman 2>&1; ls /etc/systemd/system/*.d/60-ferryman@orders.conf; ! pgrep -x ferryman")
	if !strings.Contains(out, "ferryman@orders: this node is, or may be, still a member") {
		t.Errorf("the removal of a member's package: %s", out)
	}
	s.run(t, replica, "dpkg --install /srv/ferryman_*.deb; systemctl start ferryman ferryman@orders")
	cache.awaitHealthy(t)
	orders.awaitHealthy(t)

	for _, c := range []*handBackTest{cache, orders} {
		// A read-only drop-in directory makes the command fail after it has written the database's
		// files, but before it has changed the unit.
		out := s.run(t, c.primary, "d=/etc/systemd/system/"+c.unit+".service.d; mount --bind -o ro $d $d\n"+
			"ferryman hand-back --yes"+c.instanceFlag()+" 2>&1 || :; umount $d")
		if !strings.Contains(out, "hand-back is incomplete") || !strings.Contains(out, "50-standalone.conf") {
			t.Fatalf("%s: the command was not interrupted: %s", c.unit, out)
		}
		t.Log(out)
		c.verify(t, "after the interruption")
		c.expectNoFailedWrite(t)
		// The reboot also hits a replica of each paused cluster. Enable the unit on all hosts with
		// add-wants, because PostgreSQL's has no [Install] section.
		s.onAll(t, "systemctl add-wants multi-user.target "+c.unit+".service")
	}
	s.rebootAll(t, primaries...)
	for _, c := range []*handBackTest{cache, orders} {
		c.verify(t, "after a reboot in between")
		for _, host := range labHosts {
			// A rebooted replica needs --force: its agent may not learn of the hand-back before the
			// quorum is lost.
			force := map[bool]string{true: " --force"}[host != c.primary && slices.Contains(primaries, host)]
			t.Log(s.run(t, host, "ferryman hand-back --yes"+force+c.instanceFlag()))
		}
	}
	_, _, purge := handBackCommands(t)
	s.onAll(t, purge+"test ! -e /var/lib/ferryman; test -L /var/lib/ferryman@orders/db")
	s.run(t, replica, "dpkg --install /srv/ferryman_*.deb; mkdir -p /etc/ferryman/instances/orders; "+
		"FERRYMAN_PURGE=force dpkg --purge ferryman; test -L /var/lib/ferryman@orders/db")
	cache.verify(t, "after the purge")
	orders.verify(t, "after the purge")
	s.rebootAll(t, labHosts...)
	s.onAll(t, "rm -r /var/lib/ferryman@orders; systemctl restart postgres-orders")
	cache.verify(t, "after the reboot")
	orders.verify(t, "after the reboot")
}
