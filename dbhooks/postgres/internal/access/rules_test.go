package access

import (
	"slices"
	"testing"
)

func TestSplitRules(t *testing.T) {
	const text = "# TYPE DATABASE\r\n\r\nlocal   all\tall   peer\r\n  # indented\n" +
		"host all all 10.0.0.0/8 \\\n  md5\nhost \"two  spaces\"  all all reject"
	want := []string{"local all all peer", "host all all 10.0.0.0/8 md5", `host "two  spaces"  all all reject`}
	if got := SplitRules(text); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
