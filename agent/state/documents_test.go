package state_test

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"

	"ferryman/model"
)

func TestDesiredStateAcceptance(t *testing.T) {
	t.Parallel()
	doc := func(generation uint64, change func(*model.Document)) command {
		d := document(generation, "1")
		change(&d)
		return accept(d)
	}
	var (
		run      = running(t)
		same     = func(*model.Document) {}
		minimal  = apply(t, bootstrapped(t), accept(model.Document{Nodes: 3}))
		n4, n5   = node("n4"), node("n5")
		six      = apply(t, bootstrapped(t), accept(model.Document{Nodes: 6}), command{Join: &n4}, command{Join: &n5})
		restarts = apply(t, run, doc(2, func(d *model.Document) { d.Database.RestartGeneration, d.Agent.RestartGeneration = 5, 6 }),
			transitions(part(model.PartAgents, model.PartComplete), part(model.PartDatabase, model.PartComplete)))
		back = func() model.State {
			s := upgrading(t)
			s = apply(t, s, transitions(begin(s, "n2", model.PartDatabase)))
			return apply(t, s, transitions(part(model.PartDatabase, model.PartReverting)))
		}()
		two = func(digest string) func(*model.Document) {
			return func(d *model.Document) { d.Database.Version, d.Releases["demodb/2"] = "2", release(digest) }
		}
		mistyped = apply(t, run, doc(2, two("wrong")))
		other    = func(d *model.Document) { d.Releases["demodb/1"] = release("other") }
		// The agents have been upgraded to version 9.
		agents = func() model.State {
			s := apply(t, run, doc(2, func(d *model.Document) { d.Agent.Version, d.Releases["ferryman/9"] = "9", release("agent") }))
			return apply(t, s, transitions(part(model.PartAgents, model.PartComplete)), transitions(part(model.PartDatabase, model.PartComplete)))
		}()
	)
	try(t, []row{
		{"a newer generation", run, doc(2, same), ""},
		{"generations may be skipped", run, doc(9, same), ""},
		{"the same content", run, doc(1, same), "this desired state is already in effect"},
		{"the same generation, other content", run, doc(1, func(d *model.Document) { d.Nodes = 4 }), "generation 1 is already in effect with different content"},
		{"an older generation", apply(t, run, doc(5, same)), doc(4, same), "generation 4 is older than the current generation, 5"},
		{"a missing generation is refused after an explicit one", run, doc(0, same), "has no generation"},
		{"the first desired state may omit the generation", bootstrapped(t), accept(model.Document{Nodes: 3}), ""},
		{"a later desired state may also omit the generation", minimal, accept(model.Document{Nodes: 4}), ""},
		{"an explicit generation may follow an implicit one", minimal, doc(1, same), ""},
		{"for this cluster by name", run, doc(2, func(d *model.Document) { d.Cluster = "orders" }), ""},
		{"for this cluster by id", run, doc(2, func(d *model.Document) { d.Cluster = "orders-1a2b" }), ""},
		{"for another cluster", run, doc(2, func(d *model.Document) { d.Cluster = "billing" }), "the desired state is for cluster billing, but this is cluster orders"},
		{"expired", run, doc(2, func(d *model.Document) { d.Expires = t0.Add(time.Hour) }), "expired"},
		{"not expired yet", run, doc(2, func(d *model.Document) { d.Expires = t0.Add(time.Hour + 1) }), ""},
		{"another engine", run, doc(2, func(d *model.Document) { d.Database.Engine = "redis" }), "database.engine cannot change from demodb to \"redis\""},
		{"removing the version is refused", run, doc(2, func(d *model.Document) { d.Database.Version = "" }), "database.version is missing"},
		{"a lower database.restartGeneration is refused", restarts, doc(3, func(d *model.Document) { d.Database.RestartGeneration, d.Agent.RestartGeneration = 4, 6 }), "database.restartGeneration cannot decrease from 5 to 4"},
		{"a lower agent.restartGeneration is refused", restarts, doc(3, func(d *model.Document) { d.Database.RestartGeneration, d.Agent.RestartGeneration = 5, 5 }), "agent.restartGeneration cannot decrease from 6 to 5"},
		{"shrinking below half needs confirmation", run, doc(2, func(d *model.Document) { d.Nodes = 1 }), "add confirmShrink: 1"},
		{"shrinking below half is accepted with confirmation", run, doc(2, func(d *model.Document) { d.Nodes, d.ConfirmShrink = 1, 1 }), ""},
		{"a confirmation of another size is refused", run, doc(2, func(d *model.Document) { d.Nodes, d.ConfirmShrink = 1, 2 }), "add confirmShrink: 1"},
		{"a minimal desired state cannot shrink below half", six, accept(model.Document{Nodes: 2}), "nodes would drop from 5 to 2, which is less than half"},
		{"a minimal desired state can shrink in two steps", apply(t, six, accept(model.Document{Nodes: 3})), accept(model.Document{Nodes: 2}), ""},
		{"shrinking to more than half needs no confirmation", run, doc(2, func(d *model.Document) { d.Nodes = 2 }), ""},
		{"another digest of a release", run, doc(2, other), "the digest of release demodb/1 "},
		{"correcting the digest of a listed release is refused", mistyped, doc(3, two("right")), "the digest of release demodb/2 has changed, which is not allowed"},
		{"a digest can be corrected after a generation without the release", apply(t, mistyped, doc(3, same)), doc(4, two("right")), ""},
		{"the deployed release's digest cannot change even after it was unlisted",
			apply(t, run, doc(2, func(d *model.Document) { d.Releases = nil })), doc(3, other), "the digest of release demodb/1 "},
		{"a database release may have the same version as an agent release", agents, doc(3, func(d *model.Document) { d.Releases["demodb/9"] = release("db") }), ""},
		{"another digest of the agents' release", agents, doc(3, func(d *model.Document) { d.Releases["ferryman/9"] = release("other") }), "the digest of release ferryman/9 has changed, which is not allowed"},
		{"signed, without the agent release for a rollback", agents, signed(document(3, "1"), "a"), "releases[ferryman/9] is missing"},
		{"the same content, signed", run, signed(document(1, "1"), "a"), ""},
		{"the same content with the same signature", apply(t, run, signed(document(1, "1"), "a")), signed(document(1, "1"), "a"), "this desired state is already in effect"},
		{"the same content without its signature", apply(t, run, signed(document(1, "1"), "a")), doc(1, same), "this desired state is already in effect"},
		{"signed, without the database release for a rollback", run, signed(func() model.Document { d := document(2, "2"); delete(d.Releases, "demodb/1"); return d }(), "a"), "releases[demodb/1] is missing"},
		{"signed, with the database release for a rollback", run, signed(document(2, "1"), "a"), ""},
		{"a desired state is accepted during a rollback", back, accept(document(3, "3")), ""},
		{"before there is a cluster", model.State{}, doc(1, same), "the cluster has not been created yet"},
	})

	t.Run("a minimal desired state gets an implicit generation", func(t *testing.T) {
		s := apply(t, minimal, accept(model.Document{Nodes: 4}), accept(model.Document{Nodes: 5}))
		if got := s.Accepted.Document.Generation; got != 3 || !s.Accepted.Implicit {
			t.Errorf("got generation %d (implicit %v), want the implicit generation 3", got, s.Accepted.Implicit)
		}
	})
	t.Run("other signatures change nothing else", func(t *testing.T) {
		s := apply(t, run, signed(document(1, "1"), "a"))
		got, want := *s.Accepted, *run.Accepted
		if string(got.Envelope) != `"a"` || run.Accepted.Envelope != nil {
			t.Errorf("envelope %s, and %s in the state before", got.Envelope, run.Accepted.Envelope)
		}
		got.Envelope = nil
		if !reflect.DeepEqual(got, want) || s.Rollout == nil || s.Rollout.Generation != run.Rollout.Generation {
			t.Errorf("accepted %+v, want %+v", got, want)
		}
	})
	t.Run("a refused desired state is recorded once", func(t *testing.T) {
		c := command{Refuse: &model.Refusal{Digest: "d", Reason: "unknown key"}}
		s := apply(t, run, c)
		twice := apply(t, s, c)
		if s.Refused == nil || twice.LastEvent != s.LastEvent || s.LastEvent != run.LastEvent+1 {
			t.Errorf("refused %v with %d and then %d events, want one event", s.Refused, s.LastEvent-run.LastEvent, twice.LastEvent-run.LastEvent)
		}
		if s := apply(t, twice, accept(document(2, "1"))); s.Refused != nil {
			t.Errorf("the refusal %v remains after a valid desired state", s.Refused)
		}
	})
	t.Run("a rollback finishes before the next rollout", func(t *testing.T) {
		s := apply(t, back, accept(document(3, "3")))
		if s.Rollout.Generation != 2 || s.Accepted.Document.Generation != 3 {
			t.Errorf("generation %d is being rolled out and %d is accepted, want 2 and 3", s.Rollout.Generation, s.Accepted.Document.Generation)
		}
	})
}

func signed(d model.Document, by string) command {
	c := accept(d)
	c.Accept.Envelope = json.RawMessage(`"` + by + `"`)
	return c
}

func TestFailedChangeCanBeReverted(t *testing.T) {
	t.Parallel()
	minimal := model.Document{Nodes: 3}
	unversioned := model.Document{Nodes: 3, Database: model.Database{Engine: "demodb"}}
	for name, tt := range map[string]struct {
		earlier model.Document
		change  func(*model.Document)
	}{
		"a first version":      {unversioned, func(d *model.Document) { d.Database.Version = "2" }},
		"a version and engine": {minimal, func(d *model.Document) { d.Database = model.Database{Engine: "demodb", Version: "2"} }},
		"a version and durability": {unversioned, func(d *model.Document) {
			d.Database.Version, d.Database.Durability = "2", model.DurabilityRequired
		}},
		"a database restart":    {unversioned, func(d *model.Document) { d.Database.RestartGeneration = 1 }},
		"an agent restart":      {minimal, func(d *model.Document) { d.Agent.RestartGeneration = 1 }},
		"hosts that never came": {minimal, func(d *model.Document) { d.Nodes = 30 }},
	} {
		changed := tt.earlier
		tt.change(&changed)
		pending := apply(t, bootstrapped(t), accept(tt.earlier),
			transitions(part(model.PartAgents, model.PartComplete), part(model.PartDatabase, model.PartComplete)), accept(changed))
		aborted := apply(t, pending, transitions(part(model.PartAgents, model.PartReverting), part(model.PartAgents, model.PartReverted),
			part(model.PartDatabase, model.PartReverting), part(model.PartDatabase, model.PartReverted)))
		older := aborted
		older.Format = model.FormatOperations
		try(t, []row{
			{name + ", during its rollout", pending, accept(tt.earlier), ""},
			{name + ", after its rollback", aborted, accept(tt.earlier), ""},
			{name + ", with older agents", older, accept(tt.earlier), "refused"},
		})
	}
}

// Older agents would leave the setting on the nodes, and adapt it to nothing.
func TestOlderFormatRemovesDurabilityOnlyIfNoNodeHasIt(t *testing.T) {
	t.Parallel()
	durable := document(2, "2")
	durable.Database.Durability = model.DurabilityRequired
	s, revert := apply(t, promoted(t), accept(durable)), accept(document(3, "1"))
	s.Format = model.FormatSafeDefaults - 1
	sent := func(op model.Op) model.State {
		return apply(t, s, steps(with(step(op, "n1"), model.Args{Sync: &model.Sync{Replicas: 1}})))
	}
	trimmed, forgotten := s, s
	trimmed.Steps, forgotten.Steps = s.Steps[1:], nil
	const remedy = "add durability: required to keep it, or durability: local"
	try(t, []row{
		{"after a preflight", sent(model.OpPreflight), revert, ""},
		{"with a step history that reaches back to a promotion", trimmed, revert, ""},
		{"with a shorter step history", forgotten, revert, remedy},
		{"while the primary applies it", sent(model.OpSync), revert, remedy},
		{"after a failed change that included it", apply(t, sent(model.OpConfigure),
			command{Outcomes: []model.Outcome{{Step: s.LastStep + 1, Status: model.StatusFailed}}}), revert, remedy},
	})
	forgotten.Format = model.FormatSafeDefaults
	if got := apply(t, forgotten, revert); !got.DurabilityUnset || !model.KeysOverlap(got.Accepted.Changed, "database.durability") {
		t.Errorf("the current format has not recorded the removal: %t, %q", got.DurabilityUnset, got.Accepted.Changed)
	}
}
