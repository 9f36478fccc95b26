package reserve

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/wal"
)

const keylessOID = 16400

// current returns the record of a reserve that lacks no changes, and a matching snapshot of the
// primary.
func current() (*record, *evidence) {
	r := &record{
		Databases: []database{{Name: "shop", Tables: 2}, {Name: "template1", Template: true}},
		Verdicts:  map[string]map[uint32]verdict{"shop": {keylessOID: {Mark: "a"}}},
	}
	return r, &evidence{
		Shared: definitions{"role clerk": "1", "database shop": "4"}, Unversioned: definitions{"database shop": "5"},
		Slots: []slot{{Name: replslot.ReserveName("shop"), Confirmed: lsn{100}}},
		Databases: map[string]*contents{"template1": {}, "shop": {
			Objects: definitions{"table public.log": "2", "materialized view public.totals": "3"},
			Watched: []watched{{OID: keylessOID, Mark: "a"}}, inventory: shopInventory(),
		}},
	}
}

func shopInventory() inventory {
	return inventory{
		Tables: []table{{OID: keylessOID, Root: keylessOID, Name: "public.log", Size: 8192, Subscribed: true},
			{OID: 16500, Root: 16500, Name: "public.orders", Size: 8192, Subscribed: true}},
		ForeignKeys: []foreignKey{{"log_order on public.log", "k", [2]uint32{keylessOID, 16500}}},
	}
}

func TestCopiesAndLosses(t *testing.T) {
	const copiesLog, breaksKey = "tables in database shop (public.log)", "foreign keys in database shop (log_order on public.log)"
	type state struct {
		*record
		*evidence
		shop *contents
		own  *inventory
	}
	for _, c := range []struct {
		name   string
		change func(state)
		copies string
		losses []string
	}{
		{"no change", func(state) {}, "", nil},
		{"an unpublished change", func(s state) { s.shop.Watched[0].Mark = "b" }, copiesLog, nil},
		{"an older agent's verdict", func(s state) { s.Verdicts["shop"][keylessOID] = verdict{"a", "differs"} }, copiesLog, nil},
		{"a table that is set aside", func(s state) { s.own.Tables[0].Subscribed = false }, copiesLog, nil},
		{"an older agent's export", func(s state) { s.shop.Watched[0].Mark, s.shop.inventory = "b", inventory{} }, copiesLog, nil},
		{"an empty table", func(s state) { s.own.Tables[0], s.shop.Tables[0].Size = table{OID: keylessOID, Root: keylessOID}, 0 }, "", nil},
		{"a dropped slot", func(s state) { s.Slots = nil }, "shop, because the primary does not have", nil},
		{"a lost slot", func(s state) { s.Slots[0].Lost = true }, "invalidated", nil},
		{"a fork", func(s state) { s.Diverged = "forked" }, "failover or restore", nil},
		{"a stuck database", func(s state) { s.Stuck = map[string]string{"shop": "why"} }, "cannot apply a change (why)", nil},
		{"too large a table", func(s state) { s.shop.Watched[0].Mark, s.shop.Tables[0].Size = "b", 10<<30 }, "",
			[]string{"(public.log), unless rollout.majorUpgrade.maxDowntime is raised to 8m0s", breaksKey}},
		{"an altered table without a key", func(s state) { s.own.Tables[0].ByValue, s.shop.Objects["table public.log"] = true, "9" },
			copiesLog, []string{"(altered table public.log)"}},
		{"a dropped table", func(s state) { s.shop.Tables = s.shop.Tables[1:]; delete(s.shop.Objects, "table public.log") }, "",
			[]string{breaksKey, "(dropped table public.log)"}},
		{"a new partition", func(s state) {
			s.shop.Tables = append(s.shop.Tables, table{OID: 16600, Root: 16500, Name: "p", Size: 1})
		}, "",
			[]string{"new tables in database shop (p)", breaksKey}},
		{"a dropped foreign key", func(s state) { s.shop.ForeignKeys = nil }, "", []string{breaksKey}},
		{"an unlogged table", func(s state) { s.shop.Unlogged = []string{"public.cache"} }, "", []string{"unlogged tables"}},
		{"SET UNLOGGED", func(s state) { s.shop.Unlogged, s.shop.Tables[0].Unlogged = []string{"public.log"}, true }, copiesLog, nil},
		{"a role", func(s state) { s.Shared["role clerk"] = "9" }, "", []string{"(altered role clerk)"}},
		{"a collation version", func(s state) { s.Shared["database shop"] = "9" }, "", nil},
		{"a template", func(s state) { s.evidence.Databases["template1"].Objects = definitions{"schema s": ""} }, "",
			[]string{"template1 (new schema s)"}},
		{"a refresh", func(s state) { s.shop.Objects["materialized view public.totals"] = "9" }, "", []string{"refreshed or altered"}},
		{"a dropped database", func(s state) { delete(s.evidence.Databases, "shop") }, "", []string{"dropped, renamed or closed"}},
		{"a user's slot", func(s state) { s.Slots = append(s.Slots, slot{Name: "capture"}) }, "", []string{"start again (capture)"}},
		{"prepared transactions", func(s state) { s.Prepared = []preparedTransaction{{"a", true}, {"b", false}} }, "",
			[]string{"prepared transactions (a)"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, baseline := current()
			r, now := current()
			own, plan := shopInventory(), new(undoPlan)
			c.change(state{r, now, now.Databases["shop"], &own})
			for i, own := range []inventory{own, {}} {
				if now.Databases[r.Databases[i].Name] != nil {
					plan.databases = append(plan.databases, r.planDatabase(r.Databases[i], own, baseline, now))
				}
			}
			plan.fit(time.Minute)
			if got := strings.Join(plan.describe(), "; "); !strings.Contains(got, c.copies) || c.copies == "" && got != "" {
				t.Errorf("the undo would copy %q, want %q", got, c.copies)
			}
			if got := r.findLosses(baseline, now, plan).short; !slices.EqualFunc(got, c.losses, strings.Contains) {
				t.Errorf("the losses are %q, want %q", got, c.losses)
			}
		})
	}
	if r, now := current(); len(r.findLosses(nil, now, new(undoPlan)).short) != 1 {
		t.Error("a missing baseline is not a loss")
	}
}

func TestSummaryRefersToAllNames(t *testing.T) {
	m := &Manager{dir: t.TempDir()}
	var l lossList
	l.addNamed("tables", append(slices.Repeat([]string{"t"}, 20), "last"), "")
	path := filepath.Join(m.dir, lossesName)
	got := m.summarize(l)
	if text, err := os.ReadFile(path); len(got) != 2 || !strings.HasSuffix(got[1], path) || !strings.Contains(string(text), "last") {
		t.Errorf("got %q, and a file with %q (%v)", got, text, err)
	}
}

func TestEvidenceSurvivesEncoding(t *testing.T) {
	_, want := current()
	want.Slots[0].Needed, want.Databases["shop"].Sequences = new(lsn), []sequence{{1, 1<<63 - 1, true}}
	text, err := json.Marshal(want)
	var got *evidence
	if err != nil || json.Unmarshal(text, &got) != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("%s was decoded as %+v: %v", text, got, err)
	}
}

func TestBoundedTruncatesTheListOfLosses(t *testing.T) {
	got := bounded(slices.Repeat([]string{"x"}, 30))
	if len(got) != maxLosses || got[maxLosses-1] != "19 more kinds of changes" {
		t.Errorf("got %q", got)
	}
}

func TestHasForkedDetectsAppliedWALThatThePrimaryLacks(t *testing.T) {
	third := wal.Lineage{System: "7", Timeline: 3, LSN: 900,
		Ancestors: []wal.Branch{{Timeline: 1, End: 100}, {Timeline: 2, End: 200}}}
	for _, c := range []struct {
		name, source, history string
		applied               wal.LSN
		want                  bool
	}{
		{"a switchover", "other", "7/2/", 200, false},
		{"a failover that lost WAL", "other", "7/2/", 201, true},
		{"a restart", "same", "7/2/", 500, false},
		{"two promotions that went unseen", "same", "7/1/", 500, true},
		{"another system", "other", "8/2/", 0, true},
	} {
		if got := hasForked(c.source, c.history, c.applied, primary{"same", third}); got != c.want {
			t.Errorf("after %s: got %t", c.name, got)
		}
	}
}

func TestParseApplyErrors(t *testing.T) {
	var log string
	for i, line := range []string{
		"[11] %d.500 23505 logical replication worker: ERROR:  outdated",
		"[12] %d.500 42883 logical replication apply worker: ERROR:  function is missing",
		"[13] %d.500 08006 logical replication worker: ERROR:  could not connect to the publisher: refused",
		"[12] %d.500 42883 logical replication apply worker: CONTEXT:  function f\n\tfor replication origin \"pg_7\"",
		"[14] %d.500 53100 logical replication worker: ERROR:  disk is full",
		"[15] %d.500 57P01 logical replication worker: FATAL:  terminating",
		"[16] %d.500 42601 client backend: ERROR:  syntax error",
	} {
		log += "2026-01-01 00:00:00.000 UTC " + fmt.Sprintf(line, 100+i) + "\n"
	}
	var got []string
	for _, e := range parseApplyErrors(log, time.Unix(101, 0)) {
		got = append(got, fmt.Sprintf("%.11s/%s/%t", e.message, e.origin(), e.passing))
	}
	if want := []string{"function is/pg_7/false", "could not c//true", "disk is ful//true"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestObstacleToCreatingAReserve(t *testing.T) {
	for want, change := range map[string]func(*forecast){
		"":                           func(*forecast) {},
		"sets wal_level to replica":  func(f *forecast) { f.pinned = true },
		"synchronous_standby_names":  func(f *forecast) { f.wildcard = true },
		"raise max_wal_senders to 9": func(f *forecast) { f.slots = []replslot.Slot{{Name: "capture", Type: "logical"}} },
		"max_replication_slots to 4": func(f *forecast) { f.settings["max_replication_slots"] = "3" },
		"shop lacks PL/pgSQL":        func(f *forecast) { f.databases[0].PLpgSQL = false },
		"already has a schema":       func(f *forecast) { f.databases[0].NameTaken = true },
	} {
		f := forecast{members: 3, to: 17,
			settings: map[string]string{"wal_level": "replica", "max_replication_slots": "10", "max_wal_senders": "8"},
			databases: []outlook{{Name: "shop", Tables: 1, PLpgSQL: true},
				{Name: "empty"}, {Name: "model", Template: true, Tables: 1}}}
		change(&f)
		if got := f.obstacle(); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestPublicationsCoverAllTables(t *testing.T) {
	for tables, want := range map[int]int{0: 0, 1: 2, tablesPerPublication: 2, tablesPerPublication + 1: 4} {
		if got := (database{Tables: tables}).publications(); len(got) != want {
			t.Errorf("%d tables have publications %q, want %d", tables, got, want)
		}
	}
}
