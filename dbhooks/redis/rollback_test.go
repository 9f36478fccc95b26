package redis_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/model"
)

func TestRollbackAcrossReleases(t *testing.T) {
	t.Parallel()
	dir := os.Getenv("REDIS_NEWER")
	if dir == "" {
		t.Skip("REDIS_NEWER names no directory made by scripts/redis-newer; scripts/lab/test runs this")
	}
	primary, replica := newPair(t)
	source := model.Args{From: primary.cfg.Address, Epoch: 1}
	for _, name := range []string{"redis-8.0", "valkey-8.1"} {
		next := model.Args{Version: "7.0.99", Home: filepath.Join(dir, name)} // a misleading name
		if r := replica.do(model.OpPreflight, next); !r.NoReturn || len(r.Blockers) > 0 {
			t.Errorf("%s: got %+v, want NoReturn", name, r)
		}
		replica.do(model.OpCheckpoint, model.Args{})
		replica.stop()
		command, err := replica.Command(t.Context(), next.Home)
		if err != nil {
			t.Fatal(err)
		}
		stop := run(t, replica.Engine, replica.cfg.Dir, command.Exec...)
		replica.do(model.OpFollow, source)
		replica.do(model.OpVerify, model.Args{})
		stop()

		old := model.Args{Version: "7.0.15"}
		if got := replica.do(model.OpPreflight, old).Blockers; !strings.Contains(fmt.Sprint(got), "cannot load") {
			t.Errorf("%s: got %q, want the old version blocked", name, got)
		}
		preserved := replica.do(model.OpClone, model.Args{From: source.From, Force: true}).SetAside
		if _, err := os.Stat(filepath.Join(preserved, "dump.rdb")); err != nil {
			t.Error(err)
		}
		if got := replica.do(model.OpPreflight, old).Blockers; len(got) > 0 {
			t.Errorf("%s: got %q after the clone", name, got)
		}
		replica.start()
		replica.do(model.OpClone, source)
		replica.do(model.OpVerify, model.Args{})
		if got := replica.command("GET key"); got != "value" {
			t.Errorf("%s: got %q, want the primary's value", name, got)
		}
	}
}
