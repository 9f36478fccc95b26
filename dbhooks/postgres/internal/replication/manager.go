package replication

import (
	"sync"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/binaries"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/monitor"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/server"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
)

// Manager controls streaming and synchronous replication on a node.
type Manager struct {
	cfg       dbhooks.Config
	condition *report.Condition
	data      *datadir.Dir
	programs  *binaries.Set
	dialer    *session.Dialer
	monitor   *monitor.Monitor
	settings  *serverconf.Manager
	server    *server.Controller

	mu     sync.Mutex // guards the fields below
	stream stream
}

func New(
	cfg dbhooks.Config, condition *report.Condition, data *datadir.Dir, programs *binaries.Set,
	dialer *session.Dialer, monitor *monitor.Monitor, settings *serverconf.Manager,
	server *server.Controller,
) *Manager {
	return &Manager{
		cfg: cfg, condition: condition, data: data, programs: programs, dialer: dialer,
		monitor: monitor, settings: settings, server: server,
	}
}
