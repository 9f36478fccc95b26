package postgres

import "time"

const ProbeName, Promotes = probeName, promotes

var Slot = slot

// Due has the next round of upkeep do what it does only now and then.
func (e *Engine) Due() { e.upkeep.asked, e.upkeep.surveyed = time.Time{}, time.Time{} }
