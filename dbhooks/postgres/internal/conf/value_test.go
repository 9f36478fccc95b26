package conf

import (
	"testing"
)

func TestValueEqualsComparesSettingWithConfigurationText(t *testing.T) {
	t.Parallel()
	tests := []struct {
		value Value
		text  string
		want  bool
	}{
		{Value{Setting: "16384", Unit: "8kB", Kind: "integer"}, "128MB", true},
		{Value{Setting: "16384", Unit: "8kB", Kind: "integer"}, "131072kB", true},
		{Value{Setting: "16384", Unit: "8kB", Kind: "integer"}, "16384", true},
		{Value{Setting: "16384", Unit: "8kB", Kind: "integer"}, "129MB", false},
		{Value{Setting: "8192", Unit: "kB", Kind: "integer"}, "8MB", true},
		{Value{Setting: "300", Unit: "s", Kind: "integer"}, "5min", true},
		{Value{Setting: "300", Unit: "s", Kind: "integer"}, " 300 ", true},
		{Value{Setting: "1000", Unit: "ms", Kind: "integer"}, "1s", true},
		{Value{Setting: "110", Kind: "integer"}, "110", true},
		{Value{Setting: "110", Kind: "integer"}, "100", false},
		{Value{Setting: "0.9", Kind: "real"}, "0.90", true},
		{Value{Setting: "0.9", Kind: "real"}, "some", false},
		{Value{Setting: "0.9", Kind: "real"}, "0.5", false},
		{Value{Setting: "on", Kind: "bool"}, "TRUE", true},
		{Value{Setting: "off", Kind: "bool"}, "no", true},
		{Value{Setting: "off", Kind: "bool"}, "1", false},
		{Value{Setting: "replica", Kind: "enum"}, "Replica", true},
		{Value{Setting: "on", Kind: "enum"}, "true", true},
		{Value{Setting: "", Kind: "string"}, "", true},
		{Value{Setting: "a, b", Kind: "string"}, "a,b", false},
	}
	for _, tt := range tests {
		if got := tt.value.Equals(tt.text); got != tt.want {
			t.Errorf("%+v is %q: got %t, want %t", tt.value, tt.text, got, tt.want)
		}
	}
}
