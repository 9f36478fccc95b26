package postgres

import (
	"regexp"
	"strconv"
	"sync"
	"time"

	"ferryman"
)

// working returns the progress of the running operation, or nil.
func (e *Engine) working(string) *ferryman.Work {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.work
}

// report publishes the result of measure for Status every second, until stop is called. Measuring
// runs in the background because it may take longer than Status can wait.
func (e *Engine) report(what string, measure func() (done, total ferryman.Bytes)) (stop func()) {
	tell := func() {
		done, total := measure()
		if total > 0 {
			total = max(total, done) // total is an estimate
		}
		e.setWork(&ferryman.Work{What: what, Done: done, Total: total})
	}
	tell()
	stopped := make(chan struct{})
	var teller sync.WaitGroup
	teller.Go(func() {
		for {
			select {
			case <-time.After(time.Second):
				tell()
			case <-stopped:
				return
			}
		}
	})
	return func() {
		close(stopped)
		teller.Wait()
		e.setWork(nil)
	}
}

func (vs volumes) size() (all ferryman.Bytes) {
	for _, v := range vs {
		all += sizeOf(v.dir)
	}
	return all
}

// transcript keeps the end of a long-running program's output, and its progress.
type transcript struct {
	mu          sync.Mutex
	text        []byte
	counts      bool // the program has printed a --progress line
	done, total ferryman.Bytes
}

const transcriptLength = 2000

var progressLine = regexp.MustCompile(`(?m)^ *(\d+)/(\d+) kB .*\n`)

func (t *transcript) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text = append(t.text, p...)
	for _, m := range progressLine.FindAllStringSubmatch(string(t.text), -1) {
		done, _ := strconv.ParseUint(m[1], 10, 64)
		total, _ := strconv.ParseUint(m[2], 10, 64)
		t.counts, t.done, t.total = true, ferryman.Bytes(done<<10), ferryman.Bytes(total<<10)
	}
	t.text = progressLine.ReplaceAll(t.text, nil)
	t.text = t.text[max(0, len(t.text)-transcriptLength):]
	return len(p), nil
}

func (t *transcript) progress() (done, total ferryman.Bytes) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.done, t.total
}

func (t *transcript) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return string(t.text)
}
