package child

import (
	"io"
	"testing"
)

func TestTailKeepsTheEnd(t *testing.T) {
	tail := Tail{Limit: 4}
	for _, step := range []struct {
		write, want string
		truncated   bool
	}{{"ab", "ab", false}, {"cd", "abcd", false}, {"e", "bcde", true}, {"0123456789", "6789", true}} {
		n, err := io.WriteString(&tail, step.write)
		if n != len(step.write) || err != nil || tail.String() != step.want || tail.Truncated() != step.truncated {
			t.Errorf("after %q: got %q, truncated: %t (%d, %v)", step.write, &tail, tail.Truncated(), n, err)
		}
	}
}
