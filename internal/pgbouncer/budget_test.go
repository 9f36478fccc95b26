package pgbouncer

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestLevel(t *testing.T) {
	for _, tt := range []struct {
		total  int
		claims []usage
		want   int
	}{
		{24, nil, 24}, {24, []usage{{0, 1}}, 24}, {24, []usage{{0, 50}}, 24}, {24, []usage{{0, 50}, {0, 50}, {0, 2}}, 11},
		{24, []usage{{0, 20}, {0, 1}, {}, {}}, 20}, {24, []usage{{0, 1}, {0, 1}, {0, 1}}, 8}, {2, []usage{{0, 1}, {0, 1}, {0, 1}}, 1},
		{24, []usage{{20, 50}, {0, 50}}, 4}, {24, []usage{{30, 50}, {0, 50}}, 1},
	} {
		if got := level(tt.total, tt.claims); got != tt.want {
			t.Errorf("level(%d, %v) = %d, want %d", tt.total, tt.claims, got, tt.want)
		}
	}
}

func TestALimitedRoleClaimsNoMore(t *testing.T) {
	var pools []row
	for i := range 12 {
		pools = append(pools, row{"database": fmt.Sprint(i), "user": "reports", "cl_waiting": "10"})
	}
	var b budget
	if b.measure(pools, map[string]int{"reports": 5}, nil, time.Now()); b.wants != 5 {
		t.Errorf("the pooler wants %d connections", b.wants)
	}
}

func TestQuietClientsKeepTheirConnectionsBesideIdleHosts(t *testing.T) {
	var pools []row
	for i := range 40 {
		pools = append(pools, row{"database": fmt.Sprint(i), "cl_active": "1", "sv_idle": "1"})
	}
	var b budget
	b.measure(pools, nil, nil, time.Now())
	if got := b.settings(shareOf(23, 3, b.wants, []usage{{}, {}}), 0)["server_idle_timeout"]; got != "60" {
		t.Errorf("an idle connection is closed after %s s", got)
	}
}

func TestPgBouncerCanSendTheReset(t *testing.T) {
	if n := len(findings{}.resetQuery()); n > 506 {
		t.Errorf("it has %d bytes", n)
	}
}

// Each pooler takes what it wants of its share, knowing only what the others had a round before.
func TestSharesStayWithinTheBudget(t *testing.T) {
	const even = 24
	random := rand.New(rand.NewPCG(1, 1))
	for range 1000 {
		all := make([]usage, 1+random.IntN(5))
		for range 3 {
			for i := range all {
				all[i].wants = []int{0, 0, 3, 20, 40, 500}[random.IntN(6)]
			}
			for range 4 {
				before := slices.Clone(all)
				for i := range all {
					all[i].has = min(all[i].wants, shareOf(even, len(all), all[i].wants, slices.Delete(slices.Clone(before), i, i+1)))
				}
			}
			has, wants := 0, 0
			for _, u := range all {
				if has, wants = has+u.has, wants+u.wants; u.has < min(u.wants, even) {
					t.Fatalf("a pooler has less than its even share: %v", all)
				}
			}
			if budget := even * len(all); has > budget || has < min(wants, budget*3/4)-len(all) {
				t.Fatalf("the poolers have %d of %d connections: %v", has, budget, all)
			}
		}
	}
}

func TestPeersKeepTheirIDs(t *testing.T) {
	d := Directive{Members: []string{"n1:5432", "n2:5432"}, Self: "n2:5432", Port: 6432}
	_, before := d.peers()
	d.Members = []string{"n0:5432", "n2:5432", "n3:5432"}
	lines, after := d.peers()
	if want := fmt.Sprintf("%d = host=n2 port=6432", before); before == 0 || after != before || !strings.Contains(lines, want) {
		t.Errorf("the ID has changed from %d to %d:\n%s", before, after, lines)
	}
}
