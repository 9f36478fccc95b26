package postgres_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"ferryman/model"
)

func TestDeletingACorruptMarker(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	corruptAndDelete := func(n *instance) {
		t.Helper()
		path := filepath.Join(n.cfg.Dir, "ferryman-marker.json")
		succeed(t, os.WriteFile(path, nil, 0o600))
		if _, err := n.Status(t.Context()); err == nil || !strings.Contains(err.Error(), "delete the file") {
			t.Fatalf("got %v, want the remedy", err)
		}
		succeed(t, os.Remove(path))
	}
	serves := func(in model.Instance) bool { return in.Healthy && in.Writable && in.Epoch == 1 }

	corruptAndDelete(primary)
	primary.ask("create table t ()")
	// The planner sends promote to a server that is already writable only if it reports Adoption.
	primary.until("it asks for its epoch", func(in model.Instance) bool { return in.Writable && in.Adoption != nil })
	primary.must(model.OpPromote, model.Args{Epoch: 1})
	primary.until("the running primary has its role again", serves)

	primary.stopWith(syscall.SIGINT)
	corruptAndDelete(primary)
	primary.start()
	primary.awaitAnswer("t", "select pg_is_in_recovery()")
	primary.must(model.OpPromote, model.Args{Epoch: 1})
	primary.until("the restarted primary has its role again", serves)

	corruptAndDelete(replica)
	replica.must(model.OpClone, model.Args{Epoch: 1, From: primary.cfg.Address, Force: true})
	<-replica.ended
	replica.start()
	replica.followAt(1, primary)
	replica.awaitAnswer("t", "select to_regclass('t')")
}

func TestPromotionUsesTheFilesThatItsPreflightPrepared(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	prepared := func() (found []string) {
		for _, dir := range []string{"", "*/pgsql_tmp"} {
			files, err := filepath.Glob(filepath.Join(replica.cfg.Dir, dir, "*.next-*"))
			succeed(t, err)
			found = append(found, files...)
		}
		return found
	}
	replica.must(model.OpPreflight, model.Args{Epoch: 2})
	if files := prepared(); len(files) != 2 {
		t.Errorf("got %q, want a marker and an interlock", files)
	}
	replica.until("it is still a standby", func(in model.Instance) bool { return in.Streaming && in.Epoch == 1 })
	primary.must(model.OpFence, model.Args{Epoch: 1})
	replica.must(model.OpPromote, model.Args{Epoch: 2})
	if files := prepared(); len(files) > 0 {
		t.Errorf("the promotion did not use %q", files)
	}
}
