package postgres

import "testing"

func TestAStandbyKeepsANameThatCommitsWaitFor(t *testing.T) {
	for names, want := range map[string]bool{"": true, "*": true, `ANY 1 (b, "n2:5432")`: true, "ANY 1 (b, c)": false} {
		s := source{client: &client{}, sync: names}
		if err := s.counts("n2:5432"); (err == nil) != want {
			t.Errorf("synchronous_standby_names = %q: got %v; want it to count: %v", names, err, want)
		}
	}
}

func TestWaitsAtFork(t *testing.T) {
	t.Parallel()
	source := past{place{timeline: 2, at: 200}, []branch{{1, 100}}}
	for name, tt := range map[string]struct {
		in   info
		want bool
	}{
		"pg_wal has the new timeline": {info{timeline: 2, Replayed: 100, Startup: "RecoveryWalStream"}, true},
		"past the fork":               {info{timeline: 2, Replayed: 150, Startup: "RecoveryWalStream"}, false},
		"delayed":                     {info{timeline: 1, Replayed: 100, Startup: "RecoveryApplyDelay"}, false},
	} {
		if got := tt.in.waitsAtFork(source); got != tt.want {
			t.Errorf("%s: got %t, want %t", name, got, tt.want)
		}
	}
}
