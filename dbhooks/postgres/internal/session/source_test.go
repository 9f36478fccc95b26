package session

import (
	"testing"
)

func TestStandbyNameMustMatchSynchronousStandbyNames(t *testing.T) {
	for names, want := range map[string]bool{"": true, "*": true, `ANY 1 (b, "n2:5432")`: true, "ANY 1 (b, c)": false} {
		s := Source{Client: &Client{}, sync: names}
		if err := s.CheckStandbyName("n2:5432"); (err == nil) != want {
			t.Errorf("synchronous_standby_names = %q: got %v; want it to count: %v", names, err, want)
		}
	}
}
