package plan

import "ferryman"

// beforehand has the question committed together with the fence that the successor answers as soon
// as it is known where the old primary stopped. Agents of before FormatKeys know no such step: they
// are asked once the fence is committed.
func (x *situation) beforehand(p *proposal, sw *ferryman.Switchover, fence ferryman.Step) {
	if x.s.Format < ferryman.FormatKeys || len(x.tried(sw.To, sw.Slot, ferryman.OpVerify, fence.ID)) > 0 {
		return
	}
	p.step(ferryman.Step{Op: ferryman.OpVerify, Node: sw.To, Service: sw.Slot, Attempt: 1, Deadline: x.heldUp(), After: fence.ID})
}
