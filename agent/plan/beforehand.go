package plan

import (
	"time"

	"ferryman"
)

// beforehand has the question committed together with the fence that the successor answers as soon
// as it is known where the old primary stopped. Agents of before FormatKeys know no such step: they
// are asked once the fence is committed.
func (x *situation) beforehand(p *proposal, sw *ferryman.Switchover, fence ferryman.Step) {
	if x.s.Format < ferryman.FormatKeys || len(x.tried(sw.To, sw.Slot, ferryman.OpVerify, fence.ID)) > 0 {
		return
	}
	p.step(ferryman.Step{Op: ferryman.OpVerify, Node: sw.To, Service: sw.Slot, Attempt: 1, Deadline: x.heldUp(), After: fence.ID})
}

// sinceFenced is how long a fence has been done; zero while it is not. Its outcome is committed
// with the successor's answer, and until then only its node tells how long it took.
func (x *situation) sinceFenced(fence ferryman.Step) time.Duration {
	if fence.Outcome.Done() {
		return x.since(fence.Outcome.Ended)
	}
	for _, o := range x.v.Nodes[fence.Node].Status.Outcomes {
		if o.Step == fence.ID && o.Done() {
			return x.since(fence.Since.Add(o.Ended.Sub(o.Began)))
		}
	}
	return 0
}
