package runner

import (
	"maps"
	"slices"

	"ferryman/model"
)

// journalState is the runner's durable state. It is stored in one small file, so that a step's
// outcome and its effects are written atomically.
type journalState struct {
	Format int `json:"format"`
	// Agent is the restart generation for the agent's next start.
	Agent uint64 `json:"agentRestartGeneration,omitempty"`
	// Departed is why this node permanently left the cluster; empty while it is a member.
	Departed string               `json:"departed,omitempty"`
	Services map[string]selection `json:"services,omitempty"`
	// Doubt lists the services for which an entry may have been lost. A service has one open step
	// at a time, so only the next requested step can have started before the loss. That step clears
	// the doubt.
	Doubt []string `json:"doubt,omitempty"`
	// Entries are in the order in which the attempts began.
	Entries []entry `json:"entries,omitempty"`
}

const journalFormat = 1

// keepEntries limits the finished entries and, separately, the unfinished ones. The leader closed
// the steps of older entries long ago.
const keepEntries = 256

// selection holds a service's target for the next start and the target it was started with.
type selection struct {
	Selected model.Target `json:"selected,omitzero"`
	// Digest pins the selected version to one release.
	Digest   string       `json:"digest,omitempty"`
	Launched model.Target `json:"launched,omitzero"`
	// StartID identifies the unit start that Launched describes.
	StartID string `json:"startID,omitempty"`
}

// entry records one attempt. Its outcome is StatusRunning from before the attempt starts until its
// result is recorded, even across a crash.
type entry struct {
	Step    uint64        `json:"step"`
	Op      model.Op      `json:"op"`
	Service string        `json:"service,omitempty"`
	Attempt int           `json:"attempt"`
	Outcome model.Outcome `json:"outcome"`
}

func (e entry) ended() bool { return e.Outcome.Status != model.StatusRunning }

func (b journalState) clone() journalState {
	b.Services = maps.Clone(b.Services)
	if b.Services == nil {
		b.Services = map[string]selection{}
	}
	b.Doubt = slices.Clone(b.Doubt)
	b.Entries = slices.Clone(b.Entries)
	return b
}

func (b *journalState) find(step uint64) (*entry, bool) {
	i := slices.IndexFunc(b.Entries, func(e entry) bool { return e.Step == step })
	if i < 0 {
		return nil, false
	}
	return &b.Entries[i], true
}

// begin records that an attempt is about to run, and drops the oldest entries.
func (b *journalState) begin(e entry) {
	b.Doubt = slices.DeleteFunc(b.Doubt, func(slot string) bool { return slot == e.Service })
	if _, ok := b.find(e.Step); !ok {
		b.Entries = append(b.Entries, e)
	}
	ended, open := 0, 0
	for i := len(b.Entries) - 1; i >= 0; i-- {
		n := &open
		if b.Entries[i].ended() {
			n = &ended
		}
		if *n++; *n > keepEntries {
			b.Entries = slices.Delete(b.Entries, i, i+1)
		}
	}
}

func (b *journalState) end(o model.Outcome) {
	if o.Result.Backup != nil {
		b.dropCatalogs()
	}
	if e, ok := b.find(o.Step); ok {
		e.Outcome = o
	}
}

// forget drops the entry of a step, so that the step can run again.
func (b *journalState) forget(step uint64) {
	b.Entries = slices.DeleteFunc(b.Entries, func(e entry) bool { return e.Step == step })
}

func (b *journalState) service(slot string, f func(*selection)) {
	s := b.Services[slot]
	f(&s)
	b.Services[slot] = s
}

// outcomes returns the newest n outcomes of attempts that ended, oldest first.
func (b *journalState) outcomes(n int) []model.Outcome {
	var out []model.Outcome
	for _, e := range b.Entries {
		if e.ended() {
			out = append(out, e.Outcome)
		}
	}
	slices.SortStableFunc(out, func(x, y model.Outcome) int { return x.Ended.Compare(y.Ended) })
	return out[max(0, len(out)-n):]
}
