package preflight

import (
	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/access"
	"ferryman/dbhooks/postgres/internal/backup"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/monitor"
	"ferryman/dbhooks/postgres/internal/replication"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
)

// Checker runs the checks of one node.
type Checker struct {
	cfg      dbhooks.Config
	data     *datadir.Dir
	dialer   *session.Dialer
	monitor  *monitor.Monitor
	settings *serverconf.Manager
	access   *access.Manager
	slots    *replication.SlotKeeper
	backups  *backup.Manager
}

func New(
	cfg dbhooks.Config, data *datadir.Dir, dialer *session.Dialer, monitor *monitor.Monitor,
	settings *serverconf.Manager, access *access.Manager, slots *replication.SlotKeeper,
	backups *backup.Manager,
) *Checker {
	return &Checker{
		cfg: cfg, data: data, dialer: dialer, monitor: monitor, settings: settings, access: access,
		slots: slots, backups: backups,
	}
}
