package reserve

import (
	"encoding/json"
	"fmt"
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
		Shared: definitions{"role clerk": "1"},
		Slots:  []slot{{Name: replslot.ReserveName("shop"), Confirmed: lsn{100}}},
		Databases: map[string]*contents{"template1": {}, "shop": {
			Objects: definitions{"table public.log": "2", "materialized view public.totals": "3"},
			Watched: []watched{{OID: keylessOID, Name: "public.log", Inserts: true, Mark: "a"}},
		}},
	}
}

func TestFindLosses(t *testing.T) {
	for want, change := range map[string]func(*record, *evidence){
		"":                             func(*record, *evidence) {},
		"(altered role clerk)":         func(_ *record, e *evidence) { e.Shared["role clerk"] = "9" },
		"(dropped table public.log)":   func(_ *record, e *evidence) { delete(e.Databases["shop"].Objects, "table public.log") },
		"template1 (new schema s)":     func(_ *record, e *evidence) { e.Databases["template1"].Objects = definitions{"schema s": ""} },
		"refreshed or altered":         func(_ *record, e *evidence) { e.Databases["shop"].Objects["materialized view public.totals"] = "9" },
		"does not have replication":    func(_ *record, e *evidence) { e.Slots = nil },
		"invalidated":                  func(_ *record, e *evidence) { e.Slots[0].Lost = true },
		"dropped, renamed or closed":   func(_ *record, e *evidence) { delete(e.Databases, "shop") },
		"start again (capture)":        func(_ *record, e *evidence) { e.Slots = append(e.Slots, slot{Name: "capture"}) },
		"unlogged tables in database":  func(_ *record, e *evidence) { e.Databases["shop"].Unlogged = []string{"public.cache"} },
		"could not be ruled out":       func(_ *record, e *evidence) { e.Databases["shop"].Watched[0].Mark = "b" },
		"without a usable key":         func(r *record, _ *evidence) { r.Verdicts["shop"][keylessOID] = verdict{"a", differs} },
		"ruled out in database shop (": func(r *record, _ *evidence) { r.Verdicts["shop"][keylessOID] = verdict{"a", unverifiable} },
		"prepared transactions (a)":    func(_ *record, e *evidence) { e.Prepared = []preparedTransaction{{"a", true}, {"b", false}} },
		"forked":                       func(r *record, _ *evidence) { r.Diverged = "forked" },
	} {
		_, baseline := current()
		r, now := current()
		change(r, now)
		got := r.findLosses(baseline, now)
		if len(got) != min(len(want), 1) || !strings.Contains(strings.Join(got, ""), want) {
			t.Errorf("got %q, want only a loss with %q", got, want)
		}
	}
	if r, now := current(); len(r.findLosses(nil, now)) != 1 {
		t.Error("a missing baseline is not a loss")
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

func TestIsSubsetCountsDuplicates(t *testing.T) {
	if !isSubset([]int64{1, 1}, []int64{1, 2, 1}) || isSubset([]int64{1, 1}, []int64{1, 2}) {
		t.Error("deleting one of two equal rows must be noticed, and inserting one must not")
	}
}

func TestHasForkedDetectsAppliedWALThatThePrimaryLacks(t *testing.T) {
	third := wal.Lineage{Position: wal.Position{System: "7", Timeline: 3, LSN: 900},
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
		"23505 logical replication worker: ERROR:  outdated",
		"55000 logical replication apply worker: ERROR:  relation is missing",
		"08006 logical replication worker: ERROR:  could not connect to the publisher: refused",
		"57P01 logical replication worker: FATAL:  terminating",
		"42601 client backend: ERROR:  syntax error",
	} {
		log += fmt.Sprintf("2026-01-01 00:00:00.000 UTC [12] %d.500 %s\n", 100+i, line)
	}
	want := applyErrors{"could not connect to the publisher: refused", "relation is missing"}
	if got := parseApplyErrors(log, time.Unix(101, 0)); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	if got := parseApplyErrors(log, time.Unix(102, 0)); got.change != "" {
		t.Errorf("an old error counts: %+v", got)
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
			databases: []outlook{{database: database{Name: "shop", Tables: 1}, PLpgSQL: true},
				{database: database{Name: "empty"}}, {database: database{Name: "model", Template: true, Tables: 1}}}}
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
