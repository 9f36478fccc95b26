package preview

import (
	"strings"
	"testing"
	"time"

	"ferryman/agent/source"
	"ferryman/model"
)

func TestPreviewOfMajorUpgrade(t *testing.T) {
	t.Parallel()
	goal := func(version string) model.Goal { return model.Goal{Target: model.Target{Version: version}} }
	for name, tt := range map[string]struct {
		change func(*model.State, *model.Document)
		want   string
	}{
		"plain": {func(*model.State, *model.Document) {}, "will then wait for your approval"},
		"approved": {func(_ *model.State, d *model.Document) { d.Rollout.MajorUpgrade.Approve = 17 },
			"will then go ahead"},
		"another version approved": {func(_ *model.State, d *model.Document) { d.Rollout.MajorUpgrade.Approve = 16 },
			"will then wait for your approval"},
		"no reserve": {func(_ *model.State, d *model.Document) { d.Rollout.MajorUpgrade.NoReserve = true },
			"only a backup leads back to 15.18"},
		"reserve remains from an earlier upgrade": {func(s *model.State, _ *model.Document) {
			s.Major = &model.MajorUpgrade{Phase: model.MajorReversible, Committed: time.Now(), Reserve: "n3", From: goal("14.9")}
		}, "blocked: n3 is still the reserve"},
		"already rehearsed": {func(s *model.State, _ *model.Document) {
			s.Major = &model.MajorUpgrade{Phase: model.MajorRehearsed, To: goal("17.12")}
		}, "will start over with a new rehearsal"},
	} {
		old := model.Document{Generation: 1, Nodes: 3, Database: model.Database{Engine: "postgresql", Version: "15.18"}}.WithDefaults()
		doc := old
		doc.Generation, doc.Database.Version = 2, "17.12"
		r := model.Report{State: model.State{
			Cluster: "orders-1", Format: model.OldestFormat, Primary: model.Primary{Node: "n1", Slot: "db", Epoch: 1},
			Accepted: &model.Accepted{Document: old, Digest: source.Digest(old)},
			Complete: map[model.Part]model.Goal{model.PartDatabase: goal("15.18")},
		}}
		r.View.Nodes = map[model.NodeID]model.NodeView{"n1": {Status: model.NodeStatus{Services: []model.ServiceStatus{{
			Slot: "db", Traits: model.Traits{MajorUpgrades: true},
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

func TestPreviewRefusesMajorVersionDowngrade(t *testing.T) {
	t.Parallel()
	old, next := model.Goal{Target: model.Target{Version: "15.18"}}, model.Goal{Target: model.Target{Version: "17.12"}}
	for _, tt := range []struct {
		phase   model.MajorPhase
		running model.Goal
		want    string
	}{
		{model.MajorReversible, next, "rollout undo --major"},
		{model.MajorComplete, next, "only a backup"},
		{model.MajorUndone, old, ""},
	} {
		got := whyNotLowered(model.State{
			Accepted: &model.Accepted{Document: model.Document{Database: model.Database{Version: "15.18"}}},
			Complete: map[model.Part]model.Goal{model.PartDatabase: tt.running},
			Major:    &model.MajorUpgrade{Phase: tt.phase, From: old, To: next, Committed: time.Now(), Reserve: "n3"},
		})
		if !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("in phase %s: got %q, want %q", tt.phase, got, tt.want)
		}
	}
}
