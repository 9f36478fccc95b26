package backup

import (
	"strings"
	"sync"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/archiving"
	"ferryman/dbhooks/postgres/internal/binaries"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/monitor"
	"ferryman/dbhooks/postgres/internal/repair"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/server"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
)

// Manager runs a node's backup jobs.
type Manager struct {
	cfg       dbhooks.Config
	condition *report.Condition
	data      *datadir.Dir
	programs  *binaries.Set
	dialer    *session.Dialer
	monitor   *monitor.Monitor
	settings  *serverconf.Manager
	archive   *archiving.Manager
	server    *server.Controller
	repair    *repair.Manager

	archivedStarts sync.Map // each timelineStart that was found in its repository
	folders        folderMemory
	openStore      storeOpener
	keyChecks      [2]keyCheck // for the first and the second repository

	mu     sync.Mutex // guards the fields below
	keyErr error      // why a replica's secrets do not work, from Tend
}

func New(
	cfg dbhooks.Config, condition *report.Condition, data *datadir.Dir, programs *binaries.Set,
	dialer *session.Dialer, monitor *monitor.Monitor, settings *serverconf.Manager,
	archive *archiving.Manager, server *server.Controller, repair *repair.Manager,
) *Manager {
	return &Manager{
		cfg: cfg, condition: condition, data: data, programs: programs, dialer: dialer,
		monitor: monitor, settings: settings, archive: archive, server: server, repair: repair,
	}
}

// KeyWarnings returns a warning if a standby's secrets do not open the repository.
func (m *Manager) KeyWarnings() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.keyErr == nil {
		return nil
	}
	return []string{"this node could not archive WAL as the primary: " +
		strings.ReplaceAll(m.keyErr.Error(), "\n", "; ")}
}

// ResetUpkeep makes the next round test the encryption key.
func (m *Manager) ResetUpkeep() { m.keyChecks = [2]keyCheck{} }
