package dbhooks

// StandbySource is the cluster that a standby cluster follows. An engine that supports standby
// clusters reads it from the ClusterInfo, and implements these operations with Args.Standby:
//
//   - clone{epoch} copies the source's data, from a backup if possible. Unless Args.Force is set,
//     it keeps data that have not diverged.
//   - follow{epoch} makes the instance follow the source. A former primary first archives its last
//     writes. From then on the engine tracks the source's primary by itself, and reports Diverged
//     if only a clone can help. Neither operation may change the source or its repository.
//   - preflight{epoch, history, position} returns a blocker unless the instance has replayed all
//     that it can get, no source accepts writes, and it is exactly at any given position. It
//     sets Result.LiveSource if any of the source's servers answered.
//
// An ordinary promote or follow with a later epoch ends the standby.
type StandbySource struct {
	// Addresses are those of the source's databases; there may be none.
	Addresses []string `json:"addresses,omitempty"`
	// CA has the certificates, in PEM format, with which to verify them, if any.
	CA string `json:"ca,omitempty"`
	// Repository holds the source's backups and archive. It is nil if there is none.
	Repository *Repository `json:"repository,omitempty"`
}
