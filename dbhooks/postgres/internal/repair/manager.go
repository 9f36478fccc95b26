package repair

import (
	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/archiving"
	"ferryman/dbhooks/postgres/internal/binaries"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/server"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
)

// Manager clones and rewinds a node's data.
type Manager struct {
	cfg       dbhooks.Config
	condition *report.Condition
	data      *datadir.Dir
	programs  *binaries.Set
	dialer    *session.Dialer
	settings  *serverconf.Manager
	archive   *archiving.Manager
	server    *server.Controller
}

func New(
	cfg dbhooks.Config, condition *report.Condition, data *datadir.Dir, programs *binaries.Set,
	dialer *session.Dialer, settings *serverconf.Manager, archive *archiving.Manager, server *server.Controller,
) *Manager {
	return &Manager{
		cfg: cfg, condition: condition, data: data, programs: programs, dialer: dialer,
		settings: settings, archive: archive, server: server,
	}
}
