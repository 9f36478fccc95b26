//go:build lab

package lab

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/test/internal/harness"
)

// TestProvisionedCopyAndDeletion fetches a dropped table from a copy, deletes both clusters, and
// restores the source from its kept backups.
func TestProvisionedCopyAndDeletion(t *testing.T) {
	s := newProvisionedCluster(t, "orders")
	s.setUpServer(t, "/usr/local/bin/provisioner")
	create := strings.Split(s.guide(t, "Create the cluster")[0], "\n")
	began := time.Now()
	beforeJoining(t, aptInstall+"postgresql-15")
	s.operate(t, stamped(create[1]))
	beforeJoining(t, "true") // the copy's image has an older version
	s.operate(t, stamped("{ "+create[2]+"; }"))
	query, trust := s.application(t)
	expect := func(sql string, want ...string) {
		t.Helper()
		if got, err := query(t.Context(), sql); err != nil || !slices.Equal(got, want) {
			t.Fatalf("%s: got %v, %v; want %v", sql, got, err, want)
		}
	}
	expect("create table orders (n int primary key)")
	t.Logf("from `clusters create` to a connected application: %s", time.Since(began).Round(time.Second))
	s.operate(t, "ferryman app create second >/dev/null")
	if events := s.run(t, "api", "ferryman events"); strings.Count(events, "rollout continue") > 1 {
		t.Errorf("the second application's rule had a bake time to skip:\n%s", events)
	}

	psql := func(host, sql string) string { return s.run(t, host, "cd /; "+asPostgres+`psql -Atc "`+sql+`"`) }
	before := s.awaitReplaced(t)
	primary := harness.PrimaryHost(before)
	psql(primary, "create subscription feed connection 'host=/nowhere' publication p with (connect = false)")
	psql(primary, "create extension postgres_fdw; create server live foreign data wrapper postgres_fdw; "+
		"create user mapping for public server live options (password 'secret')")
	expect("create table customers as select generate_series(1, 100) id")
	stopWrites := s.startWrites(t, func(ctx context.Context, row int) error {
		_, err := query(ctx, fmt.Sprintf("insert into orders values (%d)", row))
		return err
	})
	target := time.Now().UTC().Format("2006-01-02 15:04:05.000 UTC")
	s.awaitWrite(t)
	expect("drop table customers")
	names := func() (addresses []string) {
		for _, name := range []string{"orders.", "orders-all."} {
			found, _ := labResolver.LookupHost(t.Context(), name+dnsZone+".")
			addresses = append(addresses, slices.Sorted(slices.Values(found))...)
		}
		return addresses
	}
	published := names()

	steps := strings.Split(strings.Replace(s.guide(t, "Copy a cluster")[0], "10m ago", target, 1), "\n")
	s.mustFail(t, "api", `ferryman clusters copy orders early --to "24h ago"`, "restor")
	s.mustFail(t, "api", "ferryman clusters copy orders orders --to latest", "is no copy")
	s.mustFail(t, "api", steps[0]+" --set dns.primary=orders."+dnsZone, "belongs to cluster orders")
	s.operate(t, stamped(steps[0]))
	s.operate(t, steps[0]+"\n"+steps[1]) // the copy is safe to repeat
	s.runAsClient(t, steps[2], published[0])
	expect("select count(*) from customers", "100")

	const copyHost = "orders-copy-n1"
	for _, file := range []string{"-backup-key", "-password", "-ca.pem"} {
		if s.file(t, "orders"+file) == s.file(t, "orders-copy"+file) {
			t.Errorf("the copy has orders%s", file)
		}
	}
	escrowKey := s.run(t, primary, "cat /etc/ferryman/escrow-key")
	harness.Slow.Until(t, "the copy's host has none of the source's secrets", func() error {
		if out, _ := s.try(copyHost, "grep", "-rlsF", "-e", s.file(t, "orders-backup-key"), "-e", s.file(t, "orders-password"),
			"-e", escrowKey, "-e", dnsSecret, "/etc/ferryman", "/var/lib/ferryman", "/var/lib/postgresql", "/var/lib/cloud"); strings.TrimSpace(out) != "" {
			return fmt.Errorf("it has some in %s", out)
		}
		return nil
	})
	const superuser, slots = "select rolpassword from pg_authid where rolname = 'ferryman'", "select count(subslotname) from pg_subscription"
	if psql(copyHost, superuser) == psql(primary, superuser) || psql(copyHost, slots) != "0" || psql(primary, slots) != "1" {
		t.Error("the copy has the source's superuser password, or the slot of its subscription")
	}
	if got, want := psql(copyHost, "show server_version"), psql(primary, "show server_version"); got != want {
		t.Errorf("the copy runs %s, and its source %s", got, want)
	}
	if got := psql(copyHost, "select count(*) from pg_user_mapping"); got != "0" {
		t.Errorf("the copy has %s user mappings", got)
	}
	s.checkBackupsAreHidden(t, copyHost, "orders")
	s.checkBackupsAreHidden(t, primary, "orders-copy-*")
	s.invite(t, "dev", "")
	s.checkKeptOut(t, "dev", "orders")
	s.mustFail(t, "api", as("dev")+"ferryman desired set backups.second.repository='{path: /shared/backups, name: deleted}' --yes", "no administrator")
	s.operate(t, "ferryman operators revoke dev")
	s.checkKeptOut(t, "dev", "orders-copy")
	s.mustFail(t, "api", "ferryman desired set dns.members=orders-all."+dnsZone, "belongs to cluster orders")
	s.mustFail(t, "api", "ferryman desired set backups.repository.name=orders", "belongs to another cluster")

	remove := strings.TrimSpace(s.guide(t, "Delete a cluster")[0])
	s.mustFail(t, "api", remove, "--confirm orders-copy")
	s.mustFail(t, "api", remove+" --confirm orders", "--confirm orders-copy")
	s.operate(t, "echo orders-copy | script -qec '"+remove+"' /dev/null; ferryman context use orders")
	s.awaitWrite(t)
	if after := s.awaitReplaced(t); after.State.Primary.Epoch != before.State.Primary.Epoch || !slices.Equal(names(), published) {
		t.Errorf("the source has the primary %v and the addresses %v; want %v and %v", after.State.Primary, names(), before.State.Primary, published)
	}

	// The application writes until the databases stop.
	const removeSource = "ferryman clusters delete orders --confirm orders"
	interrupt := func(after string) {
		s.operate(t, fmt.Sprintf(": >log; %s 2>log & until grep -q %q log; do kill -0 $!; sleep 0.02; done; kill -9 $!; cat log",
			removeSource, after))
	}
	interrupt("stopping all databases")
	interrupt("removing the hosts")
	s.operate(t, removeSource)
	s.operate(t, removeSource+" --login login.json")
	stopWrites()
	left := s.run(t, "api", "cd /var/lib/ferryman-api-server; find . -path './tokens/orders*' -o -path '*/setups/*' -o -name 'orders*.yaml'")
	if hosts := s.hosts(t); len(hosts) > 0 || len(names()) > 0 || left != "" {
		t.Fatalf("the hosts %v, the addresses %v and the files %q are left", hosts, names(), left)
	}
	s.mustFail(t, "api", "ferryman context use orders", "no context")

	restore, _, _ := strings.Cut(strings.TrimPrefix(s.file(t, "orders-desired.yaml"), "# To restore: "), "\n")
	s.operate(t, stamped(strings.NewReplacer("ZONE", dnsZone, "SERVER", nameServer, "FILE", "dns.key").Replace(restore)+" --yes"))
	trust()
	s.checkRows(t, func(ctx context.Context) ([]string, error) { return query(ctx, "table orders") })

	for _, host := range s.hosts(t) {
		s.lab(t, "kill", host)
	}
	s.mustFail(t, "api", removeSource, "--no-backup")
	s.mustFail(t, "api", removeSource+" --no-backup --yes", "--accept lost-writes")
	s.operate(t, removeSource+" --no-backup --accept lost-writes")
	if hosts := s.hosts(t); len(hosts) > 0 {
		t.Fatalf("the hosts %v are left", hosts)
	}

	t.Run("Redis", func(t *testing.T) {
		redis := func(cluster, command string) string {
			return s.run(t, cluster+"-n1", "REDISCLI_AUTH="+s.file(t, cluster+"-password")+" redis-cli --tls --insecure "+command)
		}
		s.operate(t, strings.TrimSpace(s.guide(t, "Redis and NDB Cluster")[0])+" --nodes 1")
		redis("cache", "set greeting hello")
		s.operate(t, "ferryman backups create; ferryman clusters copy cache dev --to latest")
		if got := redis("dev", "get greeting"); got != "hello" {
			t.Errorf("the copy has %q", got)
		}
		harness.Slow.Until(t, "the source's backups are hidden", func() error {
			if got := s.run(t, "dev-n1", "ls /shared/backups/cache"); got != "owner.json" {
				return fmt.Errorf("the copy sees %s", got)
			}
			return nil
		})
		s.mustFail(t, "api", "ferryman clusters delete dev --confirm dev", "stop the clients", "--accept lost-writes")
		s.operate(t, "ferryman clusters delete dev --confirm dev --accept lost-writes; cp dev-password old-password; "+
			"ferryman clusters copy cache dev --to latest --context cache; cmp old-password dev-*-deleted/dev-password")
		if s.file(t, "old-password") == s.file(t, "dev-password") {
			t.Error("the second copy has the password of the first")
		}
		s.operate(t, "for name in dev cache; do ferryman clusters delete $name --confirm $name --accept lost-writes; done")
		if hosts := s.hosts(t); len(hosts) > 0 {
			t.Errorf("the hosts %v are left", hosts)
		}
		s.mustFail(t, "api", strings.TrimSpace(s.guide(t, "Redis and NDB Cluster")[0]), "backups of the deleted cluster")
	})
}

// checkBackupsAreHidden lets the database on a host try to read, change and move a repository.
func (s *provisionedCluster) checkBackupsAreHidden(t *testing.T, host, repository string) {
	t.Helper()
	for _, command := range []string{"cat backup/NAME/backup.info", "touch archive/NAME/new", "mv backup/NAME gone", "rm ferryman/NAME/owner.json",
		"mv backup gone", "mv ferryman gone"} {
		run := func(command string) error {
			_, err := s.try(host, "runuser", "-u", "postgres", "--", "psql", "-Xqc",
				"copy (select where false) to program 'cd /shared/backups; "+strings.Replace(command, "NAME", repository, 1)+"'")
			return err
		}
		if err := run("ls -d backup/NAME"); err != nil {
			t.Fatal(err)
		}
		harness.Slow.Until(t, "the backups are hidden", func() error { return run("! test -e backup/NAME/backup.info") })
		if run(command) == nil {
			t.Errorf("the database on %s can run %s for %s", host, command, repository)
		}
	}
	// The mounts are renewed every two seconds.
	s.run(t, host, "for i in $(seq 25); do ! ls /shared/backups/backup/"+repository+"/backup.info 2>/dev/null || exit 1; sleep 0.2; done")
}

// stamped returns a script that runs a command, and puts the elapsed seconds before its messages.
func stamped(command string) string {
	return `began=$(date +%s); rm -f failed; { ` + command + ` 2>&1 || touch failed; } |
		while read -r line; do echo "$(($(date +%s) - began)) $line"; done; test ! -e failed`
}

// runAsClient runs a script beside the operator's URLs and CA files. This machine's resolver does
// not know the primary's name.
func (s *provisionedCluster) runAsClient(t *testing.T, script, primaryAddress string) {
	t.Helper()
	dir := t.TempDir()
	for _, name := range []string{"shop.url", "copy.url", "orders-ca.pem", "orders-copy-ca.pem"} {
		content := s.file(t, name)
		if name == "shop.url" {
			content += "&hostaddr=" + primaryAddress
		}
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	client := exec.CommandContext(t.Context(), "bash", "-euo", "pipefail", "-c", script)
	client.Dir = dir
	if out, err := client.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
}
