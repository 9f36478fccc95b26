package redis_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman"
)

func TestRollbackAcrossReleases(t *testing.T) {
	t.Parallel()
	dir := os.Getenv("REDIS_NEWER")
	if dir == "" {
		t.Skip("REDIS_NEWER names no directory made by scripts/redis-newer; scripts/lab/test runs this")
	}
	primary, replica := newPair(t)
	source := ferryman.Args{From: primary.cfg.Address, Epoch: 1}
	for _, name := range []string{"redis-8.0", "valkey-8.1"} {
		next := ferryman.Args{Version: "7.0.99", Home: filepath.Join(dir, name)} // a misleading name
		if r := replica.do(ferryman.OpPreflight, next); !r.NoReturn || len(r.Blockers) > 0 {
			t.Errorf("%s: got %+v, want NoReturn", name, r)
		}
		replica.do(ferryman.OpCheckpoint, ferryman.Args{})
		replica.stop()
		command, err := replica.Command(t.Context(), next.Home)
		if err != nil {
			t.Fatal(err)
		}
		stop := run(t, replica.Engine, replica.cfg.Dir, command.Exec...)
		replica.do(ferryman.OpFollow, source)
		replica.do(ferryman.OpVerify, ferryman.Args{})
		stop()

		old := ferryman.Args{Version: "7.0.15"}
		if got := replica.do(ferryman.OpPreflight, old).Blockers; !strings.Contains(fmt.Sprint(got), "cannot load") {
			t.Errorf("%s: got %q, want the old version blocked", name, got)
		}
		preserved := replica.do(ferryman.OpClone, ferryman.Args{From: source.From, Force: true}).SetAside
		if _, err := os.Stat(filepath.Join(preserved, "dump.rdb")); err != nil {
			t.Error(err)
		}
		if got := replica.do(ferryman.OpPreflight, old).Blockers; len(got) > 0 {
			t.Errorf("%s: got %q after the clone", name, got)
		}
		replica.start()
		replica.do(ferryman.OpClone, source)
		replica.do(ferryman.OpVerify, ferryman.Args{})
		if got := replica.command("GET key"); got != "value" {
			t.Errorf("%s: got %q, want the primary's value", name, got)
		}
	}
}
