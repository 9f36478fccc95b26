package postgres

import (
	"syscall"
	"testing"
	"time"

	"ferryman"
	"ferryman/dbhooks"
)

func TestDropReason(t *testing.T) {
	t.Parallel()
	const gb = 1 << 30
	roomy, short := &ferryman.Disk{Free: 50 * gb, Size: 100 * gb}, &ferryman.Disk{Free: gb, Size: 100 * gb}
	for _, tt := range []struct {
		name  string
		slot  slotInfo
		keeps lsn
		idle  time.Duration
		room  *ferryman.Disk
		want  bool
	}{
		{"away for a while", slotInfo{}, gb, 5 * time.Hour, roomy, false},
		{"away for good", slotInfo{}, 1, keptFor, roomy, true},
		{"it holds vacuum back", slotInfo{Feedback: true}, 1, 5 * time.Hour, nil, true},
		{"lost", slotInfo{Lost: true}, 0, 0, roomy, true},
		{"within a limit of the user's", slotInfo{}, 20 * gb, 0, roomy, false},
		{"of a server without a limit", slotInfo{Unbounded: true}, 20 * gb, 0, roomy, true},
		{"it fills the disk", slotInfo{}, 2 * gb, 0, short, true},
		{"something else does", slotInfo{}, 1 << 20, 0, short, false},
	} {
		tt.slot.Restart = 100
		if got := tt.slot.dropReason(100+tt.keeps, tt.idle, tt.room) != ""; got != tt.want {
			t.Errorf("%s: got %t, want %t", tt.name, got, tt.want)
		}
	}
}

func TestTroubleOfADisk(t *testing.T) {
	t.Parallel()
	now := time.Now()
	long := now.Add(-time.Minute)
	for _, tt := range []struct {
		name  string
		probe *probe
		want  bool
	}{
		{"idle", &probe{at: 1, moved: long, began: long}, false},
		{"a write has just begun", &probe{at: 1, moved: long, dir: "d", began: now}, false},
		{"slow, while the WAL grows", &probe{at: 0, moved: long, dir: "d", began: long}, false},
		{"it hangs", &probe{at: 1, moved: long, dir: "d", began: long}, true},
		{"it fails", &probe{at: 1, moved: long, failed: syscall.EIO}, true},
	} {
		if got := tt.probe.trouble(1, now); (got != "") != tt.want {
			t.Errorf("%s: got %q, want trouble: %t", tt.name, got, tt.want)
		}
	}
}

func TestWithout(t *testing.T) {
	t.Parallel()
	const stays = "# work_mem = 1\n\nwork_memo = 'work_mem'\n"
	if got := without([]byte("Work_Mem='1'\r\n"+stays+"\twork_mem 2\nwork_mem = '3'"), []string{"work_mem"}); string(got) != stays {
		t.Errorf("got %q, want %q", got, stays)
	}
}

func TestForecast(t *testing.T) {
	t.Parallel()
	before := slow{at: time.Now(), Slots: []ferryman.Slot{{Name: "a", Left: 1100}, {Name: "b", Left: 7}}}
	now := slow{at: before.at.Add(6 * time.Second), Slots: []ferryman.Slot{{Name: "a", Left: 1000}, {Name: "b", Left: 7}}}
	if now.forecast(before); now.Slots[0].Lasts.Std() != time.Minute || now.Slots[1].Lasts != 0 {
		t.Errorf("got %+v, want a minute, and no forecast", now.Slots)
	}
}

func TestSlotsThatCouldFillADiskAreUrgent(t *testing.T) {
	t.Parallel()
	const gb = 1 << 30
	roomy, short := &ferryman.Disk{Free: 50 * gb, Size: 100 * gb}, &ferryman.Disk{Free: gb, Size: 100 * gb}
	idle := map[string]time.Time{"": time.Now().Add(-keptFor)}
	for name, tt := range map[string]struct {
		slot  slotInfo
		space *ferryman.Disk
		want  bool
	}{
		"merely old":        {slotInfo{Restart: 1}, roomy, false},
		"low disk space":    {slotInfo{Restart: 1}, short, true},
		"over our limit":    {slotInfo{Restart: 1, Unbounded: true}, roomy, true},
		"holds back vacuum": {slotInfo{Restart: 1, Feedback: true}, roomy, true},
	} {
		tasks := New(dbhooks.Config{Dir: t.TempDir()}).primaryTasks([]slotInfo{tt.slot}, idle, 5*gb, tt.space)
		if len(tasks) != 1 || tasks[0].Urgent != tt.want {
			t.Errorf("%s: got %+v, want one task with urgent = %t", name, tasks, tt.want)
		}
	}
}

func TestSlotOfADelayedStandbyOutlastsItsDelay(t *testing.T) {
	t.Parallel()
	const addr, delay = "delayed:5432", 48 * time.Hour
	e := New(dbhooks.Config{Dir: t.TempDir()})
	cluster := dbhooks.ClusterInfo{ApplyDelays: map[string]ferryman.Duration{addr: ferryman.Duration(delay)}}
	if err := dbhooks.WriteClusterInfo(e.cfg.Dir, cluster); err != nil {
		t.Fatal(err)
	}
	for inactive, want := range map[time.Duration]int{delay: 0, delay + keptFor: 1} {
		idle := map[string]time.Time{slot(addr): time.Now().Add(-inactive)}
		if tasks := e.primaryTasks([]slotInfo{{Name: slot(addr)}}, idle, 0, nil); len(tasks) != want {
			t.Errorf("inactive for %s: got %+v, want %d tasks", inactive, tasks, want)
		}
	}
}

func TestSlotsOfAnIdleServerAreCheckedLessOften(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		replica, wrote bool
		age            time.Duration
		want           bool
	}{
		{false, true, 0, true},
		{false, false, 0, false},
		{false, false, slotsEvery, true},
		{true, true, 0, false},
		{true, true, slotsEvery, true},
		{true, false, slotsEvery, false},
		{true, false, idleEvery, true},
	} {
		in := info{Replica: tt.replica}
		u := upkeep{asked: time.Now().Add(-tt.age), askedAt: in.activity()}
		if tt.wrote {
			in.at++
		}
		if got := u.slotsDue(in); got != tt.want {
			t.Errorf("%+v: got %t", tt, got)
		}
	}
}
