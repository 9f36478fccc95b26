package postgres

import (
	"context"
	"time"

	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/model"
)

const ProbeName = datadir.ProbeName

var Slot = replslot.Name

// Due makes the next round of upkeep run its periodic tasks.
func (e *Engine) Due() {
	e.upkeep.surveyed, e.upkeep.audited, e.upkeep.counted = time.Time{}, time.Time{}, time.Time{}
	e.slots.MakeDue()
	e.dialer.ResetUpkeep()
}

// MakeRepositoriesDue makes the next round of Tend test a replica's repositories.
func (e *Engine) MakeRepositoriesDue() { e.backups.ResetUpkeep() }

// SetReserve sets the space that a restore must leave free.
func (e *Engine) SetReserve(reserve model.Bytes) {
	e.data.Reserve = func(model.Bytes) model.Bytes { return reserve }
}

// StallRemote makes a standby cluster's node look as if its replay had been stalled for a long
// time.
func (e *Engine) StallRemote() {
	e.standby.ExpireTimers()
}

// ExpireArchiveTimers makes the next round of upkeep act as if a long time had passed.
func (e *Engine) ExpireArchiveTimers() {
	e.archive.ExpireTimers()
}

// StartPlaceholder starts the placeholder database without initializing it.
func (e *Engine) StartPlaceholder(ctx context.Context, data string) error {
	return e.server.StartPlaceholder(ctx, data)
}
