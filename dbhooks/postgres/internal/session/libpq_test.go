package session

import (
	"strings"
	"testing"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/replslot"
)

func TestConninfoIsQuoted(t *testing.T) {
	t.Parallel()
	d := NewDialer(dbhooks.Config{Address: "b:1", Dir: `/d'e\f`, Password: "secret"}, nil)
	line := conf.Set("primary_conninfo", d.Conninfo("a:2")).String()
	if want := `passfile=''/d\\''e\\\\f/ferryman-password''`; !strings.Contains(line, want) || strings.Contains(line, "secret") {
		t.Errorf("got %s, want %s in it, and no password", line, want)
	}
	if got := replslot.Name("N1.example.com:5432"); !strings.HasPrefix(got, "ferryman_n1_example_com_5432_") || len(got) > 63 || got == replslot.Name("n1-example.com:5432") {
		t.Errorf("slot: got %q", got)
	}
}
