package access

import (
	"slices"
	"sync"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
)

// Manager owns the rules in pg_hba.conf.
type Manager struct {
	cfg      dbhooks.Config
	data     *datadir.Dir
	dialer   *session.Dialer
	settings *serverconf.Manager

	rulesMu     sync.Mutex // serializes changes to pg_hba.conf
	admitted    time.Time  // when Tend last checked the members' rules
	admittedFor string     // their inputs at that time
	warnings    []string   // what it found
	edited      []string   // the result of findEdit

	quietSince       time.Time // since when DemandTLS has seen no session without TLS
	hasNoLenientRule bool      // DemandTLS has nothing to do
}

func New(
	cfg dbhooks.Config, data *datadir.Dir, dialer *session.Dialer,
	settings *serverconf.Manager,
) *Manager {
	return &Manager{cfg: cfg, data: data, dialer: dialer, settings: settings}
}

// ResetUpkeep makes the next call of Tend check the rules.
func (m *Manager) ResetUpkeep() {
	m.admitted, m.admittedFor, m.warnings, m.edited = time.Time{}, "", nil, nil
	m.quietSince, m.hasNoLenientRule = time.Time{}, false
}

// Warnings returns the findings of the last Tend. Only Tend's goroutine may call it.
func (m *Manager) Warnings() []string { return slices.Concat(m.warnings, m.edited) }

// Edited returns those of Warnings that say that the desired rules were edited by hand.
func (m *Manager) Edited() []string { return m.edited }
