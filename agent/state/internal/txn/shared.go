package txn

import (
	"cmp"
	"iter"
	"slices"
	"time"

	"ferryman/agent/state/operation"
	"ferryman/model"
)

// Check refuses an action that an operation in progress or a hold excludes.
func (tx *Tx) Check(action operation.Action) error { return operation.Admit(&tx.State, tx.At, action) }

// OpenStep returns the oldest open step that matches, or nil.
func (tx *Tx) OpenStep(match func(model.Step) bool) *model.Step {
	for i := range tx.State.Steps { // by index, because steps are large
		if st := &tx.State.Steps[i]; st.Outcome == nil && match(*st) {
			return st
		}
	}
	return nil
}

// CancelSteps cancels the open steps that match.
func (tx *Tx) CancelSteps(reason string, match func(model.Step) bool) {
	for i := range tx.State.Steps {
		if st := &tx.State.Steps[i]; st.Outcome == nil && match(*st) {
			st.Outcome = &model.Outcome{Step: st.ID, Status: model.StatusCancelled, Reason: reason, Ended: tx.At}
		}
	}
}

// Name returns a member's name, or its ID if it is not a member.
func (tx *Tx) Name(id model.NodeID) string { return cmp.Or(tx.State.Members[id].Name, string(id)) }

// CheckNotHeld refuses to promote a node whose data a major upgrade has yet to convert or replace.
func (tx *Tx) CheckNotHeld(id model.NodeID) error {
	switch m := tx.State.Major; {
	case m.IsReserve(id):
		return Refuse("%s is the reserve and runs the old major version; only `ferryman rollout undo` "+
			"makes it the primary", tx.Name(id))
	case m.Holds(id) && tx.State.IsSuperseded(id):
		return Refuse("the data on %s are not of the cluster's major version yet; choose another node, or "+
			"wait for the major upgrade", tx.Name(id))
	}
	return nil
}

// CheckNode refuses an action that needs what an operation has claimed on the node.
func (tx *Tx) CheckNode(id model.NodeID, needs operation.NodeClaim) error {
	if op := operation.OnNode(&tx.State, id, needs); op != nil {
		return Refuse("%s", op.Explain(&tx.State, id).Reason)
	}
	return nil
}

// OtherMembers returns a copy of ids without node and without those that have left.
func (tx *Tx) OtherMembers(ids []model.NodeID, node model.NodeID) []model.NodeID {
	return slices.DeleteFunc(slices.Clone(ids), func(id model.NodeID) bool { return id == node || tx.State.Members[id].ID == "" })
}

func HasService(m model.Member, slot string) bool {
	return slices.ContainsFunc(m.AsDeclared().Services, func(s model.Service) bool { return s.Slot == slot })
}

// RecordFirstVersion makes the first primary's version the last complete one, which new nodes
// install and rollbacks return to.
func (tx *Tx) RecordFirstVersion(k model.Goal) {
	tx.State.Complete = Put(tx.State.Complete, model.PartDatabase, k)
	if pp := tx.State.Rollout.Part(model.PartDatabase); tx.State.Rollout.Open() && !pp.Status.Done() {
		pp.From, pp.First = k, false
		tx.State.Rollout.Parts[model.PartDatabase] = pp
	}
}

// PromotionBar names the setting that keeps a node from being promoted.
func PromotionBar(n model.NodeSettings) string {
	if n.NeverPromote {
		return "neverPromote"
	}
	return "applyDelay"
}

func FormatTime(t time.Time) string { return t.UTC().Format(time.DateTime + " MST") }

// ResetProgress restarts the rollout's progress deadline, so that time spent paused or frozen does
// not count against it.
func (tx *Tx) ResetProgress() {
	for _, pp := range tx.Parts(model.PartOpen, model.PartReverting, model.PartHalted) {
		pp.Progress = tx.At
	}
}

// Parts yields those parts of the open rollout that have one of the statuses, in order. It stores
// the changes that the loop's body makes to them.
func (tx *Tx) Parts(statuses ...model.PartStatus) iter.Seq2[model.Part, *model.PartProgress] {
	return func(yield func(model.Part, *model.PartProgress) bool) {
		for _, part := range model.Parts {
			if pp := tx.State.Rollout.Part(part); tx.State.Rollout.Open() && slices.Contains(statuses, pp.Status) {
				more := yield(part, &pp)
				if tx.State.Rollout.Parts[part] = pp; !more {
					return
				}
			}
		}
	}
}

func (tx *Tx) Member(nameOrID string) (model.Member, error) {
	m, ok := tx.State.Member(nameOrID)
	if !ok {
		return m, Refuse("there is no node %q; `ferryman nodes` lists them", nameOrID)
	}
	return m, nil
}

func (tx *Tx) EnterRestorePhase(phase model.RestorePhase) {
	r := tx.State.Restore
	r.Phase, r.Since, r.FirstStep = phase, tx.At, tx.State.LastStep+1
}

// ServiceName returns the name of a service for events: that of its node, if the node has no other
// service.
func (tx *Tx) ServiceName(node model.NodeID, slot string) string {
	if slot == "" || len(tx.State.Members[node].Services) < 2 {
		return tx.Name(node)
	}
	return tx.Name(node) + "/" + slot
}

func (tx *Tx) Engine(p model.Part) string {
	if p == model.PartAgents {
		return model.AgentEngine
	}
	return tx.State.Accepted.Document.Database.Engine
}

// TargetsPrimary reports whether st concerns the primary's service. Before FormatKeys, any step on
// the primary's node does.
func (tx *Tx) TargetsPrimary(st model.Step) bool {
	p := tx.State.Primary
	return st.Node == p.Node && (st.Service == p.Slot || tx.State.Format < model.FormatKeys)
}

func (tx *Tx) NodeUpdate(id model.NodeID) (model.NodeUpdate, bool) {
	if !tx.State.Rollout.Open() {
		return model.NodeUpdate{}, false
	}
	p, ok := tx.State.Rollout.Updates[id]
	return p, ok
}

// Role returns the role of a service, or "" if it is not placed in a topology.
func (tx *Tx) Role(node model.NodeID, slot string) string {
	p, _ := tx.State.Topology.Find(node, slot)
	return p.Role
}
