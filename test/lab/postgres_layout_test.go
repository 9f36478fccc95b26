//go:build lab

package lab

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"ferryman/test/internal/harness"
)

// likeRHEL runs Debian's programs in a unit like that of PostgreSQL's RHEL packages. The data
// directory and a tablespace are mount points. pg_wal is a mount point on n1, and a symlink
// elsewhere.
const likeRHEL = `
apt-get install -y postgresql-15 ./ferryman_*.deb
pg_dropcluster --stop 15 main
ln -s lib/postgresql/15 /usr/pgsql-15
cat >/usr/lib/systemd/system/postgresql-15.service <<'END'
[Service]
Type=notify
User=postgres
Group=postgres
Environment=PGDATA=/var/lib/pgsql/15/data/
ExecStartPre=/usr/pgsql-15/bin/postgresql-15-check-db-dir ${PGDATA}
ExecStart=/usr/pgsql-15/bin/postmaster -D ${PGDATA}
KillMode=mixed
KillSignal=SIGINT
[Install]
WantedBy=multi-user.target
END
mkdir /etc/systemd/system/postgresql-15.service.d
printf '[Service]\nEnvironment=PGDATA=/srv/pg\n' >/etc/systemd/system/postgresql-15.service.d/override.conf
wal=/srv/wal
[ "$(hostname)" != n1 ] || wal=/srv/pg/pg_wal
for disk in /srv/pg /srv/ts $wal; do
	mkdir $disk
	mount -t tmpfs -o mode=755 disk $disk
	mkdir -m 700 $disk/lost+found
done
chown postgres: $wal
[ -e /srv/pg/pg_wal ] || ln -s $wal /srv/pg/pg_wal
echo '` + ownerPassword + `' | install -m 600 -o postgres /dev/stdin /etc/ferryman/database-password
cat >/etc/ferryman/agent.d/node.yaml <<END
node: {name: $(hostname)}
join: ["n1:7440", "n2:7440", "n3:7440"]
source: {file: /etc/ferryman/desired.yaml}
database:
  engine: postgresql
  address: $(hostname):5432
  listen: 0.0.0.0:5432
  tablespace_dirs: /srv/ts
  clone_from: replica
  password_file: /etc/ferryman/database-password
  supervisor: systemd
  unit: postgresql-15.service
END
cat >/etc/ferryman/desired.yaml <<END
cluster: orders
generation: 1
nodes: 3
database: {engine: postgresql, tls: {managed: false}, failover: {mode: automatic}}
END
ferryman setup
`

// TestPostgreSQLLayoutsOnHosts checks that sandboxed agents can create, rewind and clone databases
// that span several mount points.
func TestPostgreSQLLayoutsOnHosts(t *testing.T) {
	s := newPostgresCluster(t)
	page := setupGuide(t, "New cluster")
	s.bootstrap(t, likeRHEL, page[1], page[2])
	const psql = "PGPASSWORD='" + ownerPassword + "' psql -XAtq -v ON_ERROR_STOP=1 -U postgres "
	s.run(t, harness.PrimaryHost(s.awaitHealthy(t)), psql+`-c "create tablespace ts location '/srv/ts'" `+
		`-c "create table spaced tablespace ts as select generate_series(1, 1000) k"`)
	awaitOutput := func(host, command, want string) {
		t.Helper()
		harness.Fast.Until(t, host+" prints "+want, func() error {
			if out, err := s.try(host, "sh", "-c", command); !strings.Contains(out, want) {
				return fmt.Errorf("the output is %q (%v)", out, err)
			}
			return nil
		})
	}
	awaitAllRows := func(host string) {
		t.Helper()
		awaitOutput(host, psql+`-c "select (select count(*) from spaced), pg_tablespace_location(oid),
			current_setting('data_directory') from pg_tablespace"`, "1000|/srv/ts|/srv/pg")
	}
	if harness.PrimaryHost(s.awaitHealthy(t)) == "n1" { // its pg_wal is a mount point
		s.run(t, "n1", "ferryman switchover n2")
		awaitOutput("n1", psql+"-c 'select status from pg_stat_wal_receiver'", "streaming")
	}
	const stop = "systemctl stop ferryman ferryman-guard postgresql-15\n"
	const asOwner = "cd /; runuser -u postgres -- /usr/pgsql-15/bin/"
	for _, sc := range []struct{ name, obstacle, asides string }{
		{"rewound", "install -m 400 /dev/null /srv/pg/server.key", "1"},
		{"cloned", "install -m 400 /dev/null /srv/pg/base/odd", "4"},
	} {
		s.awaitHealthy(t)
		awaitAllRows("n1")
		// Promote n1 by hand twice, so that no other node has the same timeline ID.
		s.run(t, "n1", stop+"for i in 1 2; do install -o postgres /dev/null /srv/pg/standby.signal\n"+
			asOwner+"pg_ctl -D /srv/pg -l /tmp/by-hand.log -o '-p 5433 -c wal_keep_size=1GB' start\n"+
			psql+"-p 5433 -c 'select pg_promote()' -c 'delete from spaced'\n"+
			asOwner+"pg_ctl -D /srv/pg stop; done\n"+sc.obstacle+"\nsystemctl start ferryman")
		awaitAllRows("n1")
		awaitOutput("n1", "echo =$(ferryman set-aside | grep -c pgsql_tmp.set-aside)=", "="+sc.asides+"=")
		t.Logf("%s:\n%s", sc.name, s.run(t, "n1", "test -e /srv/pg/server.key; ferryman set-aside"))
	}

	host := slices.Max(harness.Replicas(s.awaitHealthy(t)))
	s.run(t, host, stop+"rm -r /srv/pg/* /srv/ts/PG_*\n"+asOwner+"initdb -N /srv/pg; systemctl start ferryman")
	awaitOutput(host, "ferryman status", "neither started nor replaced")
	s.run(t, host, "test ! -e /srv/pg/postmaster.opts; mkdir /srv/away; mv /srv/pg/* /srv/away")
	awaitAllRows(host)
	s.awaitHealthy(t)
}
