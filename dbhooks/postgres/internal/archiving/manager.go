package archiving

import (
	"sync/atomic"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/model"
)

// Manager tracks the archiver's queue, its progress and the gaps that it has left.
type Manager struct {
	cfg      dbhooks.Config
	data     *datadir.Dir
	dialer   *session.Dialer
	settings *serverconf.Manager

	upkeep archiveUpkeep
	// awaitedSince is when AbandonBacklog first found commits waiting for this node.
	awaitedSince time.Time

	status, secondStatus atomic.Pointer[model.ArchiveStatus] // from Tend
}

func New(
	cfg dbhooks.Config, data *datadir.Dir, dialer *session.Dialer,
	settings *serverconf.Manager,
) *Manager {
	return &Manager{cfg: cfg, data: data, dialer: dialer, settings: settings}
}

// ResetUpkeep forgets the observations of earlier upkeep rounds.
func (m *Manager) ResetUpkeep() { m.upkeep = archiveUpkeep{} }

// ExpireTimers makes the next round act as if a long time had passed. It is for tests.
func (m *Manager) ExpireTimers() {
	m.upkeep = archiveUpkeep{failingSince: time.Now().Add(-rejectedFor)}
}
