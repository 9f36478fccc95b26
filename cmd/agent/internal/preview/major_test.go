package preview

import (
	"strings"
	"testing"
	"time"

	"ferryman"
	"ferryman/agent/source"
)

func TestPreviewOfMajorUpgrade(t *testing.T) {
	t.Parallel()
	goal := func(version string) ferryman.Goal { return ferryman.Goal{Target: ferryman.Target{Version: version}} }
	for name, tt := range map[string]struct {
		change func(*ferryman.State, *ferryman.Document)
		want   string
	}{
		"plain": {func(*ferryman.State, *ferryman.Document) {}, "will then wait for your approval"},
		"approved": {func(_ *ferryman.State, d *ferryman.Document) { d.Rollout.MajorUpgrade.Approve = 17 },
			"will then go ahead"},
		"another version approved": {func(_ *ferryman.State, d *ferryman.Document) { d.Rollout.MajorUpgrade.Approve = 16 },
			"will then wait for your approval"},
		"no reserve": {func(_ *ferryman.State, d *ferryman.Document) { d.Rollout.MajorUpgrade.NoReserve = true },
			"only a backup leads back to 15.18"},
		"older agent": {func(s *ferryman.State, _ *ferryman.Document) { s.Format = ferryman.FormatControls },
			"blocked: an older agent"},
		"earlier reserve": {func(s *ferryman.State, _ *ferryman.Document) {
			s.Major = &ferryman.MajorUpgrade{Phase: ferryman.MajorReversible, Committed: time.Now(), Reserve: "n3", From: goal("14.9")}
		}, "blocked: n3 is still the reserve"},
		"already rehearsed": {func(s *ferryman.State, _ *ferryman.Document) {
			s.Major = &ferryman.MajorUpgrade{Phase: ferryman.MajorRehearsed, To: goal("17.12")}
		}, "will start over with a new rehearsal"},
	} {
		old := ferryman.Document{Generation: 1, Nodes: 3, Database: ferryman.Database{Engine: "postgresql", Version: "15.18"}}.WithDefaults()
		doc := old
		doc.Generation, doc.Database.Version = 2, "17.12"
		r := ferryman.Report{State: ferryman.State{
			Cluster: "orders-1", Format: ferryman.FormatOperations, Primary: ferryman.Primary{Node: "n1", Slot: "db", Epoch: 1},
			Accepted: &ferryman.Accepted{Document: old, Digest: source.Digest(old)},
			Complete: map[ferryman.Part]ferryman.Goal{ferryman.PartDatabase: goal("15.18")},
		}}
		r.View.Nodes = map[ferryman.NodeID]ferryman.NodeView{"n1": {Status: ferryman.NodeStatus{Services: []ferryman.ServiceStatus{{
			Service: ferryman.Service{Slot: "db"}, Traits: ferryman.Traits{MajorUpgrades: true},
		}}}}}
		tt.change(&r.State, &doc)
		p, err := New(r, doc, nil)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		p.Check(t.Context(), nil) // no node is asked
		var out strings.Builder
		if err := p.Print(&out); err != nil {
			t.Fatal(err)
		}
		got := out.String()
		if !strings.Contains(got, tt.want) || !strings.Contains(got, "15.18 → 17.12 is a major upgrade") ||
			strings.Contains(got, "in turn") || strings.Contains(got, "preflight") {
			t.Errorf("%s: want a major upgrade and %q in\n%s", name, tt.want, got)
		}
	}
}

func TestTheOldMajorVersionNeedsAnUndo(t *testing.T) {
	t.Parallel()
	old, next := ferryman.Goal{Target: ferryman.Target{Version: "15.18"}}, ferryman.Goal{Target: ferryman.Target{Version: "17.12"}}
	for _, tt := range []struct {
		phase   ferryman.MajorPhase
		running ferryman.Goal
		want    string
	}{
		{ferryman.MajorReversible, next, "rollout undo --major"},
		{ferryman.MajorComplete, next, "only a backup"},
		{ferryman.MajorUndone, old, ""},
	} {
		got := whyNotLowered(ferryman.State{
			Accepted: &ferryman.Accepted{Document: ferryman.Document{Database: ferryman.Database{Version: "15.18"}}},
			Complete: map[ferryman.Part]ferryman.Goal{ferryman.PartDatabase: tt.running},
			Major:    &ferryman.MajorUpgrade{Phase: tt.phase, From: old, To: next, Committed: time.Now(), Reserve: "n3"},
		})
		if !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("in phase %s: got %q, want %q", tt.phase, got, tt.want)
		}
	}
}
