package nodestatus

import (
	"testing"
	"time"

	"ferryman/internal/host/hostfs"
	"ferryman/model"
)

func TestForecast(t *testing.T) {
	t.Parallel()
	const gib, day = 1 << 30, 24 * time.Hour
	steady := func(lasts time.Duration) func(time.Duration) float64 {
		return func(at time.Duration) float64 { return 100 * gib * (1 - at.Seconds()/lasts.Seconds()) }
	}
	for _, c := range []struct {
		name           string
		observed, want time.Duration
		free           func(at time.Duration) float64
	}{
		{"steady growth", day, 4 * day, steady(5 * day)},
		{"more than a week is left", day, 0, steady(9 * day)},
		{"fast growth", time.Minute, 9 * time.Minute, steady(10 * time.Minute)},
		{"a minute says nothing about tomorrow", time.Minute, 0, steady(day)},
		{"no growth", day, 0, func(time.Duration) float64 { return gib }},
		{"a long load has ended", 5*time.Hour + 20*time.Minute, 0, func(at time.Duration) float64 { return steady(day)(min(at, 5*time.Hour)) }},
		{"a short load is in the middle of a window", 10 * time.Minute, 0, func(at time.Duration) float64 {
			return steady(20 * time.Minute)(min(max(at, 4*time.Minute), 6*time.Minute))
		}},
		{"one large file", time.Hour, 0, func(at time.Duration) float64 { return float64(100-90*min(1, at/(59*time.Minute))) * gib }},
	} {
		var h diskHistory
		for at := time.Duration(0); at <= c.observed; at += interval {
			h = h.with(model.Disk{Free: model.Bytes(c.free(at))}, time.Time{}.Add(at))
		}
		if got := h.forecast(); (got - c.want).Abs() > c.want/100 {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

func TestBallast(t *testing.T) {
	t.Parallel()
	const mib = 1 << 20
	b := hostfs.Ballast{Dir: t.TempDir(), Name: "scratch/ballast"}
	for _, c := range []struct {
		name                   string
		free                   int64
		provisioned, replacing bool
		want                   int64
	}{
		{"other hosts withhold nothing", 900 * mib, false, false, 0},
		{"nor does one that is short of space", 200 * mib, true, false, 0},
		{"a provisioned host reserves it", 900 * mib, true, false, minBallast},
		{"a full disk alone does not release it", 0, true, false, minBallast},
		{"nor does a new template alone", 100 * mib, true, true, minBallast},
		{"both stop the writers first", 0, true, true, minBallast - 1},
		{"and then free the space", 0, true, true, 1},
		{"which stays free", 140 * mib, true, true, 1},
		{"an abort keeps what is left", 100 * mib, true, false, 100*mib - model.FullDisk},
		{"for the next rollout", 0, true, true, 100*mib - model.FullDisk - 1},
		{"room made by an operator ends the release", 300 * mib, true, true, minBallast},
	} {
		if err := tendBallast(b, c.free, 1000*mib, c.provisioned, c.replacing); err != nil || b.Size() != c.want {
			t.Fatalf("%s: got %d bytes, %v; want %d", c.name, b.Size(), err, c.want)
		}
	}
	for ShareBallast([]hostfs.Ballast{b}) {
	}
	if b.Size() != databaseShare {
		t.Errorf("the Raft log has left %d bytes, want %d", b.Size(), databaseShare)
	}
}

func TestPrimaryGetsItsSpaceFirst(t *testing.T) {
	t.Parallel()
	now := time.Now()
	s := model.State{Primary: model.Primary{Node: "a", Epoch: 1}, Rollout: &model.Rollout{Opened: now}}
	if awaitsPrimary(s, "a", now) || !awaitsPrimary(s, "b", now) || awaitsPrimary(s, "b", now.Add(primaryHeadStart)) {
		t.Error("only a replica must wait, and only for the head start")
	}
	s.Steps = []model.Step{{Op: model.OpPromote, Outcome: &model.Outcome{Status: model.StatusDone, Ended: now.Add(time.Second)}}}
	if awaitsPrimary(s, "b", now) {
		t.Error("a replica waits although the primary has been promoted")
	}
}
