package postgres

import (
	"strings"
	"testing"

	"ferryman/dbhooks"
)

func TestAddresses(t *testing.T) {
	t.Parallel()
	for own, want := range map[string]string{
		"": "n1", "n1": "n1", "*": "*", "localhost": "localhost,n1", "localhost, n1": "localhost, n1", "10.0.0.9 , localhost": "10.0.0.9,localhost,n1",
	} {
		if got := addresses(own, "n1"); got != want {
			t.Errorf("%q: got %q, want %q", own, got, want)
		}
	}
	if got := addresses("localhost", "0.0.0.0"); got != "0.0.0.0,localhost" {
		t.Errorf("all addresses beside one: got %q, want all first", got)
	}
}

func TestConninfoIsQuoted(t *testing.T) {
	t.Parallel()
	e := New(dbhooks.Config{Address: "b:1", Dir: `/d'e\f`, Password: "secret"})
	line := setting{"primary_conninfo", e.conninfo("a:2")}.String()
	if want := `passfile=''/d\\''e\\\\f/ferryman-password''`; !strings.Contains(line, want) || strings.Contains(line, "secret") {
		t.Errorf("got %s, want %s in it, and no password", line, want)
	}
	if got := slot("N1.example.com:5432"); !strings.HasPrefix(got, "ferryman_n1_example_com_5432_") || len(got) > 63 || got == slot("n1-example.com:5432") {
		t.Errorf("slot: got %q", got)
	}
}
