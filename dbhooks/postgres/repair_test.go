package postgres_test

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres"
	"ferryman/model"
)

func (n *instance) signalPostmaster(sig syscall.Signal) {
	n.t.Helper()
	raw, err := os.ReadFile(n.inData("postmaster.pid"))
	succeed(n.t, err)
	pid, err := strconv.Atoi(strings.Fields(string(raw))[0])
	succeed(n.t, err)
	succeed(n.t, syscall.Kill(pid, sig))
}

// stopImmediately leaves the data as a crash does.
func (n *instance) stopImmediately() {
	n.t.Helper()
	n.signalPostmaster(syscall.SIGQUIT)
	<-n.ended
}

func (n *instance) plantFiles(content string, names ...string) {
	n.t.Helper()
	for _, name := range names {
		succeed(n.t, os.WriteFile(n.inData(name), []byte(content), 0o600))
	}
}

// eachFile applies change to the files in the data directory that match pattern.
func (n *instance) eachFile(pattern string, change func(path string) error) {
	n.t.Helper()
	paths, err := filepath.Glob(n.inData(pattern))
	succeed(n.t, err)
	for _, path := range paths {
		succeed(n.t, change(path))
	}
}

func TestCloneReplacesDamagedData(t *testing.T) {
	t.Parallel()
	primary, n := newInstance(t, server(t), nil).bootstrap(), newInstance(t, server(t), nil)
	primary.addTablespace()
	n.rejoins(model.OpClone, primary, 1)
	for _, tt := range []struct {
		diagnosis string
		damage    func()
	}{
		{"pg_control: no such file", func() { n.eachFile("[gP]*", os.RemoveAll) }},
		{"pg_control is corrupt", func() { n.plantFiles("garbage", "global/pg_control") }},
		{"PG_VERSION is corrupt", func() { n.plantFiles("\x00\x00\x00", "PG_VERSION") }},
		{"is truncated", func() {
			n.eachFile("pg_wal/"+strings.Repeat("?", 24), func(path string) error {
				return os.Truncate(path, 8<<20)
			})
		}},
		{"backup_label", func() {
			n.plantFiles("garbage", "backup_label", "recovery.conf", "postmaster.pid", "promote",
				"postgresql.auto.conf")
		}},
	} {
		t.Log(tt.diagnosis)
		n.stopImmediately()
		tt.damage()
		_, err := n.try(model.OpRewind, model.Args{Epoch: 1, From: primary.cfg.Address})
		failsWith(t, err, tt.diagnosis)
		preserved := n.rejoins(model.OpClone, primary, 1).SetAside
		if found, _ := filepath.Glob(preserved + "/pg_tblspc/*/PG_*"); len(found) != 1 {
			t.Fatalf("tablespaces preserved in %q: got %v, want one", preserved, found)
		}
		n.answers("select count(*) from spaced where pg_is_in_recovery()", "1000")
		succeed(t, os.RemoveAll(preserved))
	}
}

func TestForcedClone(t *testing.T) {
	t.Parallel()
	primary, n := pair(t, server(t), nil)
	forced := model.Args{Epoch: 1, From: primary.cfg.Address, Force: true}
	for _, tt := range []struct {
		name    string
		prepare func()
	}{
		{"streaming", func() {}},
		{"frozen", func() { n.signalPostmaster(syscall.SIGSTOP) }},
		{"half wiped while running", func() { n.eachFile("p*", os.RemoveAll) }},
		{"another system identifier", func() {
			other := newInstance(t, n.cfg.Program, nil)
			_, err := other.Command(t.Context(), "")
			n.stopImmediately()
			succeed(t, err, os.RemoveAll(n.inData("")), os.Rename(other.inData(""), n.inData("")))
		}},
	} {
		t.Log(tt.name)
		tt.prepare()
		n.plantFiles(tt.name, "base/note")
		preserved := n.must(model.OpClone, forced).SetAside
		fileHas(t, preserved+"/base/note", tt.name)
		<-n.ended
		n.start()
		n.must(model.OpFollow, model.Args{Epoch: 1, From: primary.cfg.Address})
		succeed(t, os.RemoveAll(preserved))
	}

	backwards := model.Args{Epoch: 1, From: n.cfg.Address, Force: true}
	_, err := primary.try(model.OpClone, backwards)
	failsWith(t, err, "writable primary")
	primary.stopImmediately()
	if _, err := primary.try(model.OpClone, backwards); !errors.Is(err, dbhooks.ErrEpoch) {
		t.Errorf("forced clone of the crashed primary: got %v, want %v", err, dbhooks.ErrEpoch)
	}
	_, err = n.try(model.OpClone, forced)
	failsWith(t, err, "replication source")
	n.answers("select 'still serving'", "still serving")
}

// Neither a crashed primary nor a crashed standby has to be started before it is rewound.
func TestRewindCrashedServers(t *testing.T) {
	t.Parallel()
	old, next := pair(t, server(t), nil)
	standby := newInstance(t, old.cfg.Program, nil)
	standby.rejoins(model.OpClone, old, 1)
	next.must(model.OpPromote, model.Args{Epoch: 2})
	old.ask("create table lost (n int); select pg_switch_wal()")
	const lost = "select count(*) from pg_class where relname = 'lost'"
	standby.awaitAnswer("1", lost)
	for _, n := range []*instance{standby, old} {
		n.stopImmediately()
		n.plantFiles("", "postmaster.pid", "recovery.signal", "promote")
		n.rejoins(model.OpRewind, next, 2)
		n.answers(lost, "0")
		n.answers("select pg_is_in_recovery()", "t")
	}
}

// Ferryman does not raise a max_slot_wal_keep_size that the user has set. If the primary removes
// the WAL that two clones in a row need, the third attempt fails and names that setting.
func TestCloneOutrunByThePrimary(t *testing.T) {
	t.Parallel()
	primary, n := newInstance(t, server(t), nil).bootstrap(), newInstance(t, server(t), nil)
	setLimit := func(limit string) {
		primary.must(model.OpConfigure, model.Args{Parameters: map[string]string{
			"max_slot_wal_keep_size": limit, "wal_keep_size": "0"}})
	}
	setLimit("1MB")
	from := model.Args{Epoch: 1, From: primary.cfg.Address}
	for range 2 {
		n.must(model.OpClone, from)
		primary.recycles()
	}
	_, err := n.try(model.OpClone, from)
	failsWith(t, err, "raise max_slot_wal_keep_size")

	setLimit("1GB")
	n.must(model.OpClone, from)
	own := postgres.Slot(n.cfg.Address)
	primary.ask("select pg_drop_replication_slot('" + own + "')") // as happens at 4 GB
	primary.recycles()
	n.start()
	n.must(model.OpFollow, from)
	n.untilWithUpkeep("the clone slot is dropped", func(model.Instance) bool {
		return primary.ask(slotNames) == own
	})
}

// After the loss of its WAL disk, a standby gets segments from the archive, but no history file.
func TestLostWALDiskIsReportedAsDamage(t *testing.T) {
	t.Parallel()
	n, next := pair(t, server(t), nil)
	n.switchOver(next, 1)
	next.ask("checkpoint")
	next.ask("create table t ()")
	n.awaitAnswer("1", "select count(*) from pg_class where relname = 't'")
	n.ask("checkpoint")
	n.stopImmediately()
	n.eachFile("pg_wal/*.history", os.Remove)
	n.launch()
	<-n.ended
	says := func(text string) {
		t.Helper()
		if in, err := n.Status(t.Context()); err != nil || !in.Diverged || !strings.Contains(in.Reason, text) {
			t.Errorf("got %+v, %v; want damage: %s", in, err, text)
		}
	}
	says(".history")
	succeed(t, os.RemoveAll(n.inData("pg_wal")), os.Symlink(n.cfg.Dir+"/unmounted", n.inData("pg_wal")))
	says("mount or create")
}
