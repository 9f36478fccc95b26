package server

import (
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/access"
	"ferryman/dbhooks/postgres/internal/archiving"
	"ferryman/dbhooks/postgres/internal/binaries"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/monitor"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
)

// Controller changes the role of the local server.
type Controller struct {
	cfg       dbhooks.Config
	condition *report.Condition
	data      *datadir.Dir
	programs  *binaries.Set
	dialer    *session.Dialer
	monitor   *monitor.Monitor
	settings  *serverconf.Manager
	access    *access.Manager
	archive   *archiving.Manager

	// Only RefreshFiles uses these, while it holds data.Operations.
	generated     time.Time
	generatedFrom configInputs
}

func New(
	cfg dbhooks.Config, condition *report.Condition, data *datadir.Dir, programs *binaries.Set,
	dialer *session.Dialer, monitor *monitor.Monitor, settings *serverconf.Manager,
	access *access.Manager, archive *archiving.Manager,
) *Controller {
	return &Controller{
		cfg: cfg, condition: condition, data: data, programs: programs, dialer: dialer,
		monitor: monitor, settings: settings, access: access, archive: archive,
	}
}
