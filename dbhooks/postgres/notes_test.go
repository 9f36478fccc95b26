package postgres_test

import (
	"os"
	"strings"
	"testing"

	"ferryman/model"
)

func hasNote(t *testing.T, r model.Result, want string) {
	t.Helper()
	if !strings.Contains(strings.Join(r.Notes, "\n"), want) {
		t.Errorf("got notes %q, want one with %q", r.Notes, want)
	}
}

func TestRevertedStandbyNamesAreExplained(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil).bootstrap()
	args := model.Args{Sync: &model.Sync{Replicas: 1, Of: []string{"replica:5432"}}}
	n.must(model.OpSync, args)
	n.ask("alter system set synchronous_standby_names = ''")
	hasNote(t, n.must(model.OpSync, args), "reverted ALTER SYSTEM SET synchronous_standby_names = ''")
	if r := n.must(model.OpSync, args); len(r.Notes) > 0 {
		t.Errorf("nothing was reverted: got notes %q", r.Notes)
	}
}

func TestCloneDisablesInvalidSettings(t *testing.T) {
	t.Parallel()
	primary := newInstance(t, server(t), nil).bootstrap()
	const config = "work_mem = '9MB'\nshared_buffers = 16 MB x\nno_such_setting = 1\n"
	succeed(t, os.WriteFile(primary.inData("postgresql.auto.conf"), []byte(config), 0o600))
	n := newInstance(t, server(t), nil)
	hasNote(t, n.rejoins(model.OpClone, primary, 1), "invalid lines (2, 3)")
	n.answers("show work_mem", "9MB")
}
