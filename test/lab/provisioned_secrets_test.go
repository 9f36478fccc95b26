//go:build lab

package lab

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/internal/testing/s3test"
	"ferryman/internal/wait"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

const (
	providerAddress = "10.77.0.1:8053"
	providerToken   = "token-of-the-provider"
	providerTTL     = time.Minute
	// providerDelay exceeds the default of dns.timeout.
	providerDelay = 12 * time.Second
	// superuserLogin follows a password.
	superuserLogin = ` psql -h 127.0.0.1 -U ferryman postgres -c 'select 1'`
	// callProvider completes the manual's hook.
	callProvider = `exec 3<>/dev/tcp/10.77.0.1/8053
{ echo "$token"; cat; } >&3
read -r answer <&3
echo "$answer"; [ "$answer" = ok ]
`
)

// slowProvider is a DNS provider that needs a token and a long TTL, and is slow to serve a change.
// It includes the application's caching resolver.
type slowProvider struct {
	mu             sync.Mutex
	served, cached map[string][]string
	expires        map[string]time.Time
}

func startSlowProvider(t *testing.T) *slowProvider {
	p := &slowProvider{served: map[string][]string{}, cached: map[string][]string{}, expires: map[string]time.Time{}}
	listener, err := net.Listen("tcp", providerAddress)
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	t.Cleanup(func() {
		listener.Close()
		running.Wait()
	})
	running.Go(func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			running.Go(func() {
				defer conn.Close()
				_ = conn.SetDeadline(time.Now().Add(2 * providerDelay))
				fmt.Fprintln(conn, p.update(t.Context(), bufio.NewReader(conn)))
			})
		}
	})
	return p
}

func (p *slowProvider) update(ctx context.Context, in *bufio.Reader) (answer string) {
	var u struct {
		TTL     float64
		Records []struct {
			Name      string
			Addresses []string
		}
	}
	if token, _ := in.ReadString('\n'); token != providerToken+"\n" {
		return "wrong token"
	} else if json.NewDecoder(in).Decode(&u) != nil || u.TTL < providerTTL.Seconds() {
		return "invalid TTL"
	}
	wait.Sleep(ctx, providerDelay)
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, r := range u.Records {
		p.served[r.Name] = r.Addresses
	}
	return "ok"
}

func (p *slowProvider) lookUp(_ context.Context, name string) ([]string, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Now().After(p.expires[name]) || p.cached[name] == nil {
		p.cached[name], p.expires[name] = p.served[name], time.Now().Add(providerTTL)
	}
	return p.cached[name], nil
}

// query runs a statement on a new connection, and returns the first column.
func (p *slowProvider) query(ctx context.Context, url, sql string) (values []string, err error) {
	config, err := parseLibpqURL(url)
	if err != nil {
		return nil, err
	}
	config.LookupFunc = p.lookUp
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

// TestProvisionedSecrets follows docs/security/rotation.md while the former primary's host is down,
// with two invited colleagues, a slow DNS provider and a restored API server.
func TestProvisionedSecrets(t *testing.T) {
	s := newProvisionedCluster(t, "orders")
	provider, bucket := startSlowProvider(t), s3test.Start(t, clientsAddress)
	const settings = "/run/lab/.template/etc/ferryman/agent.d"
	if err := errors.Join(os.MkdirAll(settings, 0o755),
		os.WriteFile(settings+"/lab.yaml", []byte("cluster: {dead_after: 15m}\n"), 0o644)); err != nil {
		t.Fatal(err)
	}
	s.put(t, "api", map[string]string{"/srv/s3-ca.pem": bucket.CA, "/srv/dns-token": providerToken + "\n",
		"/srv/hook": guideBlocks(t, "availability/hooks.md", "DNS hook")[0] + callProvider})
	withKey := func(id, secret string) string {
		return fmt.Sprintf("export AWS_ACCESS_KEY_ID=%s AWS_SECRET_ACCESS_KEY=%s\n", id, secret)
	}
	guide := func(section string) string { return guideBlocks(t, "security/rotation.md", section)[0] }
	enable := strings.NewReplacer("example-backups", s3test.Bucket, "https://s3.eu-west-1.amazonaws.com", bucket.Endpoint,
		"eu-west-1\n", s3test.Region+" --path-style").Replace(guide("The S3 key"))
	create := "ferryman clusters create orders --login login.json --engine postgresql --template small --zones a,b,c " +
		"--set rollout.bake=1s --set rollout.minHealthy=1s --dns-zone " + dnsZone + " --dns-hook hook --dns-key-file dns-token " +
		"--ca-file s3-ca.pem --backups " + strings.TrimPrefix(enable, "ferryman backups enable ")
	s.setUpServer(t, "/usr/local/bin/provisioner")
	s.mustFail(t, "api", withKey("id", "secret")+"AWS_SESSION_TOKEN=token "+create, "temporary")
	s.operate(t, withKey(s3test.AccessKeyID, s3test.SecretAccessKey)+create)
	s.operate(t, "ferryman app create shop --driver pgx-direct >shop.url")

	caFile := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(caFile, []byte(s.file(t, "orders-ca.pem")), 0o600); err != nil {
		t.Fatal(err)
	}
	url := strings.Replace(s.file(t, "shop.url"), "orders-ca.pem", caFile, 1)
	if !strings.Contains(url, "sslmode=verify-full") || !strings.Contains(url, "orders-all.") {
		t.Fatalf("%s does not verify the server, or lacks the members' name", url)
	}
	harness.Slow.Until(t, "all members are published", func() error {
		provider.mu.Lock()
		defer provider.mu.Unlock()
		if all := provider.served["orders-all."+dnsZone]; len(all) < 3 {
			return fmt.Errorf("only %v are", all)
		}
		return nil
	})
	if _, err := provider.query(t.Context(), url, "create table orders (n int primary key)"); err != nil {
		t.Fatal(err)
	}
	stopWrites := s.startWrites(t, func(ctx context.Context, row int) error {
		_, err := provider.query(ctx, url, fmt.Sprintf("insert into orders values (%d)", row))
		return err
	})
	// undisturbed fails the test unless every write succeeds while do runs.
	undisturbed := func(do func()) {
		t.Helper()
		s.awaitWrite(t)
		before := s.written()
		do()
		s.awaitWrite(t)
		var rows []int
		for row := range s.written() {
			if _, old := before[row]; !old {
				rows = append(rows, row)
			}
		}
		if failed := slices.Max(rows) - slices.Min(rows) + 1 - len(rows); failed > 0 {
			t.Errorf("%d writes have failed", failed)
		}
	}

	access := guideBlocks(t, "fleet/many-clusters.md", "Giving a colleague access")
	s.operate(t, access[0])
	s.operate(t, as("alice")+access[1]+"ferryman backups create")
	s.operate(t, as("bob")+strings.Replace(access[1], "alice", "bob", 1)+"ferryman review; ferryman backups list | grep -i full")
	s.mustFail(t, "api", as("bob")+"ferryman rotate password", "read-only")
	undisturbed(func() {
		s.operate(t, guide("The cluster's key for commands from outside"))
		s.operate(t, "ferryman rotate cluster-key >fingerprint\n"+as("alice")+
			`ferryman operators; ferryman context | grep -F -e "$(cat fingerprint)"`)
		s.operate(t, guide("The superuser's password"))
		s.operate(t, guide("The administrator's token"))
		s.loseServer(t)
		s.restoreServer(t)
	})
	s.operate(t, as("alice")+"ferryman rotate cluster-key")
	// The restored server knows the operators again, but not the viewers.
	s.mustFail(t, "api", as("bob")+"ferryman backups list", "token")
	s.operate(t, "ferryman operators invite bob --read-only >bob.json\n"+as("bob")+"ferryman context import --replace bob.json; ferryman backups list")

	down, failed := harness.PrimaryHost(s.awaitReplaced(t)), time.Now()
	s.lab(t, "kill", down)
	harness.Slow.ForReport(t, "another host is the primary", s.status, harness.Holds(func(r model.Report) bool {
		return harness.PrimaryHost(r) != down && r.Writes.CanCommit()
	}))
	s.awaitWrite(t)
	if downtime := s.downtimeSince(failed); downtime > providerTTL/2 {
		t.Errorf("the write downtime was %s, so the application has waited for DNS", downtime)
	}
	t.Logf("the failover's write downtime was %s", s.downtimeSince(failed))
	oldPassword := s.file(t, "orders-password")
	undisturbed(func() {
		s.operate(t, strings.Repeat(guide("The superuser's password"), 2))
		s.mustFail(t, "api", withKey("second-id", "second-secret")+enable, "does not work", "nothing was changed")
		bucket.ReplaceKey("second-id", "second-secret")
		s.mustFail(t, "api", enable, "failed")
		s.operate(t, withKey("second-id", "second-secret")+enable)
		s.lab(t, "start", down)
		s.awaitReplaced(t)
		s.operate(t, "ferryman desired set nodes=4 --wait")
		s.awaitReplaced(t)
	})
	for _, host := range s.hosts(t) {
		s.run(t, host, "grep -q second-secret /etc/ferryman/backup/s3-secret-access-key; PGPASSWORD="+s.file(t, "orders-password")+superuserLogin)
		s.mustFail(t, host, "PGPASSWORD="+oldPassword+superuserLogin, "password authentication failed")
		if log := s.run(t, host, "journalctl -q -o cat"); strings.Contains(log, "second-secret") || strings.Contains(log, providerToken) {
			t.Errorf("the journal of %s has a secret", host)
		}
	}
	harness.Slow.Until(t, "the host that was down is the primary", func() error {
		if out, err := s.try("api", "ferryman", "switchover", down, "--yes"); err != nil {
			return errors.New(out)
		}
		return nil
	})
	s.awaitWrite(t)
	stopWrites()
	s.operate(t, "ferryman backups create; ferryman backups verify; ferryman status")
	read := func(ctx context.Context) ([]string, error) { return provider.query(ctx, url, "table orders") }
	s.checkRows(t, read)

	// A replacement from the backups has the last password, and the hook with its token.
	old, password := s.hosts(t), s.file(t, "orders-password")
	s.lab(t, append([]string{"kill"}, old...)...)
	s.awaitOutput(t, "api", "clusters orders", "stale|critical")
	s.operate(t, withKey("second-id", "second-secret")+"rm orders-password\n"+
		strings.TrimSpace(s.guide(t, "Replace a lost cluster")[0])+" --yes --accept lost-writes")
	for _, host := range s.hosts(t) {
		if !slices.Contains(old, host) {
			s.run(t, host, "PGPASSWORD="+password+superuserLogin)
		}
	}
	s.mustFail(t, "api", as("alice")+"ferryman operators", "context add NAME --fingerprint")
	s.operate(t, `known=$(ferryman context | awk 'END {print $NF}'); `+as("alice")+
		`ferryman context add orders --fingerprint="$known"; ferryman operators`)
	provider.mu.Lock()
	clear(provider.cached) // instead of waiting for the TTL
	provider.mu.Unlock()
	s.checkRows(t, read)
}
