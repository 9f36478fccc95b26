package postgres

import (
	"time"

	"ferryman"
)

const ProbeName = probeName

var Slot = slot

// Due has the next round of upkeep do what it does only now and then.
func (e *Engine) Due() {
	u, never := &e.upkeep, time.Time{}
	u.asked, u.surveyed, u.loggedIn, u.audited = never, never, never, never
}

// SetReserve sets the space that a restore must leave free.
func (e *Engine) SetReserve(reserve ferryman.Bytes) {
	e.reserve = func(ferryman.Bytes) ferryman.Bytes { return reserve }
}
