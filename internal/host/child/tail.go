package child

import (
	"cmp"
	"sync"
)

// Tail keeps the end of a child's output. It may be read while the child is writing.
type Tail struct {
	Limit int // in bytes; the default is 32 KiB

	mu      sync.Mutex
	text    []byte
	written int
}

func (t *Tail) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text, t.written = append(t.text, p...), t.written+len(p)
	t.text = t.text[max(0, len(t.text)-cmp.Or(t.Limit, 32<<10)):]
	return len(p), nil
}

func (t *Tail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return string(t.text)
}

// Truncated reports whether the output has exceeded the limit.
func (t *Tail) Truncated() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.written > len(t.text)
}
