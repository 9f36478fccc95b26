package ndb

import (
	"fmt"
	"sync"
	"time"

	"ferryman/internal/host/proc"
	"ferryman/model"
)

// busyWindow is the period over which a starting node's use of the CPU is measured.
const busyWindow = 10 * time.Second

// startMeter measures the progress of a data node's start.
type startMeter struct {
	mu   sync.Mutex
	pid  int
	at   time.Time     // when the current window began
	cpu  time.Duration // used until then
	busy time.Duration // the sum of the windows in which the process was computing
}

// progress reports the start phase, how much the process has read and written, and for how long it
// has been computing, as it does to rebuild indexes. A node that only waits for others does too
// little of either to count as making progress.
func (m *startMeter) progress(pid, phase int) *model.Work {
	work := &model.Work{What: fmt.Sprintf("is in start phase %d", phase)}
	if phase == rondbBarrierPhase {
		work.What = "has recovered its data and is waiting for other data nodes to start"
	} else if stat, err := proc.ReadStat(pid); err == nil {
		if busy := m.observe(pid, stat.CPU, time.Now()); busy > 0 {
			work.What += fmt.Sprintf(" and has been computing for %s", busy)
		}
	}
	if io, err := proc.IO(pid); err == nil {
		work.Done = model.Bytes((io.RChar + io.WriteBytes) &^ (1<<20 - 1))
	}
	return work
}

// observe returns for how long a process has used at least half a CPU.
func (m *startMeter) observe(pid int, cpu time.Duration, now time.Time) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch window := now.Sub(m.at); {
	case pid != m.pid:
		m.pid, m.at, m.cpu, m.busy = pid, now, cpu, 0
	case window >= busyWindow:
		if cpu-m.cpu >= window/2 {
			m.busy += window.Round(time.Second)
		}
		m.at, m.cpu = now, cpu
	}
	return m.busy
}
