package pgbouncer

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

func TestLevel(t *testing.T) {
	for _, tt := range []struct {
		total   int
		demands []int
		want    int
	}{
		{24, nil, 24}, {24, []int{1}, 24}, {24, []int{50}, 24}, {24, []int{50, 50, 2}, 11},
		{24, []int{20, 1, 0, 0}, 20}, {24, []int{1, 1, 1}, 8}, {2, []int{1, 1, 1}, 1},
	} {
		if got := level(tt.total, tt.demands); got != tt.want {
			t.Errorf("level(%d, %v) = %d, want %d", tt.total, tt.demands, got, tt.want)
		}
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
