package postgres

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"ferryman"
)

// slots is the prefix of the engine's physical slots. Each member has one for every other member,
// so that any primary retains the WAL of a disconnected standby.
const slots = "ferryman_"

// ownSlotPattern matches the names that slot and cloneSlot can return, in Go and in SQL: the host
// and port, or their first 40 characters, and a hash. Any other slot is the user's.
const ownSlotPattern = `^` + slots + `([a-z0-9_]*_[0-9]+|[a-z0-9_]{40})_[0-9a-f]{6}(` + cloneSlotSuffix + `)?$`

var ownSlot = regexp.MustCompile(ownSlotPattern)

// How much WAL is retained for a disconnected member, and for how long. A member that has left
// permanently looks the same. With hot_standby_feedback, a slot also keeps vacuum from removing
// dead rows.
const (
	keptWAL          ferryman.Bytes = 4 << 30 // unless the user sets max_slot_wal_keep_size
	keptFor                         = 24 * time.Hour
	keptWithFeedback                = time.Hour
)

// slot returns the name of the replication slot that retains WAL for the member at addr.
func slot(addr string) string {
	plain := strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= '0' && r <= '9' {
			return r
		}
		return '_'
	}, strings.ToLower(addr))
	return fmt.Sprintf("%s%.40s_%.3x", slots, plain, sha256.Sum256([]byte(addr)))
}

// slotInfo is a row of pg_replication_slots. Columns that a PostgreSQL version lacks are false.
type slotInfo struct {
	Name      string `json:"slot_name"`
	Type      string `json:"slot_type"`
	Active    bool   `json:"active"`
	Temporary bool   `json:"temporary"`
	Restart   lsn    `json:"restart_lsn"`
	Failover  bool   `json:"failover"`
	Synced    bool   `json:"synced"`
	Lost      bool   `json:"lost"`
	Feedback  bool   `json:"feedback"`  // it holds vacuum back
	Unbounded bool   `json:"unbounded"` // the limit is off or raised, and not by the user
}

func (s slotInfo) ours() bool { return s.Type == "physical" && ownSlot.MatchString(s.Name) }

func (c *client) slots(ctx context.Context) (all []slotInfo, err error) {
	err = c.ask(ctx, `select coalesce(json_agg(s order by slot_name), '[]') from (
		select *, wal_status = 'lost' as lost, xmin is not null or catalog_xmin is not null as feedback,
			(select coalesce(sourcefile like '%/`+slotSettingsName+`', setting = '-1')
				from pg_settings where name = 'max_slot_wal_keep_size') as unbounded
		from pg_replication_slots) s`, &all)
	return all, err
}

// liftLimitForUserSlots lifts our default max_slot_wal_keep_size while users have slots, which it
// would invalidate too. The engine then enforces the limit for its own slots.
func liftLimitForUserSlots(all []slotInfo) []setting {
	if !slices.ContainsFunc(all, func(s slotInfo) bool { return !s.ours() && !s.Temporary }) {
		return nil
	}
	return []setting{{"max_slot_wal_keep_size", "-1"}}
}

// idleSince returns the time since which this agent has seen each member slot inactive.
func idleSince(all []slotInfo, before map[string]time.Time, now time.Time) map[string]time.Time {
	idle := map[string]time.Time{}
	for _, s := range all {
		if !s.ours() || s.Active {
			continue
		}
		idle[s.Name] = now
		if since, ok := before[s.Name]; ok {
			idle[s.Name] = since
		}
	}
	return idle
}

// excludeApplyDelays returns idle with each delayed member's time starting after its delay. Such a
// standby reconnects only when it has replayed its WAL, and still needs the slot then.
func excludeApplyDelays(idle map[string]time.Time, delays map[string]ferryman.Duration) map[string]time.Time {
	idle = maps.Clone(idle)
	for addr, delay := range delays {
		if since, ok := idle[slot(addr)]; ok {
			idle[slot(addr)] = since.Add(delay.Std())
		}
	}
	return idle
}

// dropReason returns why an inactive slot does more harm than good, or "". A new base backup for
// one member is better than a primary with a full disk.
func (s slotInfo) dropReason(end lsn, idle time.Duration, space *ferryman.Disk) string {
	switch retained := s.retained(end); {
	case s.Lost:
		return "PostgreSQL has invalidated the replication slot"
	case space != nil && space.Short() && retained > space.Free:
		return "the disk is nearly full"
	case s.Unbounded && !s.isClone() && retained > keptWAL:
		return "the WAL retained by the replication slot exceeds the limit of " + keptWAL.Human()
	case s.Feedback && idle >= keptWithFeedback:
		return "the replication slot has been inactive for an hour and holds back vacuum"
	case idle >= keptFor:
		return "the replication slot has been inactive for 24 hours"
	}
	return ""
}

// dropSlot drops a slot, unless it is gone or has become active.
func (c *client) dropSlot(ctx context.Context, name string) (dropped bool, err error) {
	err = c.ask(ctx, "select pg_drop_replication_slot("+quote(name)+")", nil)
	if err != nil && !hasCode(err, objectInUse, undefinedObject) {
		return false, fmt.Errorf("cannot drop replication slot %s on %s: %w", name, c.addr, err)
	}
	return err == nil, nil
}

func (c *client) createSlot(ctx context.Context, name string) error {
	err := c.ask(ctx, "select pg_create_physical_replication_slot("+quote(name)+", true)", nil)
	if err != nil && !hasCode(err, duplicateObject) {
		return fmt.Errorf("create replication slot %s on %s (max_replication_slots must "+
			"allow one per member): %w", name, c.addr, err)
	}
	return nil
}

func (c *client) advanceSlot(ctx context.Context, name string, to lsn) error {
	return c.ask(ctx, fmt.Sprintf(`select pg_replication_slot_advance(slot_name, '%[2]s') from pg_replication_slots
		where slot_name = %[1]s and not active and restart_lsn < '%[2]s'`, quote(name), to), nil)
}

// mirrorSlots creates and advances the wanted slots of a standby. Dropping the others is a task.
func (c *client) mirrorSlots(ctx context.Context, here []slotInfo, wanted map[string]lsn) (err error) {
	missing := maps.Clone(wanted)
	for _, s := range here {
		to, ok := wanted[s.Name]
		switch {
		case !ok || s.Active:
		case s.Lost || s.Feedback:
			// Re-create the slot, or its old xmin would hold back vacuum on the primary.
			_, failed := c.dropSlot(ctx, s.Name)
			err = errors.Join(err, failed)
			continue
		case to > s.Restart:
			err = errors.Join(err, c.advanceSlot(ctx, s.Name, to))
		}
		delete(missing, s.Name)
	}
	for name := range missing {
		err = errors.Join(err, c.createSlot(ctx, name))
	}
	return err
}

// keeps ensures that the source has a valid slot of that name.
func (s *source) keeps(ctx context.Context, name string) error {
	all, err := s.slots(ctx)
	for _, one := range all {
		if one.Name == name && !one.Lost {
			return nil
		} else if one.Name == name {
			_, err = s.dropSlot(ctx, name)
		}
	}
	if err != nil {
		return err
	}
	return s.createSlot(ctx, name)
}

// slotSettingsName is the file with the settings derived from the existing slots. The host's
// configuration and the desired state's parameters override it.
const slotSettingsName = "ferryman-slots.conf"

func (e *Engine) setSlotSettings(ctx context.Context, c *client, settings ...[]setting) error {
	var text []byte
	for _, s := range slices.Concat(settings...) {
		text = fmt.Appendln(text, s)
	}
	path := filepath.Join(e.cfg.Dir, slotSettingsName)
	if now, _ := os.ReadFile(path); string(now) == string(text) {
		return nil
	}
	if err := generate(path, text); err != nil {
		return err
	}
	return c.ask(ctx, "select pg_reload_conf()", nil)
}
