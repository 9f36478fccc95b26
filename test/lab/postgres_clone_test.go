//go:build lab

package lab

import (
	"testing"

	"ferryman/test/internal/harness"
)

// cloneFromBackup runs pgBackRest under the packaged units. The stanza comes from the environment
// of the database's unit.
func (s postgresCluster) cloneFromBackup(t *testing.T) {
	host := harness.Replicas(s.awaitHealthy(t))[0]
	s.run(t, host, `set -e
cat >/etc/ferryman/agent.d/clone.yaml <<'END'
database:
  clone_command: pgbackrest --stanza="$STANZA" --pg1-path="$PGDATA" restore
END
unit=$(systemctl show --value --property=Id `+instance+`)
printf '[Service]\nEnvironment=STANZA=main\n' >/etc/systemd/system/$unit.d/stanza.conf
systemctl daemon-reload
systemctl stop ferryman
systemctl stop $unit
find `+pgData+` -mindepth 1 -delete
chgrp postgres `+pgData+`
truncate -s 0 /var/log/postgresql/postgresql-15-main.log
systemctl start ferryman`)
	s.awaitSQL(t, host, "select status = 'streaming' and latest_end_lsn is not null from pg_stat_wal_receiver")
	s.run(t, host, `set -ex
cat `+pgData+`/../ferryman-clone.log
grep 'base backup from database.clone_command' `+pgData+`/../ferryman-clone.log
test "$(stat -c %G `+pgData+`/PG_VERSION)" = postgres
grep 'database system is ready' /var/log/postgresql/postgresql-15-main.log`)
	s.mustSQL(t, host, `copy (select where false) to program 'test -d "$HOME" -a "$STANZA" = main'`)
	s.run(t, host, "rm /etc/ferryman/agent.d/clone.yaml; systemctl restart ferryman")
	s.awaitHealthy(t)
}
