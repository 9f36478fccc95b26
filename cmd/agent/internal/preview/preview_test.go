package preview

import (
	"strings"
	"testing"

	"ferryman"
	"ferryman/agent/source"
)

func TestPreviewOfRiskyChanges(t *testing.T) {
	t.Parallel()
	type document = ferryman.Document
	active := func() document {
		return document{Generation: 1, Nodes: 3, Database: ferryman.Database{
			Engine: "postgresql", Durability: ferryman.DurabilityRequired,
			Parameters: map[string]string{"max_connections": "100"},
		}}.WithDefaults()
	}
	set := func(name, value string) func(*document) {
		return func(d *document) { d.Database.Parameters[name] = value }
	}
	for name, tt := range map[string]struct {
		change func(*document)
		want   string // in the error or the warnings; empty means neither
	}{
		"ordinary parameter": {set("work_mem", "8MB"), ""},
		"higher limit":       {set("max_connections", "200"), ""},
		"lower limit":        {set("max_connections", "50"), "to lower max_connections, the primary"},
		"new limit":          {set("max_wal_senders", "8"), "if this lowers max_wal_senders"},
		"managed parameter":  {set("port", "5433"), "parameter port cannot be set"},
		"local commits":      {set("synchronous_commit", "off"), "conflicts with database.durability"},
		"two nodes":          {func(d *document) { d.Nodes = 2 }, "no automatic failover"},
		"capped deadline":    {func(d *document) { d.Rollout.StepDeadline *= 6 }, "raise rollout.progressDeadline"},
		"no spare replica":   {func(d *document) { d.Database.SyncReplicas = 2 }, "need every replica"},
	} {
		old, doc := active(), active()
		doc.Generation++
		tt.change(&doc)
		p, err := New(ferryman.Report{State: ferryman.State{
			Cluster: "orders-1", Format: ferryman.FormatControls,
			Accepted: &ferryman.Accepted{Document: old, Digest: source.Digest(old)},
		}}, doc, nil)
		got := strings.Join(p.Warnings, "\n")
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func TestPreviewWarnsOfRestartingTheOnlySynchronousReplica(t *testing.T) {
	t.Parallel()
	withLimit := func(limit string) ferryman.State {
		return ferryman.State{
			Members: map[ferryman.NodeID]ferryman.Member{"3": {ID: "3", Name: "n3"}},
			Accepted: &ferryman.Accepted{Document: ferryman.Document{
				Nodes: 3, NodeSettings: map[string]ferryman.NodeSettings{"n3": {NeverSynchronous: true}},
				Database: ferryman.Database{Engine: "postgresql", Durability: ferryman.DurabilityRequired,
					Parameters: map[string]string{"max_connections": limit}},
			}.WithDefaults()},
		}
	}
	for limit, want := range map[string]int{"100": 0, "200": 1} {
		if got := redundancyWarnings(withLimit("100"), withLimit(limit)); len(got) != want {
			t.Errorf("max_connections from 100 to %s: got %q, want %d warnings", limit, got, want)
		}
	}
}

func TestPreviewWarnsOfRestartingTheOnlyReplicaInAnotherZone(t *testing.T) {
	t.Parallel()
	cluster := func(thirdZone, limit string) ferryman.State {
		return ferryman.State{
			Primary: ferryman.Primary{Node: "1"},
			Members: map[ferryman.NodeID]ferryman.Member{"1": {Zone: "a"}, "2": {Zone: "b"}, "3": {Zone: thirdZone}},
			Accepted: &ferryman.Accepted{Document: ferryman.Document{
				Nodes: 3, Database: ferryman.Database{Engine: "postgresql", Durability: ferryman.DurabilityRequired,
					SyncAcrossZones: true, Parameters: map[string]string{"max_connections": limit}},
			}.WithDefaults()},
		}
	}
	for zone, want := range map[string]int{"a": 1, "b": 0} {
		if got := redundancyWarnings(cluster(zone, "100"), cluster(zone, "200")); len(got) != want {
			t.Errorf("third node in zone %s: got %q, want %d warnings", zone, got, want)
		}
	}
}

func TestPreviewWarnsOfAConflictThatIsAlreadyActive(t *testing.T) {
	t.Parallel()
	doc := ferryman.Document{Generation: 1, Nodes: 3, Database: ferryman.Database{
		Engine: "postgresql", Durability: ferryman.DurabilityPreferred,
		Parameters: map[string]string{"synchronous_commit": "local"},
	}}.WithDefaults()
	p, err := New(ferryman.Report{State: ferryman.State{
		Accepted: &ferryman.Accepted{Document: doc, Digest: source.Digest(doc)},
	}}, doc, nil)
	if err != nil || len(p.Warnings) != 1 || !strings.Contains(p.Warnings[0], "synchronous_commit") {
		t.Errorf("got %q, %v; want a warning about synchronous_commit", p.Warnings, err)
	}
}

func TestPreviewShowsWhatOnlyThePrimaryHas(t *testing.T) {
	t.Parallel()
	old := ferryman.Document{Generation: 1, Nodes: 3, Database: ferryman.Database{Engine: "postgresql"}}.WithDefaults()
	r := ferryman.Report{State: ferryman.State{
		Cluster: "orders-1", Format: ferryman.FormatOperations, Primary: ferryman.Primary{Node: "a", Epoch: 1},
		Accepted: &ferryman.Accepted{Document: old},
	}}
	r.State.Complete = map[ferryman.Part]ferryman.Goal{ferryman.PartDatabase: r.State.Desired(ferryman.PartDatabase)}
	r.View.Nodes = map[ferryman.NodeID]ferryman.NodeView{"a": {Status: ferryman.NodeStatus{
		Services: []ferryman.ServiceStatus{{Instance: ferryman.Instance{Unreplicated: []string{"slot cdc"}}}},
	}}}
	for _, tt := range []struct {
		restart uint64
		policy  ferryman.PrimaryUpdate
		want    string
	}{{0, "", ""}, {1, "", "would lose slot cdc"}, {1, ferryman.PrimaryUpdateSwitchover, "will lose slot cdc"}} {
		doc := old
		doc.Generation, doc.Database.RestartGeneration, doc.Rollout.PrimaryUpdate = 2, tt.restart, tt.policy
		p, err := New(r, doc, nil)
		if got := strings.Join(p.Warnings, "\n"); err != nil || !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%+v: got %q, %v", tt, got, err)
		}
	}
}

func TestPreviewWarnsOfAQuarantinedVersion(t *testing.T) {
	t.Parallel()
	for version, want := range map[string]bool{"15.20": true, "15.18": false} {
		doc := ferryman.Document{Generation: 1, Nodes: 3, Database: ferryman.Database{Engine: "postgresql", Version: version}}.WithDefaults()
		p, err := New(ferryman.Report{State: ferryman.State{
			Cluster: "orders-1", Format: ferryman.FormatControls,
			Accepted:    &ferryman.Accepted{Document: doc, Digest: source.Digest(doc)},
			Quarantined: map[string]ferryman.Quarantine{"digest": {Key: "postgresql/15.20"}},
		}}, doc, nil)
		if err != nil || strings.Contains(strings.Join(p.Warnings, "\n"), "quarantined") != want {
			t.Errorf("%s: got %q, %v", version, p.Warnings, err)
		}
	}
}
