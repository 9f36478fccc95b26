package reconcile_test

import (
	"container/heap"
	"time"
)

// queuedEvent is an action between two turns.
type queuedEvent struct {
	at time.Time
	no int // orders events of the same time
	do func()
}

// eventQueue is a heap of future events.
type eventQueue []queuedEvent

func (q eventQueue) Len() int { return len(q) }
func (q eventQueue) Less(i, j int) bool {
	if !q[i].at.Equal(q[j].at) {
		return q[i].at.Before(q[j].at)
	}
	return q[i].no < q[j].no
}
func (q eventQueue) Swap(i, j int) { q[i], q[j] = q[j], q[i] }
func (q *eventQueue) Push(x any)   { *q = append(*q, x.(queuedEvent)) }
func (q *eventQueue) Pop() any {
	old := *q
	e := old[len(old)-1]
	*q = old[:len(old)-1]
	return e
}

// after schedules an action, whether or not any agent is running then.
func (w *world) after(d time.Duration, do func()) {
	w.told++
	heap.Push(&w.queue, queuedEvent{w.now.Add(max(d, 0)), w.told, do})
}

// later schedules an action of n's current agent. A restart cancels it, and a suspension delays it.
func (w *world) later(n *simNode, d time.Duration, do func()) {
	boot := n.bootID
	w.after(d, func() {
		switch {
		case n.bootID != boot || !n.alive || !n.agent:
		case n.paused:
			n.missed = append(n.missed, do)
		default:
			do()
		}
	})
}

// pass advances the time and runs the events that are due.
func (w *world) pass(to time.Time) {
	for len(w.queue) > 0 && !w.queue[0].at.After(to) {
		e := heap.Pop(&w.queue).(queuedEvent)
		w.now = e.at
		e.do()
		w.checkSingleWriter()
	}
	w.now = to
}

// upTo returns a random duration below d.
func (w *world) upTo(d time.Duration) time.Duration {
	return time.Duration(w.rng.Int64N(int64(max(d, 1))))
}

// delay returns the duration of a message or disk write, which is usually short.
func (w *world) delay() time.Duration {
	if w.faults && w.rng.IntN(12) == 0 {
		return w.upTo(w.ttl() / 3)
	}
	return w.upTo(20 * time.Millisecond)
}
