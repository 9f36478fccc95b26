package replslot

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// Prefix is the prefix of the engine's physical slots. Each member has one for every other member,
// so that any primary retains the WAL of a disconnected standby.
const Prefix = "ferryman_"

// OwnPattern matches the names of member slots and clone slots, in Go and in SQL: the host
// and port, or their first 40 characters, and a hash. Any other slot is the user's.
const OwnPattern = `^` + Prefix + `([a-z0-9_]*_[0-9]+|[a-z0-9_]{40})_[0-9a-f]{6}(` + CloneSuffix + `)?$`

var OwnName = regexp.MustCompile(OwnPattern)

// How much WAL is retained for a disconnected member, and for how long. A member that has left
// permanently looks the same. With hot_standby_feedback, a slot also keeps vacuum from removing
// dead rows.
const (
	MaxRetainedWAL      model.Bytes = 4 << 30 // unless the user sets max_slot_wal_keep_size
	MaxIdle                         = 24 * time.Hour
	MaxIdleWithFeedback             = time.Hour
)

// Name returns the name of the replication slot that retains WAL for the member at addr.
func Name(addr string) string {
	plain := strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= '0' && r <= '9' {
			return r
		}
		return '_'
	}, strings.ToLower(addr))
	return fmt.Sprintf("%s%.40s_%.3x", Prefix, plain, sha256.Sum256([]byte(addr)))
}

// Slot is a row of pg_replication_slots. Columns that a PostgreSQL version lacks are false.
type Slot struct {
	Name        string  `json:"slot_name"`
	Type        string  `json:"slot_type"`
	Active      bool    `json:"active"`
	Temporary   bool    `json:"temporary"`
	Restart     wal.LSN `json:"restart_lsn"`
	Confirmed   wal.LSN `json:"confirmed_flush_lsn"`
	CatalogXmin XID     `json:"catalog_xmin,string"`
	Database    string  `json:"database"`
	Plugin      string  `json:"plugin"`
	TwoPhase    bool    `json:"two_phase"`
	PID         int     `json:"active_pid"`
	Command     string  `json:"command"` // what that process is running
	Failover    bool    `json:"failover"`
	Synced      bool    `json:"synced"`
	Lost        bool    `json:"lost"`
	Feedback    bool    `json:"feedback"`  // it holds vacuum back
	Unbounded   bool    `json:"unbounded"` // the limit is off or raised, and not by the user
}

// IsOwn reports whether the engine created s.
func (s Slot) IsOwn() bool { return s.Type == "physical" && OwnName.MatchString(s.Name) }

// IsUsers reports whether s is a permanent slot that Ferryman does not need for itself.
func (s Slot) IsUsers() bool { return s.Name != "" && !s.IsOwn() && !s.IsReserve() && !s.Temporary }

// LiftLimitForUserSlots lifts our default max_slot_wal_keep_size while users have slots, which it
// would invalidate too. The engine then enforces the limit for its own slots.
func LiftLimitForUserSlots(all []Slot) []conf.Setting {
	if !slices.ContainsFunc(all, Slot.IsUsers) {
		return nil
	}
	return []conf.Setting{conf.Set("max_slot_wal_keep_size", "-1")}
}

// IdleSince returns the time since which this agent has seen each member slot inactive.
func IdleSince(all []Slot, before map[string]time.Time, now time.Time) map[string]time.Time {
	idle := map[string]time.Time{}
	for _, s := range all {
		if !s.IsOwn() || s.Active {
			continue
		}
		idle[s.Name] = now
		if since, ok := before[s.Name]; ok {
			idle[s.Name] = since
		}
	}
	return idle
}

// ExcludeApplyDelays returns idle with each delayed member's time starting after its delay. Such a
// standby reconnects only when it has replayed its WAL, and still needs the slot then.
func ExcludeApplyDelays(idle map[string]time.Time, delays map[string]model.Duration) map[string]time.Time {
	idle = maps.Clone(idle)
	for addr, delay := range delays {
		if since, ok := idle[Name(addr)]; ok {
			idle[Name(addr)] = since.Add(delay.Std())
		}
	}
	return idle
}

// DropReason returns why an inactive slot does more harm than good, or "". A new base backup for
// one member is better than a primary with a full disk.
func (s Slot) DropReason(end wal.LSN, idle time.Duration, space *model.Disk) string {
	switch retained := s.Retained(end); {
	case s.Lost:
		return "PostgreSQL has invalidated the replication slot"
	case space != nil && space.Short() && retained > space.Free:
		return "the disk is nearly full"
	case s.Unbounded && !s.IsClone() && !s.IsReserve() && retained > MaxRetainedWAL:
		return "the WAL retained by the replication slot exceeds the limit of " + MaxRetainedWAL.Human()
	case s.Feedback && idle >= MaxIdleWithFeedback:
		return "the replication slot has been inactive for an hour and holds back vacuum"
	case idle >= MaxIdle && (!s.IsClone() || retained > CaughtUpWithin): // else a long copy is advancing it
		return "the replication slot has been inactive for 24 hours"
	}
	return ""
}

// spareSlots is how many slots should be free: two for a node that joins, and one for the user.
const spareSlots = 3

// IsInTheWay reports whether s belongs to none of the members, on a server that is short of slots.
// While there are enough, it is kept in case its node joins again.
func (s Slot) IsInTheWay(members []string, free int) bool {
	return s.IsOwn() && free < spareSlots && len(members) > 0 && !slices.ContainsFunc(members, func(addr string) bool {
		return Name(addr) == strings.TrimSuffix(s.Name, CloneSuffix)
	})
}

// IsClone reports whether s retains WAL for a new base backup.
func (s Slot) IsClone() bool { return s.IsOwn() && strings.HasSuffix(s.Name, CloneSuffix) }

// Retained returns how much WAL the slot retains on a server whose WAL ends at end.
func (s Slot) Retained(end wal.LSN) model.Bytes {
	if s.Restart == 0 || end < s.Restart {
		return 0
	}
	return model.Bytes(end - s.Restart)
}

// A new base backup replays its own WAL before it starts streaming, which can take hours. Its clone
// slot on the primary retains the WAL written meanwhile, with a higher limit than a member's slot.
const CloneSuffix = "_clone"

// CaughtUpWithin is the lag below which a member's ordinary slot is enough.
const CaughtUpWithin = MaxRetainedWAL / 4

// CloneRetention returns the Retention of the clone slots, and of those of a reserve.
func CloneRetention(all []Slot, end wal.LSN, space *model.Disk) []conf.Setting {
	return Retention(slices.DeleteFunc(slices.Clone(all), func(s Slot) bool { return !s.IsClone() && !s.IsReserve() }), end, space)
}

// Retention raises our default max_slot_wal_keep_size to half of the available disk space while one
// of the slots is far behind. The limit stays finite in case the agent stops.
func Retention(slots []Slot, end wal.LSN, space *model.Disk) []conf.Setting {
	var retained model.Bytes
	for _, s := range slots {
		retained = max(retained, s.Retained(end))
	}
	if retained < CaughtUpWithin || space == nil {
		return nil
	}
	half := (space.Free + retained) / 2
	limit := max(MaxRetainedWAL, half-half%MaxRetainedWAL) // rounded, because each change costs a reload
	return []conf.Setting{conf.Set("max_slot_wal_keep_size", fmt.Sprintf("%dMB", limit>>20))}
}
