package slotcopy

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
)

func slotAt(confirmed wal.LSN, changes ...func(*replslot.Slot)) []replslot.Slot {
	s := replslot.Slot{Name: "cdc", Type: "logical", Database: "shop", Plugin: "pgoutput",
		Restart: confirmed, Confirmed: confirmed, CatalogXmin: replslot.XID(confirmed)}
	for _, change := range changes {
		change(&s)
	}
	return []replslot.Slot{s}
}

func (p Plan) summary() string {
	var parts []string
	for what, n := range map[string]int{"create": len(p.create), "load": len(p.Load), "advance": len(p.advance),
		"replace": len(p.replace), "drop": len(p.Drop), "stranded": len(p.Stranded), "usable": len(p.usable), "lacks": len(p.lacks),
		"holding": len(p.Holding)} {
		if n > 0 {
			parts = append(parts, what)
		}
	}
	slices.Sort(parts)
	return strings.Join(parts, " ")
}

func TestPlan(t *testing.T) {
	failover := func(s *replslot.Slot) { s.Failover = true }
	synced := func(s *replslot.Slot) { s.Failover, s.Synced = true, true }
	lost := func(s *replslot.Slot) { s.Lost = true }
	streamed := func(s *replslot.Slot) { s.Active, s.Command = true, "START_REPLICATION SLOT cdc" }
	reserve := func(s *replslot.Slot) { s.Name = "ferryman_reserve_8d9001d32c6a703d" }
	const epoch = 5
	usable, unusable := record{"cdc": {Copy: true, Usable: true, Epoch: epoch}}, record{"cdc": {Copy: true, Epoch: epoch}}
	own := record{"cdc": {Usable: true, Epoch: epoch - 1}}
	for _, tt := range []struct {
		name          string
		major         int
		here, primary []replslot.Slot
		known         record
		off           bool
		want          string
	}{
		{"a new slot", 16, nil, slotAt(10), nil, false, "create lacks"},
		{"a new slot before 16", 15, nil, slotAt(10), nil, false, "lacks load"},
		{"without the setting", 16, nil, slotAt(10), nil, true, ""},
		{"a slot that copies a table", 16, nil, slotAt(10, func(s *replslot.Slot) { s.Name = "pg_1_sync_2_3" }), nil, false, ""},
		{"a new copy is ahead", 16, slotAt(20), slotAt(10), unusable, false, "lacks"},
		{"its consumer has caught up", 16, slotAt(20), slotAt(20), unusable, false, "advance lacks"},
		{"a usable copy", 16, slotAt(20), slotAt(30), usable, false, "advance usable"},
		{"a former primary's slot", 16, slotAt(30), slotAt(20), own, false, "usable"},
		{"a reader's own slot on the standby", 16, slotAt(10), slotAt(20), nil, false, "lacks"},
		{"Patroni's copy before 16", 15, slotAt(10), slotAt(20), nil, false, "advance lacks"},
		{"an invalidated copy", 16, slotAt(10, lost), slotAt(20), usable, false, "drop lacks"},
		{"another slot has the name", 16, slotAt(10), slotAt(20, func(s *replslot.Slot) { s.Database = "crm" }), usable, false, "drop lacks"},
		{"the user has dropped the original", 16, slotAt(10), nil, usable, false, "drop usable"},
		{"a consumer reads the copy here", 16, slotAt(10, streamed), nil, usable, false, ""},
		{"a switchover has left the slot behind", 16, slotAt(10), nil, own, true, "stranded"},
		{"the original is invalid", 16, slotAt(10), slotAt(10, lost), usable, false, "stranded"},
		{"the setting was turned off", 16, slotAt(10), slotAt(10), usable, true, "drop usable"},
		{"PostgreSQL is to copy it", 17, nil, slotAt(10, failover), nil, false, "lacks"},
		{"PostgreSQL has copied it", 17, slotAt(10, synced), slotAt(10, failover), nil, false, "usable"},
		{"the reserve's slot is no consumer's", 17, slotAt(10, synced, reserve), slotAt(10, failover, reserve), nil, false, ""},
		{"a copy gives way to PostgreSQL's", 17, slotAt(10), slotAt(10, failover), usable, false, "lacks replace"},
		{"but not while PostgreSQL could make none", 17, slotAt(20), slotAt(10, failover), usable, false, "usable"},
	} {
		s := Standby{Number: tt.major * 10000, Epoch: epoch, Protect: !tt.off, Here: tt.here, Primary: tt.primary,
			Settings: map[string]string{"wal_level": "logical", "hot_standby_feedback": "on", "max_replication_slots": "10"}}
		if got := s.plan(maps.Clone(tt.known)).summary(); got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

// A copy that outlived a dropped original would return with a promotion, and retain WAL for nobody.
func TestCopyOutlivesItsOriginalOnlyIfAPromotionLostThat(t *testing.T) {
	for want, s := range map[string]Standby{
		"usable":      {},
		"stranded":    {LostKnown: true, Lost: []string{"cdc"}},
		"drop usable": {LostKnown: true},
	} {
		s.Info, s.Epoch, s.Protect, s.Here = session.Info{Number: 160000}, 5, true, slotAt(10)
		if got := s.plan(record{"cdc": {Copy: true, Usable: true, Epoch: 4}}).summary(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestSlotOfAFormerPrimaryDoesNotHoldBackVacuumUnnoticed(t *testing.T) {
	own := record{"cdc": {Usable: true, Epoch: 4}}
	for name, tt := range map[string]struct {
		Standby
		known          record
		feedback, want string
	}{
		"its user has dropped it since":       {Standby{Kept: []string{"cdc"}, Lost: []string{"cdc"}}, own, "on", "drop usable"},
		"the promotion has lost it":           {Standby{Lost: []string{"cdc"}}, own, "on", "holding stranded"},
		"without feedback":                    {Standby{}, own, "off", "stranded"},
		"an unknown slot":                     {Standby{ImposedFeedback: true}, nil, "on", "holding"},
		"the user has turned the feedback on": {Standby{Kept: []string{"cdc"}}, nil, "on", ""},
	} {
		s := tt.Standby
		s.Info, s.Epoch, s.Protect, s.LostKnown = session.Info{Number: 160000}, 5, true, true
		s.Here = slotAt(10, func(s *replslot.Slot) { s.Feedback = true })
		s.Settings = map[string]string{"hot_standby_feedback": tt.feedback}
		if got := s.plan(maps.Clone(tt.known)).summary(); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func TestPatronisCopyIsTakenOver(t *testing.T) {
	data := t.TempDir()
	const config = `{"ttl": 30, "slots": {"cdc": {"type": "logical", "database": "shop", "plugin": "pgoutput"}, "n2": null}}`
	if err := os.WriteFile(filepath.Join(data, "patroni.dynamic.json"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	s := Standby{Number: 160000, Protect: true, Here: slotAt(10), Primary: slotAt(20), Patroni: PatroniSlots(data)}
	if got := s.plan(nil).summary(); got != "advance lacks" {
		t.Errorf("got %q, want it to be advanced", got)
	}
}

// A server with more slots than max_replication_slots would not start.
func TestPlanLeavesOutCopiesThatDoNotFit(t *testing.T) {
	s := Standby{Number: 150000, Protect: true,
		Settings: map[string]string{"wal_level": "logical", "hot_standby_feedback": "on", "max_replication_slots": "2"}}
	for i := range 3 {
		s.Primary = append(s.Primary, slotAt(10, func(s *replslot.Slot) { s.Name = fmt.Sprint("cdc", i) })...)
	}
	if p := s.plan(nil); len(p.Load) != 2 || !strings.Contains(p.lacks["cdc2"], "max_replication_slots") {
		t.Errorf("got %v to load, and %v", p.Load, p.lacks)
	}
}
