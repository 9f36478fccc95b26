package replslot

import (
	"crypto/sha256"
	"fmt"
	"regexp"

	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// ReservePattern matches the names of the logical slots that feed the reserve of a major upgrade,
// in Go and in SQL. They never match OwnPattern.
const ReservePattern = `^` + Prefix + `reserve_[0-9a-f]{16}$`

var reserveName = regexp.MustCompile(ReservePattern)

// ReserveName returns the name of the reserve's slot for a database.
func ReserveName(database string) string {
	return fmt.Sprintf("%sreserve_%.8x", Prefix, sha256.Sum256([]byte(database)))
}

// IsReserveName reports whether ReserveName could have returned name.
func IsReserveName(name string) bool { return reserveName.MatchString(name) }

// IsReserve reports whether s feeds the reserve.
func (s Slot) IsReserve() bool { return s.Type == "logical" && IsReserveName(s.Name) }

// ReserveDropReason returns why a slot of the reserve must be dropped even if it is in use, or "".
// Dropping it makes the upgrade impossible to undo, so being idle is no reason.
func (s Slot) ReserveDropReason(end wal.LSN, space *model.Disk) string {
	if !s.IsReserve() || s.Lost { // a lost one retains nothing, and tells the reserve what happened
		return ""
	}
	s.Feedback = false
	if reason := s.DropReason(end, 0, space); reason != "" {
		return reason + "; an undo of the major upgrade would now lose all further changes in that slot's database"
	}
	return ""
}
