//go:build lab

package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// bareImage runs before a new host joins. It moves the image's pgBackRest to the repository, beside
// a newer one, and removes the database. The first attempt to unpack the server hangs.
const bareImage = `[ ! -e /var/lib/bare ] || exit 0
touch /var/lib/bare
cd /srv/packages
install -D /usr/bin/pgbackrest /tmp/old/usr/bin/pgbackrest
dpkg-query -W -f 'Package: pgbackrest\nVersion: ${Version}\nArchitecture: ${Architecture}\nMaintainer: lab\nDescription: old\n' pgbackrest |
	install -D -m 644 /dev/stdin /tmp/old/DEBIAN/control
dpkg-deb -Zgzip --build /tmp/old old.deb
{ dpkg-deb -f old.deb; printf 'Filename: ./old.deb\nSize: %s\nSHA256: %.64s\n\n' $(stat -c %s old.deb) "$(sha256sum <old.deb)"; } >>Packages
DEBIAN_FRONTEND=noninteractive apt-get purge -y -q postgresql-15 pgbackrest
install /dev/stdin /usr/local/sbin/dpkg-deb <<'END'
#!/bin/sh
case "$*" in *--fsys-tarfile*postgresql-15_*) ! mkdir /shared/unpacking 2>/dev/null || sleep 600 ;; esac
exec /usr/bin/dpkg-deb "$@"
END
echo 'DPkg::Path "/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin";' >/etc/apt/apt.conf.d/99lab
`

// TestProvisionedExtensions takes pgvector and PL/Tcl, which needs the server's exact version,
// through the loss of a host, patches and a major upgrade.
func TestProvisionedExtensions(t *testing.T) {
	s := newProvisionedCluster(t, "orders")
	s.setUpServer(t, "/usr/local/bin/provisioner")
	commands := strings.Split(s.guide(t, "Create the cluster")[0], "\n")
	s.mustFail(t, "api", commands[1]+" --package postgersql-15", "not a server package")
	s.operate(t, strings.Join(commands[1:], "\n")+quickRollouts)
	query, _ := s.application(t)
	if _, err := query(t.Context(), "create table orders (n int primary key)"); err != nil {
		t.Fatal(err)
	}
	s.startWrites(t, func(ctx context.Context, row int) error {
		_, err := query(ctx, fmt.Sprintf("insert into orders values (%d)", row))
		return err
	})
	guide := s.guide(t, "Extensions and patches")
	list := func(names string) string {
		return strings.TrimSpace(strings.Replace(guide[0], "postgresql-15-postgis-3", names, 1))
	}
	const preload = " database.parameters.shared_preload_libraries=vector"
	// versionOf returns the version of a package, which all hosts must have alike.
	versionOf := func(t *testing.T, name string) string {
		var versions []string
		for _, host := range s.hosts(t) {
			versions = append(versions, s.run(t, host, "dpkg-query -W -f '${db:Status-Status} ${Version}' "+name))
		}
		version, installed := strings.CutPrefix(versions[0], "installed ")
		if !installed || len(slices.Compact(slices.Clone(versions))) != 1 {
			t.Fatalf("the hosts have %s as %q", name, versions)
		}
		return version
	}
	checkVector := func(t *testing.T) {
		harness.Slow.Until(t, "pgvector works", func() error {
			_, err := query(t.Context(), "select '[1,2]'::vector <-> '[3,4]'")
			return err
		})
	}

	runScenarios(t,
		scenario{"wrong names", func(t *testing.T) {
			hosts, began := s.hosts(t), time.Now()
			s.mustFail(t, "api", list("postgresql-15-pgvectr")+preload, "no package repository of this host offers postgresql-15-pgvectr")
			s.mustFail(t, "api", list("iputils-arping"), "iputils-arping is not on the allowlist")
			s.mustFail(t, "api", list("postgresql-17-pgvector"), "list postgresql-15-pgvector instead")
			if now := s.awaitReplaced(t); !slices.Equal(s.hosts(t), hosts) || slices.ContainsFunc(now.State.Steps, func(st model.Step) bool {
				return st.Since.After(began) && (st.Op == model.OpStop || st.Op == model.OpFence)
			}) {
				t.Errorf("a database was stopped, or the hosts %v have become %v", hosts, s.hosts(t))
			}
		}},
		scenario{"install", func(t *testing.T) {
			server := versionOf(t, "postgresql-15")
			s.operate(t, list("postgresql-15-pgvector, postgresql-pltcl-15")+preload)
			versionOf(t, "postgresql-15-pgvector")
			if got := versionOf(t, "postgresql-pltcl-15"); got != server || versionOf(t, "postgresql-15") != server {
				t.Errorf("got PL/Tcl %s; want it and the server at %s", got, server)
			}
			config, err := pgconn.ParseConfig("user=ferryman dbname=shop host=orders." + dnsZone)
			if err != nil {
				t.Fatal(err)
			}
			config.Password, config.LookupFunc = s.file(t, "orders-password"), labResolver.LookupHost
			harness.Slow.Until(t, "the superuser creates the extension", func() error {
				conn, err := pgconn.ConnectConfig(t.Context(), config)
				if err != nil {
					return err
				}
				defer conn.Close(t.Context())
				return conn.Exec(t.Context(), "create extension if not exists vector").Close()
			})
			checkVector(t)
		}},
		scenario{"replacement", func(t *testing.T) {
			const dir = "/run/lab/.template/etc/systemd/system/ferryman-join.service.d"
			unit := "[Service]\nTimeoutStartSec=0\nExecStartPre=sh -e /shared/bare-image\n"
			if err := errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(dir+"/image.conf", []byte(unit), 0o644),
				os.WriteFile("/run/lab/.shared/bare-image", []byte(bareImage), 0o644)); err != nil {
				t.Fatal(err)
			}
			lost := harness.Replicas(s.awaitReplaced(t))[0]
			s.lab(t, "kill", lost)
			replacementWait.Until(t, "the new host is unpacking the server", func() error {
				_, err := os.Stat("/run/lab/.shared/unpacking")
				return err
			})
			s.lab(t, "kill", "orders-n4")
			s.lab(t, "start", "orders-n4")
			r := s.awaitReplaced(t, lost)
			n4, joined := r.State.Member("orders-n4")
			if !joined || slices.ContainsFunc(r.State.Steps, func(st model.Step) bool {
				return st.Node == n4.ID && st.Op == model.OpStart && !st.Outcome.Done()
			}) {
				t.Errorf("the interrupted host did not join, or failed to start: %v", s.hosts(t))
			}
			for _, name := range []string{"postgresql-15", "postgresql-15-pgvector", "postgresql-pltcl-15", "pgbackrest"} {
				versionOf(t, name)
			}
		}},
		scenario{"template and parameters", func(t *testing.T) {
			old := s.hosts(t)
			s.operate(t, "ferryman desired set provisioning.template=large database.parameters.work_mem=8MB --wait")
			if r := s.awaitReplaced(t, old...); slices.ContainsFunc(r.State.Steps, func(st model.Step) bool {
				return st.Op == model.OpStart && !st.Open() && st.Outcome.Status == model.StatusFailed
			}) {
				t.Error("a new host has failed to start")
			}
			versionOf(t, "postgresql-pltcl-15")
			checkVector(t)
		}},
		scenario{"patches", func(t *testing.T) {
			host, before := s.hosts(t)[0], versionOf(t, "pgbackrest")
			s.operate(t, guide[1])
			if versionOf(t, "pgbackrest") == before {
				t.Errorf("pgBackRest is still at %s", before)
			}
			s.runUndoable(t, host, "mv /etc/ferryman/host-update /root", "mv /root/host-update /etc/ferryman")
			s.awaitOutput(t, "api", "review", "cannot patch "+host)
		}},
		scenario{"major upgrade", func(t *testing.T) {
			next := debVersion(s.run(t, "api", "apt-cache madison postgresql-17 | awk '{ print $3 }'"))
			s.operate(t, "ferryman desired set 'database.packages=[postgresql-15-pgvector]'\n"+
				"ferryman upgrade --yes "+debVersion(versionOf(t, "postgresql-15")).number()+"\n"+
				"ferryman upgrade --yes --approve 17 "+next.number())
			versionOf(t, "postgresql-17-pgvector")
			checkVector(t)
		}})
	s.awaitWrite(t)
	s.checkRows(t, func(ctx context.Context) ([]string, error) { return query(ctx, "table orders") })
}
