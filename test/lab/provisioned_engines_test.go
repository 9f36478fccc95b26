//go:build lab

package lab

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5/pgconn"
	goredis "github.com/redis/go-redis/v9"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

var replacements = flag.Int("replacements", 3, "how many hosts TestProvisionedPostgreSQL replaces, at least")

// TestProvisionedPostgreSQL boots its hosts with cloud-init.
func TestProvisionedPostgreSQL(t *testing.T) {
	s := newProvisionedCluster(t, "orders")
	commands := s.guide(t, "Create the cluster")[0]
	if n := strings.Count(commands, "\n"); n > 4 {
		t.Errorf("the guide has %d commands, but promises four", n)
	}
	s.operate(t, commands)
	query, _ := s.application(t)
	read := func(ctx context.Context) ([]string, error) { return query(ctx, "table orders") }
	if _, err := query(t.Context(), "create table orders (n int primary key)"); err != nil {
		t.Fatal(err)
	}
	stopWrites := s.startWrites(t, func(ctx context.Context, row int) error {
		_, err := query(ctx, fmt.Sprintf("insert into orders values (%d)", row))
		return err
	})
	if got, err := query(t.Context(), "show shared_buffers"); err != nil || got[0] != "512MB" {
		t.Errorf("shared_buffers: got %v, %v; want a quarter of a host's memory", got, err)
	}
	s.checkNoSecretsAreLeft(t)
	s.operate(t, quickRollouts)

	// Each round replaces the primary's host after a failure, and then all hosts.
	for replaced := 0; replaced < *replacements; {
		s.replaceByFailure(t, harness.PrimaryHost(s.awaitReplaced(t)))
		replaced += 1 + s.replaceByTemplate(t, fmt.Sprint("large-", replaced))
		s.awaitWrite(t)
		s.checkRows(t, read)
	}
	s.awaitCleanReview(t)

	stopWrites()
	s.operate(t, "ferryman backups create >backup")
	if _, err := query(t.Context(), "drop table orders"); err != nil {
		t.Fatal(err)
	}
	s.operate(t, "ferryman restore --yes --to $(cat backup)")
	s.checkRows(t, read)

	s.operate(t, "ferryman backups create")
	replace := strings.TrimSpace(s.guide(t, "Replace a lost cluster")[0])
	s.mustFail(t, "api", replace+" --yes", "--accept lost-writes")
	replace += " --accept lost-writes"
	s.mustFail(t, "api", replace, "--yes")
	s.mustFail(t, "api", replace+" --yes", "accepts writes")
	primary, old := harness.PrimaryHost(s.awaitReplaced(t)), s.hosts(t)
	for _, host := range without(old, primary) {
		s.lab(t, "kill", host)
	}
	s.awaitOutput(t, "api", "clusters orders", "stale|critical")
	s.operate(t, replace+" --yes")
	s.checkRows(t, read)
	s.awaitCleanReview(t)
	if hosts := s.hosts(t); len(hosts) != 2*len(old) {
		t.Errorf("got the hosts %v; want %v and as many new ones", hosts, old)
	}
	s.mustFail(t, primary, "ferryman status --api-server https://api:7480 --cluster orders --token-file /etc/ferryman/api-token "+
		"--ca-file /etc/ferryman/api-server-ca.pem", "token")
}

// TestProvisionedVersions has an image with a newer PostgreSQL than the cluster pins. Later, the
// repository no longer has the pinned version either.
func TestProvisionedVersions(t *testing.T) {
	s := newProvisionedCluster(t, "orders")
	older, newer := postgresCluster{s.labCluster}.availableVersions(t)
	pin := func(v debVersion) []string {
		return []string{"database.version=" + v.number(),
			fmt.Sprintf("'releases.postgresql/%s={package: {name: postgresql-15, version: %q}}'", v.number(), v)}
	}
	expect := func(v debVersion) {
		for _, host := range s.hosts(t) {
			if got := s.run(t, host, "dpkg-query -W -f '${Version}' postgresql-15"); got != string(v) {
				t.Errorf("%s has %s, want %s", host, got, v)
			}
		}
	}
	const upgrade = aptInstall + "postgresql-15"
	beforeJoining(t, upgrade)
	s.setUpServer(t, "/usr/local/bin/provisioner")
	s.operate(t, strings.Split(s.guide(t, "Create the cluster")[0], "\n")[1]+
		" --set rollout.bake=1s --set rollout.minHealthy=1s --set "+strings.Join(pin(older), " --set "))
	expect(older)

	beforeJoining(t, `cd /srv/packages; perl -00 -ni -e "print unless /^Package: postgresql-15$$/m && /^Version: `+older.number()+
		`/m" Packages; apt-get update; `+upgrade)
	lost := harness.Replicas(s.awaitReplaced(t))[0]
	s.lab(t, "kill", lost)
	replacementWait.ForReport(t, "a new host has joined", s.status, harness.Holds(func(r model.Report) bool {
		_, joined := r.State.Member("orders-n4")
		return joined
	}))
	s.operate(t, "ferryman desired set --wait "+strings.Join(pin(newer), " "))
	s.awaitReplaced(t, lost)
	expect(newer)
}

// application returns a function that runs a query on a new connection, with the URL that the guide
// has saved, and one that fetches the operator's CA file again.
func (s *provisionedCluster) application(t *testing.T) (query func(context.Context, string) ([]string, error), trust func()) {
	caFile := filepath.Join(t.TempDir(), "ca.pem")
	trust = func() {
		if err := os.WriteFile(caFile, []byte(s.file(t, "orders-ca.pem")), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	trust()
	url := strings.Replace(s.file(t, "shop.url"), "orders-ca.pem", caFile, 1)
	if !strings.Contains(url, "sslmode=verify-full") {
		t.Errorf("%s does not verify the server", url)
	}
	query = func(ctx context.Context, sql string) (values []string, err error) {
		config, err := parseLibpqURL(url)
		if err != nil {
			return nil, err
		}
		config.LookupFunc = labResolver.LookupHost
		conn, err := pgconn.ConnectConfig(ctx, config)
		if err != nil {
			return nil, err
		}
		defer conn.Close(ctx)
		result := conn.ExecParams(ctx, sql, nil, nil, nil, nil).Read()
		for _, row := range result.Rows {
			values = append(values, string(row[0]))
		}
		return values, result.Err
	}
	return query, trust
}

// checkNoSecretsAreLeft checks that the user data have no secret but a ticket, and that the server
// forgets the first hosts' secrets.
func (s *provisionedCluster) checkNoSecretsAreLeft(t *testing.T) {
	t.Helper()
	secrets := []string{s.file(t, s.name+"-backup-key"), s.file(t, s.name+"-password"),
		s.run(t, "api", "cat /var/lib/ferryman-api-server/tokens/*.token")}
	for _, host := range s.hosts(t) {
		userData := s.run(t, host, "test ! -e /var/lib/ferryman-join; cat /var/lib/cloud/seed/nocloud/user-data")
		for _, secret := range secrets {
			if strings.Contains(userData, secret) {
				t.Errorf("the user data of %s contain a secret", host)
			}
		}
	}
	harness.Slow.Until(t, "the server has forgotten the secrets and tickets", func() error {
		if record := s.run(t, "api", "cat /var/lib/ferryman-api-server/hosts/setups/*"); strings.Contains(record, `"secrets"`) ||
			strings.Contains(record, `"tickets"`) {
			return errors.New("it has some")
		}
		return nil
	})
}

func (s *provisionedCluster) awaitCleanReview(t *testing.T, flags ...string) {
	t.Helper()
	harness.Slow.Until(t, "the review is clean", func() error {
		if out, err := s.try("api", append([]string{"ferryman", "review"}, flags...)...); err != nil {
			return errors.New(out)
		}
		return nil
	})
}

// labResource replaces the example's host.tf.
const labResource = `resource "terraform_data" "host" {
  input = jsonencode({ operation = "remove", name = var.name })
  provisioner "local-exec" {
    command     = "printenv ORDER | /usr/local/bin/provisioner"
    environment = { ORDER = jsonencode({ operation = "create", name = var.name, template = var.template, userData = var.userData }) }
  }
  provisioner "local-exec" {
    when    = destroy
    command = "echo '${self.input}' | /usr/local/bin/provisioner"
  }
}
`

// TestProvisionedRedis uses the example for OpenTofu. Its hosts have no database, and run their
// user data with a shell.
func TestProvisionedRedis(t *testing.T) {
	s := newProvisionedCluster(t, "cache")
	s.copy(t, "api", "/usr/local/bin/tofu", os.Getenv("FERRYMAN_TOFU"))
	s.run(t, "api", "cp -r /usr/share/doc/ferryman/examples/provisioners/opentofu /opt; chmod 755 /usr/local/bin/tofu /opt/opentofu/provisioner")
	s.put(t, "api", map[string]string{"/opt/opentofu/host.tf": labResource})
	s.setUpServer(t, "/opt/opentofu/provisioner")
	create := strings.TrimSpace(s.guide(t, "Redis and NDB Cluster")[0])
	s.mustFail(t, "api", create+" --template broken", "could not be created")
	s.operate(t, create)
	s.operate(t, create) // changes nothing
	s.awaitCleanReview(t)
	s.checkNoSecretsAreLeft(t)

	authorities := x509.NewCertPool()
	authorities.AppendCertsFromPEM([]byte(s.file(t, "cache-ca.pem")))
	const name = "cache." + dnsZone
	options := goredis.Options{Addr: name + ":6379", Password: s.file(t, "cache-password"), MaxRetries: -1,
		Dialer: (&tls.Dialer{NetDialer: &net.Dialer{Resolver: labResolver}, Config: &tls.Config{RootCAs: authorities}}).DialContext}
	connect := func() *goredis.Client {
		own := options
		return goredis.NewClient(&own)
	}
	var idle atomic.Bool
	stopWrites := s.startWrites(t, func(ctx context.Context, row int) error {
		if idle.Load() {
			return errIdle
		}
		client := connect()
		defer client.Close()
		return client.SAdd(ctx, "rows", row).Err()
	})
	s.operate(t, quickRollouts)
	s.replaceByFailure(t, harness.Replicas(s.awaitReplaced(t))[0]) // a failover could lose writes
	s.replaceByTemplate(t, "large")
	s.awaitWrite(t)
	read := func(ctx context.Context) ([]string, error) {
		client := connect()
		defer client.Close()
		return client.SMembers(ctx, "rows").Result()
	}
	s.checkRows(t, read)

	// Replication is asynchronous, so the rows get time to reach the survivor.
	idle.Store(true)
	survivor := harness.Replicas(s.awaitReplaced(t))[0]
	lost := without(s.hosts(t), survivor)
	s.lab(t, append([]string{"kill"}, lost...)...)
	idle.Store(false)
	s.recoverWithout(t, lost...)
	s.checkRows(t, read)
	s.awaitCleanReview(t)

	stopWrites()
	s.operate(t, "ferryman backups create")
	s.lab(t, append([]string{"kill"}, s.hosts(t)...)...)
	s.awaitOutput(t, "api", "clusters cache", "stale|critical")
	s.operate(t, "rm cache-password; ferryman clusters create cache --from-backups --yes --accept lost-writes")
	s.checkRows(t, read)
}

func TestProvisionedNDB(t *testing.T) {
	s := newProvisionedCluster(t, "ledger")
	releases := &ndbCluster{releases: os.Getenv("FERRYMAN_NDB_RELEASES")}
	releases.runLocally(t, `cd "$0"; cp ndb-`+guideVersion+`.tar.gz /run/lab/.shared/ndb.tar.gz; [ ! -d runtime ] || cp -r runtime /run/lab/.shared/
		mkdir -p "/run/lab/.template$0" /run/lab/.template/etc/ferryman/agent.d; ln -s /shared/runtime "/run/lab/.template$0/"
		echo 'cluster: {reassign_after: 1m}' >/run/lab/.template/etc/ferryman/agent.d/lab.yaml`)
	s.setUpServer(t, "/usr/local/bin/provisioner")
	create := strings.NewReplacer("https://files.example.com/ndb.tar.xz", "file:///shared/ndb.tar.gz", "ndb.tar.xz", "/shared/ndb.tar.gz").
		Replace(strings.TrimSpace(s.guide(t, "Redis and NDB Cluster")[1]))
	s.operate(t, create+" --set 'database.roles.data.parameters={"+smallDataNode+"}' "+
		"--set database.roles.sql.parameters.innodb_buffer_pool_size=32M")
	s.awaitCleanReview(t)
	hostOf := func(r model.Report, role string) string {
		return harness.NameOf(r, r.State.Topology.OfRole(role)[0].Node)
	}

	account := strings.Replace(guideBlocks(t, "ndb/getting-started.md", "Connecting")[0], "/mysql-cluster-*/", "/", 1)
	s.run(t, hostOf(s.awaitReplaced(t), "sql"), account)
	config := mysql.NewConfig()
	config.User, config.Passwd, config.Net, config.Addr = "app", "another password", "tcp", "ledger-all."+dnsZone+":3306"
	config.TLSConfig = "preferred"
	config.DialFunc = (&net.Dialer{Resolver: labResolver, Timeout: 4 * time.Second}).DialContext
	connector, err := mysql.NewConnector(config)
	if err != nil {
		t.Fatal(err)
	}
	db := sql.OpenDB(connector)
	t.Cleanup(func() { db.Close() })
	db.SetMaxIdleConns(0)
	s.startWrites(t, func(ctx context.Context, row int) error {
		_, err := db.ExecContext(ctx, fmt.Sprintf("INSERT INTO shop.orders VALUES (%d)", row))
		return err
	})
	s.operate(t, quickRollouts)
	runScenarios(t,
		scenario{"failure", func(t *testing.T) {
			s.loseServer(t)
			s.restoreServer(t)
			s.replaceByFailure(t, hostOf(s.awaitReplaced(t), "data"))
		}},
		scenario{"template", func(t *testing.T) { s.replaceByTemplate(t, "large") }},
		scenario{"quorum", func(t *testing.T) {
			// One after the other, so that NDB's arbitration keeps the database up.
			r, lost := s.awaitReplaced(t), []string{}
			for _, role := range []string{"data", "sql"} {
				hosts := r.State.Topology.OfRole(role)
				voter := hosts[slices.IndexFunc(hosts, func(p model.Placement) bool { return r.View.Raft[p.Node] == model.Voter })]
				lost = append(lost, voter.Host)
				s.lab(t, "kill", voter.Host)
				s.awaitWrite(t)
			}
			s.recoverWithout(t, lost...)
		}})
	s.awaitWrite(t)
	s.checkRows(t, func(ctx context.Context) (values []string, err error) {
		rows, err := readRows(ctx, db, "shop.orders")
		for row := range rows {
			values = append(values, fmt.Sprint(row))
		}
		return values, err
	})
	s.operate(t, "ferryman backups create") // the new data hosts have the key
}
