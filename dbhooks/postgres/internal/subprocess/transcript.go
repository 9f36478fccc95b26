package subprocess

import (
	"regexp"
	"strconv"
	"sync"

	"ferryman/model"
)

// Transcript keeps the end of a long-running program's output, and its progress.
type Transcript struct {
	mu          sync.Mutex
	text        []byte
	HasProgress bool // the program has printed a --progress line
	done, total model.Bytes
}

// TranscriptLength is how many bytes a Transcript keeps.
const TranscriptLength = 2000

var progressLine = regexp.MustCompile(`(?m)^ *(\d+)/(\d+) kB .*\n`)

func (t *Transcript) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text = append(t.text, p...)
	for _, m := range progressLine.FindAllStringSubmatch(string(t.text), -1) {
		done, _ := strconv.ParseUint(m[1], 10, 64)
		total, _ := strconv.ParseUint(m[2], 10, 64)
		t.HasProgress, t.done, t.total = true, model.Bytes(done<<10), model.Bytes(total<<10)
	}
	t.text = progressLine.ReplaceAll(t.text, nil)
	t.text = t.text[max(0, len(t.text)-TranscriptLength):]
	return len(p), nil
}

// Progress returns the amounts in the last --progress line.
func (t *Transcript) Progress() (done, total model.Bytes) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.done, t.total
}

func (t *Transcript) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return string(t.text)
}
