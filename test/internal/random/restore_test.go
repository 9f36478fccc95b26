package random

import (
	"errors"
	"slices"
	"testing"
	"time"
)

func TestRestoreTarget(t *testing.T) {
	t.Parallel()
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	m := &Monitor{}
	for _, second := range []int64{10, 20, 30} {
		m.committed = append(m.committed, write{sent: at(second), answered: at(second + 1)})
	}
	stopped := []Period{{at(18), at(22)}}
	for name, tt := range map[string]struct {
		gaps []Period
		want []int64
		err  error
	}{
		"no gap":          {want: []int64{10, 20, 30}},
		"explained gap":   {gaps: []Period{{at(10), at(25)}}, want: []int64{10, 30}},
		"unexplained gap": {gaps: []Period{{at(24), at(35)}}, err: errUnexplainedGap},
		"empty gap":       {gaps: []Period{{at(24), at(28)}}, want: []int64{10, 20, 30}},
		"only a gap":      {gaps: []Period{{at(5), at(35)}}, err: errNoTarget},
	} {
		var got []int64
		for seed := range uint64(30) {
			target, err := m.restoreTarget(seed, tt.gaps, stopped)
			if !errors.Is(err, tt.err) {
				t.Fatalf("%s: got error %v, want %v", name, err, tt.err)
			}
			if err == nil {
				got = append(got, target.Unix())
			}
		}
		slices.Sort(got)
		if got = slices.Compact(got); !slices.Equal(got, tt.want) {
			t.Errorf("%s: got targets %v, want %v", name, got, tt.want)
		}
	}
}
