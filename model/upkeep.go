package model

// Upkeep is a destructive maintenance task that a database needs, such as dropping a replication
// slot. The engine reports it in Instance.Upkeep, and the planner commits a step for it, which
// requires FormatControls. See docs/decisions/0017-upkeep.md.
type Upkeep struct {
	// ID identifies the task among those of the instance.
	ID string `json:"id"`
	// Action says what would be done, in the imperative: "drop replication slot x".
	Action string `json:"action"`
	// Reason says why. It must not contain numbers that keep changing.
	Reason string `json:"reason"`
	// Stops reports that the task stops the server, which repair then starts again.
	Stops bool `json:"stops,omitempty"`
	// Urgent reports that a delay could fill a disk. If no step arrives within seconds, as without
	// a quorum, the node's agent runs the task itself. It is ignored if Stops is set.
	Urgent bool `json:"urgent,omitempty"`
	// Service is the name of the service that needs the task. The planner sets it.
	Service string `json:"service,omitempty"`
}

// Op returns the operation of the step that runs u.
func (u Upkeep) Op() Op {
	if u.Stops {
		return OpUpkeepStop
	}
	return OpUpkeep
}
