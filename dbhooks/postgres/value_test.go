package postgres

import "testing"

func TestValueMeans(t *testing.T) {
	t.Parallel()
	tests := []struct {
		value value
		text  string
		want  bool
	}{
		{value{Setting: "16384", Unit: "8kB", Kind: "integer"}, "128MB", true},
		{value{Setting: "16384", Unit: "8kB", Kind: "integer"}, "131072kB", true},
		{value{Setting: "16384", Unit: "8kB", Kind: "integer"}, "16384", true},
		{value{Setting: "16384", Unit: "8kB", Kind: "integer"}, "129MB", false},
		{value{Setting: "8192", Unit: "kB", Kind: "integer"}, "8MB", true},
		{value{Setting: "300", Unit: "s", Kind: "integer"}, "5min", true},
		{value{Setting: "300", Unit: "s", Kind: "integer"}, " 300 ", true},
		{value{Setting: "1000", Unit: "ms", Kind: "integer"}, "1s", true},
		{value{Setting: "110", Kind: "integer"}, "110", true},
		{value{Setting: "110", Kind: "integer"}, "100", false},
		{value{Setting: "0.9", Kind: "real"}, "0.90", true},
		{value{Setting: "0.9", Kind: "real"}, "some", false},
		{value{Setting: "0.9", Kind: "real"}, "0.5", false},
		{value{Setting: "on", Kind: "bool"}, "TRUE", true},
		{value{Setting: "off", Kind: "bool"}, "no", true},
		{value{Setting: "off", Kind: "bool"}, "1", false},
		{value{Setting: "replica", Kind: "enum"}, "Replica", true},
		{value{Setting: "on", Kind: "enum"}, "true", true},
		{value{Setting: "", Kind: "string"}, "", true},
		{value{Setting: "a, b", Kind: "string"}, "a,b", false},
	}
	for _, tt := range tests {
		if got := tt.value.is(tt.text); got != tt.want {
			t.Errorf("%+v is %q: got %t, want %t", tt.value, tt.text, got, tt.want)
		}
	}
}
