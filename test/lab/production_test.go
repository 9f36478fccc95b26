//go:build lab

package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/internal/wait"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// spareHost replaces a dead host, under its name.
const spareHost = "n4"

// productionTest runs docs/start/quick-start.md and docs/postgresql/tls.md on any Debian release.
type productionTest struct {
	labCluster
	caFile string

	mu    sync.Mutex
	url   string
	rows  []int
	fails []error
}

func productionPage(t *testing.T, section string) []string {
	t.Helper()
	blocks := guideBlocks(t, "start/quick-start.md", section)
	for i, block := range blocks {
		blocks[i] = strings.NewReplacer("chown postgres /mnt/backups\n", "", "/mnt/backups", "/shared/backups").Replace(withoutMetapackage(block))
	}
	return blocks
}

// withoutMetapackage adapts a command to the images, which have the versioned package, but not the
// one that depends on it.
func withoutMetapackage(command string) string {
	return strings.Replace(command, " postgresql ", " postgresql-common ", 1)
}

// requireReplica returns the command that makes every commit wait for a replica.
func requireReplica(t *testing.T) string {
	t.Helper()
	return guideBlocks(t, "availability/durability.md", "Synchronous replication")[0]
}

// productionCommands returns the commands that follow the creation of a cluster in the manual.
func productionCommands(t *testing.T) string {
	t.Helper()
	return requireReplica(t) + productionPage(t, "Turn on backups")[0] + productionPage(t, "Connect an application")[0] +
		guideBlocks(t, "availability/clients.md", "HAProxy")[0]
}

func TestProductionGuide(t *testing.T) {
	s, all := &productionTest{labCluster: newLabCluster(t), caFile: filepath.Join(t.TempDir(), "ca.pem")}, labHosts
	s.logUnitsOnFailure(t)
	create := productionPage(t, "Create the cluster")
	// The images have pgBackRest, so it is removed unless the guide asks for it.
	s.installPackages(t, "apt-mark auto pgbackrest\n"+create[0]+"\napt-mark showauto pgbackrest | xargs -r dpkg -r")
	labHosts = without(all, spareHost)
	t.Cleanup(func() { labHosts = all })
	s.run(t, "n1", "install -d -o postgres /shared/backups")
	s.quickStart(t, create[1], func(host string) string { return strings.Replace(create[2], "--zone b", "--zone "+host, 1) })
	s.run(t, "n2", quickRollouts)
	s.refusePlaintext(t)
	s.mustFail(t, "n2", "ferryman backups enable /shared/backups/missing", "does not exist") // and publishes nothing
	s.mustFail(t, "n2", "ferryman backups enable /var/lib/ferryman", "not shared")
	s.runClusterCommands(t)
	s.awaitCleanReview(t)
	s.refusePlaintext(t)
	s.awaitOutputOnAll(t, localPsql+"'show shared_buffers'", "512MB")
	s.awaitVerifiedReplication(t)

	s.trust(t, s.run(t, "n2", "cat /srv/orders-ca.pem"))
	s.url = strings.Replace(s.run(t, "n2", "cat /srv/shop.url"), "orders-ca.pem", s.caFile, 1)
	if err := s.exec(t.Context(), s.url, "create table orders (n int primary key)"); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	var writer sync.WaitGroup
	writer.Go(func() { s.write(ctx) })
	defer writer.Wait()
	defer stop()
	runScenarios(t,
		scenario{"repeated commands", s.repeatCommands}, scenario{"an aborted change", s.abortChange},
		scenario{"too much memory", s.refuseMemory}, scenario{"HAProxy", s.connectThroughHAProxy},
		scenario{"moving in", s.moveIn},
		scenario{"a renewal", s.renew}, scenario{"a renewal by age", s.renewByAge}, scenario{"a rotation", s.rotate},
		scenario{"other certificates and back", s.changeIssuer}, scenario{"a restore", s.restore},
		scenario{"a failover and a new host", s.replacePrimary}, scenario{"a hand-back", s.handBack})
}

// refusePlaintext checks that the superuser cannot log in to any server without TLS.
func (s *productionTest) refusePlaintext(t *testing.T) {
	t.Helper()
	for i, host := range labHosts {
		s.mustFail(t, labHosts[(i+1)%len(labHosts)], "PGPASSWORD=$(cat /etc/ferryman/database-password) "+
			"psql -c '' 'user=ferryman dbname=postgres sslmode=disable host="+host+"'", "no pg_hba.conf entry")
	}
}

// runClusterCommands runs the guide's commands for the cluster, whose hosts have an access rule of
// the operator's.
func (s *productionTest) runClusterCommands(t *testing.T) {
	t.Helper()
	const addRule = "echo 'hostssl reports analyst 10.9.0.0/16 scram-sha-256' | tee -a /etc/postgresql/*/main/pg_hba.conf"
	const otherRules = localPsql + `"select type, database, user_name, address, netmask, auth_method from pg_hba_file_rules ` +
		`where not user_name && '{shop,ferryman}' order by line_number"`
	s.run(t, "n3", addRule)
	s.mustFail(t, "n2", "ferryman app create shop", "pg_hba.conf differs")
	s.onEach(t, addRule, "n1", "n2")
	before := s.run(t, "n1", otherRules)

	s.runBlock(t, "n2", "trap 'cat messages' EXIT; exec 2>messages\n"+productionCommands(t)+"grep -q 'KEEP A COPY' messages\n"+
		"cmp orders-backup-key /etc/ferryman/backup/encryption-key")
	s.awaitOutputOnAll(t, otherRules, before)
}

// refuseMemory checks shared_buffers against the limits of the host and of the database's slice.
func (s *productionTest) refuseMemory(t *testing.T) {
	const set, limit = "ferryman desired set database.parameters.shared_buffers=", "systemctl set-property system-postgresql.slice MemoryMax="
	s.mustFail(t, "n1", set+"3GB", "shared memory")
	s.run(t, "n3", limit+"900M")
	s.mustFail(t, "n1", set+"1GB", "shared memory", "900 MiB")
	s.run(t, "n3", limit+"infinity")
}

// awaitVerifiedReplication waits until every replica streams from a source that it has verified.
func (s labCluster) awaitVerifiedReplication(t *testing.T) {
	t.Helper()
	s.awaitOutputOnAll(t, localPsql+`"select not pg_is_in_recovery() or exists (select from pg_stat_wal_receiver `+
		`where status = 'streaming' and conninfo ~ 'verify-full')"`, "t")
}

// trust gives the client a CA file.
func (s *productionTest) trust(t *testing.T, authorities string) {
	t.Helper()
	if err := errors.Join(os.WriteFile(s.caFile+".new", []byte(authorities), 0o600), os.Rename(s.caFile+".new", s.caFile)); err != nil {
		t.Fatal(err)
	}
}

func (s *productionTest) exec(ctx context.Context, url, sql string) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	conn, err := connectByName(ctx, url)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	_, err = conn.Exec(ctx, sql).ReadAll()
	return err
}

// write inserts each row on a new connection.
func (s *productionTest) write(ctx context.Context) {
	for n := 0; wait.Sleep(ctx, 250*time.Millisecond); n++ {
		err := s.exec(ctx, s.url, fmt.Sprintf("insert into orders values (%d)", n))
		s.mu.Lock()
		if err == nil {
			s.rows = append(s.rows, n)
		} else {
			s.fails = append(s.fails, err)
		}
		s.mu.Unlock()
	}
}

// checkWrites waits for a new row, and checks all rows and the failures since the last call.
func (s *productionTest) checkWrites(t *testing.T, mayFail bool) {
	t.Helper()
	s.mu.Lock()
	before := len(s.rows)
	s.mu.Unlock()
	var rows []int
	var fails []error
	harness.Slow.Until(t, "the application writes", func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		if len(s.rows) <= before+1 {
			return fmt.Errorf("it does not: %v", s.fails[max(len(s.fails), 1)-1:])
		}
		rows, fails, s.fails = s.rows, s.fails, nil
		return nil
	})
	for _, err := range fails {
		if !mayFail || strings.Contains(err.Error(), "certificate") {
			t.Errorf("a write failed: %v", err)
		}
	}
	list := strings.Trim(strings.ReplaceAll(fmt.Sprint(rows), " ", ","), "[]")
	if err := s.exec(t.Context(), s.url, fmt.Sprintf("do $$ begin assert (select count(*) from orders where n in (%s)) = %d; end $$",
		list, len(rows))); err != nil {
		t.Errorf("rows are missing: %v", err)
	}
}

func (s *productionTest) awaitCleanReview(t *testing.T) {
	t.Helper()
	harness.Slow.Until(t, "the review is clean", func() error {
		out, err := s.try(labHosts[0], "ferryman", "review")
		if err != nil {
			return errors.New(out)
		}
		return nil
	})
}

func (s *productionTest) repeatCommands(t *testing.T) {
	before := s.currentReport(t).State.Accepted.Document
	s.runBlock(t, "n3", productionCommands(t))
	if after := s.currentReport(t).State.Accepted.Document; after.Generation != before.Generation {
		t.Errorf("the desired state has changed from %+v to %+v", before, after)
	}
	s.mustFail(t, "n1", "ferryman app create ferryman", "superuser")
	s.run(t, harness.PrimaryHost(s.currentReport(t)), localPsql+"'create role readers'")
	s.mustFail(t, "n1", "ferryman app create readers", "lacks LOGIN")
	s.ferryman(t, "n1", "desired set database.failover.mode=manual --wait")
	s.mustFail(t, "n1", "ferryman review --ignore tls", "failover")
	s.ferryman(t, "n1", "review --ignore failover")
	s.ferryman(t, "n1", "desired set database.failover.mode=automatic --wait")
	s.checkWrites(t, false)
}

// abortChange checks that no later command repeats an aborted change without saying so.
func (s *productionTest) abortChange(t *testing.T) {
	s.ferryman(t, "n1", "freeze")
	s.mustFail(t, "n1", "ferryman app create hr --network 10.1.0.0/16 --timeout 10s", "ferryman unfreeze")
	s.ferryman(t, "n1", "unfreeze")
	s.ferryman(t, "n1", "app create hr --network 10.1.0.0/16")
	s.ferryman(t, "n1", "desired set database.parameters.lock_timeout=1h rollout.canary=1 rollout.bake=1h")
	part := func(r model.Report) model.PartProgress { return r.State.Rollout.Part(model.PartDatabase) }
	s.await(t, "the canary is updated", harness.Holds(func(r model.Report) bool {
		return part(r).Status == model.PartOpen && len(part(r).Finished) > 0
	}))
	s.ferryman(t, "n1", "rollout abort")
	s.await(t, "it is rolled back", harness.Holds(func(r model.Report) bool { return part(r).Status == model.PartReverted }))
	s.mustFail(t, "n1", "ferryman app create other", "roll it out again")
	s.ferryman(t, "n1", "app create hr --new-password") // which adds no rule
	if out := s.ferryman(t, "n1", "desired set rollout.bake=1s --dry-run 2>&1"); !strings.Contains(out, "lock_timeout was rolled back") {
		t.Errorf("got no warning of the aborted change:\n%s", out)
	}
	s.ferryman(t, "n1", "desired set --unset database.parameters.lock_timeout rollout.bake=1s --wait")
	s.checkWrites(t, false)
}

func (s *productionTest) connectThroughHAProxy(t *testing.T) {
	// The clients' network does not resolve the hosts' names.
	config := strings.NewReplacer(" n1:5432\n", " 10.77.0.11:5432\n", " n2:5432\n", " 10.77.0.12:5432\n", " n3:5432\n", " 10.77.0.13:5432\n").
		Replace(s.run(t, "n2", "cat /srv/haproxy.cfg") + "\n")
	harness.StartHAProxy(t, config)
	user, rest, _ := strings.Cut(s.url, "@")
	_, options, _ := strings.Cut(rest, "/")
	for port, role := range map[int]string{5000: "read-write", 5001: "read-only"} {
		url := fmt.Sprintf("%s@127.0.0.1:%d/%s", user, port, strings.Replace(options, "read-write", role, 1))
		harness.Slow.Until(t, "HAProxy finds a server that is "+role, func() error { return s.exec(t.Context(), url, "table orders") })
	}
}

// renew makes every host issue a certificate, by removing the file on one and adding a name.
func (s *productionTest) renew(t *testing.T) {
	s.run(t, "n1", "rm /var/lib/postgresql/*/ferryman-server.pem")
	s.runBlock(t, "n2", strings.Join(guideBlocks(t, "postgresql/tls.md", "Certificates from Ferryman"), "\n"))
	s.awaitOutputOnAll(t, "openssl s_client -starttls postgres -connect localhost:5432 </dev/null 2>/dev/null | "+
		"openssl x509 -noout -ext subjectAltName | grep -c 'db.example.com.*IP Address:10.0.0.100'", "1")
	s.checkWrites(t, false)
}

// renewByAge gives every server a certificate that differs from its own only by expiring tomorrow.
func (s *productionTest) renewByAge(t *testing.T) {
	const enter = "cd $(dirname /var/lib/postgresql/*/ferryman-server.pem); "
	s.ferryman(t, "n1", "certs database-ca >/shared/ca.pem")
	s.onEach(t, enter+`set -e; cp -p ferryman-server.pem aged.pem
		{ openssl x509 -in ferryman-server.pem -key ferryman-server.pem -x509toreq -copy_extensions copyall |
			openssl x509 -req -copy_extensions copyall -CA /shared/ca.pem -CAkey ferryman-ca-*.key -days 1 -set_serial 1
		  openssl pkey -in ferryman-server.pem; } >aged.pem
		identity() { openssl x509 -in $1 -noout -ext subjectAltName; openssl x509 -in $1 -noout -ext authorityKeyIdentifier; }
		[ "$(identity aged.pem)" = "$(identity ferryman-server.pem)" ]
		mv aged.pem ferryman-server.pem
		systemctl reload 'postgresql@*'`, labHosts...)
	s.awaitOutputOnAll(t, enter+`served=$(openssl s_client -starttls postgres -connect localhost:5432 </dev/null 2>/dev/null | openssl x509)
		[ "$served" = "$(openssl x509 -in ferryman-server.pem)" ] && echo "$served" | openssl x509 -noout -checkend 30000000`,
		"Certificate will not expire")
	s.checkWrites(t, false)
}

// restore checks that the client can verify the restored server, and that its clones verify it.
func (s *productionTest) restore(t *testing.T) {
	s.mu.Lock()
	kept := len(s.rows) // later rows may follow the target
	s.mu.Unlock()
	s.ferryman(t, "n1", "restore --yes --to latest")
	s.mu.Lock()
	s.rows = s.rows[:kept:kept]
	s.mu.Unlock()
	s.checkWrites(t, true)
	s.awaitVerifiedReplication(t)
	s.onEach(t, "ferryman set-aside remove --older-than 0s", labHosts...)
	s.awaitCleanReview(t)
	s.checkWrites(t, false)
}

// changeIssuer moves to the operator's own CA and back, and no client may notice.
func (s *productionTest) changeIssuer(t *testing.T) {
	const request = "openssl req -x509 -newkey rsa:2048 -nodes -days 90 "
	steps, managed := guideBlocks(t, "postgresql/tls.md", "Your own certificates"), s.ferryman(t, "n1", "certs database-ca")
	s.trust(t, managed+"\n"+s.run(t, "n1", request+"-subj /CN=own -keyout /shared/own.key -out /shared/own.pem 2>/dev/null; cat /shared/own.pem"))
	for _, host := range labHosts {
		s.run(t, host, "install -d /etc/ssl/db; cd /etc/ssl/db; "+request+"-CA /shared/own.pem -CAkey /shared/own.key -subj /CN=db "+
			"-addext subjectAltName=DNS:$(hostname) -keyout server.key -out server.crt; chown postgres server.key")
	}
	s.runBlock(t, "n2", steps[0])
	const ownCA = "/etc/ferryman/agent.d/zz-ca.yaml"
	restarts := 0
	restartAgents := func(script string) {
		for _, host := range labHosts {
			s.run(t, host, script)
		}
		restarts++
		s.ferryman(t, "n2", fmt.Sprintf("desired set agent.restartGeneration=%d --wait", restarts))
	}
	restartAgents("echo 'database: {tls_ca_file: /shared/own.pem}' >" + ownCA)
	s.awaitOutputOnAll(t, localPsql+"'show ssl_cert_file'", "/etc/ssl/db/server.crt")
	// Each node must keep its RSA certificate until the rollout has lifted this restriction there.
	s.ferryman(t, "n2", "desired set database.parameters.ssl_ciphers=EECDH+aRSA database.parameters.ssl_max_protocol_version=TLSv1.2 --wait")
	s.runBlock(t, "n2", strings.TrimSpace(steps[1])+" --unset database.parameters.ssl_ciphers --unset database.parameters.ssl_max_protocol_version")
	s.awaitOutputOnAll(t, localPsql+`"select current_setting('ssl_cert_file') ~ 'ferryman-server'"`, "t")
	s.run(t, harness.PrimaryHost(s.currentReport(t)), localPsql+"'select pg_terminate_backend(pid) from pg_stat_replication'")
	s.checkWrites(t, false)
	restartAgents("rm " + ownCA)
	s.trust(t, managed)
	s.awaitCleanReview(t)
	s.checkWrites(t, false)
}

func (s *productionTest) rotate(t *testing.T) {
	steps, old := guideBlocks(t, "postgresql/tls.md", "Rotating the CA"), s.currentReport(t).State.DatabaseCA.Current
	s.runBlock(t, "n3", steps[0])
	s.checkWrites(t, false)
	s.trust(t, s.run(t, "n3", "cat /srv/orders-ca.pem"))
	harness.Slow.Until(t, "the rotation is confirmed", func() error {
		_, err := s.try("n3", "sh", "-c", steps[1])
		return err
	})
	s.await(t, "the old CA is gone", harness.Holds(func(r model.Report) bool { return len(r.State.DatabaseCA.Trusted()) == 1 }))
	next := s.ferryman(t, "n1", "certs database-ca")
	if strings.Contains(old, strings.TrimSpace(next)) {
		t.Error("the CA is still the old one")
	}
	s.trust(t, next)
	s.awaitCleanReview(t)
	s.checkWrites(t, false)
}

func (s *productionTest) replacePrimary(t *testing.T) {
	old := harness.PrimaryHost(s.currentReport(t))
	s.lab(t, "kill", old)
	labHosts = without(labHosts, old)
	s.checkWrites(t, true)
	const create = "app create late 2>/tmp/messages || { status=$?; cat /tmp/messages; exit $status; }"
	url := strings.Replace(s.ferryman(t, labHosts[0], create), "orders-ca.pem", s.caFile, 1)
	harness.Slow.Until(t, "a new application is admitted while a host is down", func() error {
		return s.exec(t.Context(), url, "select")
	})
	steps := strings.Replace(guideBlocks(t, "operations/membership.md", "Replace a host")[0], "n3", old, 1)
	s.runBlock(t, labHosts[0], "exec >/root/token\n"+steps)
	join := strings.NewReplacer("--join n1", "--join "+labHosts[0]+" --address "+spareHost+" --name "+old, "--zone d", "--zone new").
		Replace(guideBlocks(t, "operations/membership.md", "Add a replica")[1])
	join = "echo " + s.run(t, labHosts[0], "tail -n 1 /root/token") + " | " + join
	s.run(t, spareHost, `major=$(ls /etc/postgresql); pg_dropcluster --stop $major main
		mkdir /volume; mount -t tmpfs -o size=600M,mode=755 data /volume
		pg_createcluster $major main -d /volume/main --start`)
	s.mustFail(t, spareHost, join, "max_wal_size")
	s.run(t, spareHost, "mount -o remount,size=64G /volume")
	s.runBlock(t, spareHost, join)
	s.ferryman(t, spareHost, "switchover --dry-run "+old)
	s.awaitCleanReview(t)
	s.await(t, "all servers pass verification", harness.Holds(func(r model.Report) bool {
		return strings.Contains(fmt.Sprint(r.State.DatabaseCA.Verifiable()), spareHost)
	}))
	s.run(t, spareHost, "test -s /etc/ferryman/backup/encryption-key")
	labHosts = append(labHosts, spareHost)
	s.ferryman(t, spareHost, "switchover --yes "+old)
	harness.Slow.Until(t, "a load balancer finds the new host", func() error {
		_, err := s.try(spareHost, "bash", "-c", `exec 3<>/dev/tcp/localhost/8008; printf 'GET /primary HTTP/1.0\r\n\r\n' >&3; grep -q '200 OK' <&3`)
		return err
	})
	s.ferryman(t, spareHost, "backups create") // which needs its WAL in the archive
	s.ferryman(t, spareHost, "switchover --yes "+labHosts[0])
	s.checkWrites(t, true)
}

func (s *productionTest) handBack(t *testing.T) {
	s.onEach(t, "ferryman hand-back --yes", labHosts...)
	s.awaitOutputOnAll(t, "openssl s_client -starttls postgres -connect localhost:5432 </dev/null 2>/dev/null | "+
		"openssl x509 -noout -checkend 600000000", "Certificate will not expire")
	s.checkWrites(t, false)
}
