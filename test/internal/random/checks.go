package random

import (
	"errors"
	"fmt"
	"time"
)

var (
	errNotConverged = errors.New("cluster did not converge")
	errSplitBrain   = errors.New("more than one writer")
	errLostRows     = errors.New("committed rows are missing")
	errOutage       = errors.New("harmless action caused an outage")
	errStatus       = errors.New("status disagrees with the clients")
)

// statusGrace is how long the status may contradict the clients. It exceeds requestTimeout, for
// which a client may be stuck on a dead connection.
const statusGrace = 15 * time.Second

const clock = "15:04:05.000"

type write struct {
	node           string
	row            int64
	durable        bool
	sent, answered time.Time
	err            error
}

func (w write) String() string {
	return fmt.Sprintf("row %d on %s at %s", w.row, w.node, w.answered.Format(clock))
}

// sample is one reading of the status.
type sample struct {
	at       time.Time
	writable bool
	wrong    bool // the clients saw the opposite since the previous sample
}

// checkOneWriter verifies that the node accepting writes changed at most once per epoch.
// The writes are in the order of their answers.
func checkOneWriter(writes []write, before, after Roles) error {
	if before.Primary == "" {
		return nil
	}
	var changes []write
	current := write{node: before.Primary}
	for _, w := range writes {
		// Ignore a write sent before the last change of writer: its answer may just be late.
		if w.err != nil || w.node == current.node || w.sent.Before(current.answered) {
			continue
		}
		current, changes = w, append(changes, w)
	}
	if uint64(len(changes)) > after.Epoch-before.Epoch {
		return fmt.Errorf("%w: the writer changed %d times from epoch %d to %d, first with %v",
			errSplitBrain, len(changes), before.Epoch, after.Epoch, changes[:min(5, len(changes))])
	}
	return nil
}

// checkNoOutage verifies that the primary kept its role and committed all writes sent after since.
func checkNoOutage(writes []write, since time.Time, before, after Roles) error {
	for _, w := range writes {
		writable := w.node == before.Primary || before.Primary == ""
		if w.err != nil && w.durable && writable && w.sent.After(since) {
			return fmt.Errorf("%w: %s: %w", errOutage, w, w.err)
		}
	}
	if after.Primary != before.Primary {
		return fmt.Errorf("%w: %s replaced primary %s", errOutage, after.Primary, before.Primary)
	}
	return nil
}

func checkRows(node string, rows map[int64]bool, committed []write) error {
	var lost []write
	for _, w := range committed {
		if !rows[w.row] {
			lost = append(lost, w)
		}
	}
	if len(lost) > 0 {
		return fmt.Errorf("%w: %s lacks %d of %d, from %s to %s",
			errLostRows, node, len(lost), len(committed), lost[0], lost[len(lost)-1])
	}
	return nil
}

func checkStatus(samples []sample) error {
	var first sample // of the current run of wrong samples
	for _, s := range samples {
		if !s.wrong || !first.wrong || s.writable != first.writable {
			first = s
		}
		if s.at.Sub(first.at) > statusGrace {
			return fmt.Errorf("%w: it reported writable=%t from %s to at least %s",
				errStatus, s.writable, first.at.Format(clock), s.at.Format(clock))
		}
	}
	return nil
}
