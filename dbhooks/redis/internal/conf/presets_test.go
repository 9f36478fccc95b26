package conf

import "testing"

func TestBacklogFitsTheUnit(t *testing.T) {
	for name, tt := range map[string]struct {
		given  []Directive
		memory uint64
		want   string
	}{
		"no lower limit":  {nil, 1 << 50, ""},
		"a limit":         {nil, 384 << 20, "12582912"},
		"a small limit":   {nil, 64 << 20, "1048576"},
		"with maxmemory":  {[]Directive{Parameter("maxmemory", "2gb")}, 384 << 20, ""},
		"the user's size": {[]Directive{Parameter(BacklogSize, "100mb")}, 384 << 20, ""},
	} {
		var lines []Directive
		for _, p := range Presets(tt.given) {
			lines = append(lines, Parameter(p.Name, p.Value))
		}
		if got := UnitBacklog(append(lines, tt.given...), tt.memory); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
