package sqlobjects

import (
	"slices"
	"strings"
	"testing"

	"github.com/go-sql-driver/mysql"
)

func TestWithEventsDisabled(t *testing.T) {
	const decoy = " ON COMPLETION PRESERVE ENABLE "
	event := func(quote, status string) string {
		return "CREATE DEFINER=`root`@`%` EVENT " + quote + "it's" + decoy + quote + " ON SCHEDULE EVERY '1:2' " +
			"HOUR_MINUTE STARTS '2026-01-01 00:00:00' ON COMPLETION NOT PRESERVE " + status + " DO SET @a = 1 /* \xe4" + decoy + "*/"
	}
	for _, tc := range []struct{ quote, from, to string }{
		{"`", "ENABLE", "DISABLE"},
		{`"`, "ENABLE", "DISABLE"},
		{"`", "DISABLE", "DISABLE"},
		{"`", "DISABLE ON REPLICA", "DISABLE ON REPLICA"},
	} {
		got, names, err := Set{{Kind: Event, Name: "e", Create: []byte(event(tc.quote, tc.from))}}.WithEventsDisabled()
		if err != nil || string(got[0].Create) != event(tc.quote, tc.to) || (len(names) == 1) != (tc.from == "ENABLE") {
			t.Errorf("%+v: got %q, %q, %v", tc, got[0].Create, names, err)
		}
	}
	if _, _, err := (Set{{Kind: Event, Create: []byte("CREATE EVENT e")}}).WithEventsDisabled(); err == nil {
		t.Error("an event of unknown status was accepted")
	}
}

func TestDifferences(t *testing.T) {
	here := Set{
		{Kind: Account, Name: "agent", Administrative: true},
		{Kind: Account, Name: "salted", Create: []byte("a")},
		{Kind: Account, Name: "app", Grants: []string{"GRANT SELECT"}},
		{Kind: Event, Name: "nightly"},
		{Kind: Trigger, Name: "audit", Position: 1},
		{Kind: Function, Name: "f", Session: map[string]string{"sql_mode": "ANSI"}},
		{Kind: View, Name: "v"},
	}
	there := Set{
		{Kind: Account, Name: "salted", Create: []byte("b")},
		{Kind: Account, Name: "app"},
		{Kind: Trigger, Name: "audit", Position: 2},
		{Kind: Function, Name: "f"},
		{Kind: Procedure, Name: "f"},
	}
	want := []string{
		"function f has another definition", "procedure f is missing here", "trigger audit fires in another order",
		"user app has other privileges", "view v is missing there",
	}
	if got := here.Differences(there); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestFailureOmitsPasswordHash(t *testing.T) {
	failed := task{Kind: Account, Name: "app", err: &mysql.MySQLError{Number: 1064, Message: "near '0x2441'"}}
	if got := failed.failure().Error(); strings.Contains(got, "0x2441") || !strings.Contains(got, "1064") {
		t.Errorf("got %q", got)
	}
}
