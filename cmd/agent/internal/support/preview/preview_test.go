package preview

import (
	"strings"
	"testing"

	"ferryman/agent/source"
	"ferryman/model"
)

func TestPreviewOfRiskyChanges(t *testing.T) {
	t.Parallel()
	type document = model.Document
	active := func() document {
		return document{Generation: 1, Nodes: 3, Database: model.Database{
			Engine: "postgresql", Durability: model.DurabilityRequired,
			Parameters: map[string]string{"max_connections": "100"}, TLS: model.TLSPolicy{Managed: true, Names: []string{"vip"}},
		}}.WithDefaults()
	}
	set := func(name, value string) func(*document) {
		return func(d *document) { d.Database.Parameters[name] = value }
	}
	for name, tt := range map[string]struct {
		change func(*document)
		want   string // in the error or the warnings; empty means neither
	}{
		"ordinary parameter":     {set("work_mem", "8MB"), ""},
		"higher limit":           {set("max_connections", "200"), ""},
		"lower limit":            {set("max_connections", "50"), "to lower max_connections, the primary"},
		"new limit":              {set("max_wal_senders", "8"), "if this lowers max_wal_senders"},
		"managed parameter":      {set("port", "5433"), "parameter port cannot be set"},
		"synchronous_commit off": {set("synchronous_commit", "off"), "conflicts with database.durability"},
		"two nodes":              {func(d *document) { d.Nodes = 2 }, "no automatic failover"},
		"capped deadline":        {func(d *document) { d.Rollout.StepDeadline *= 6 }, "raise rollout.progressDeadline"},
		"no managed TLS": {func(d *document) {
			d.Database.TLS, d.Off = model.TLSPolicy{}, []string{"database.tls.managed"}
		}, "no longer issue or renew"},
		"another TLS name": {func(d *document) { d.Database.TLS.Names = []string{"app"} }, "no longer has vip"},
		"no spare replica": {func(d *document) { d.Database.SyncReplicas = 2 }, "need every replica"},
	} {
		old, doc := active(), active()
		doc.Generation++
		tt.change(&doc)
		p, err := New(model.Report{State: model.State{
			Cluster: "orders-1", Format: model.OldestFormat,
			Accepted: &model.Accepted{Document: old, Digest: source.Digest(old)},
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
	withLimit := func(limit string) model.State {
		return model.State{
			Members: map[model.NodeID]model.Member{"3": {ID: "3", Name: "n3"}},
			Accepted: &model.Accepted{Document: model.Document{
				Nodes: 3, NodeSettings: map[string]model.NodeSettings{"n3": {NeverSynchronous: true}},
				Database: model.Database{Engine: "postgresql", Durability: model.DurabilityRequired,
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
	cluster := func(thirdZone, limit string) model.State {
		return model.State{
			Primary: model.Primary{Node: "1"},
			Members: map[model.NodeID]model.Member{"1": {Zone: "a"}, "2": {Zone: "b"}, "3": {Zone: thirdZone}},
			Accepted: &model.Accepted{Document: model.Document{
				Nodes: 3, Database: model.Database{Engine: "postgresql", Durability: model.DurabilityRequired,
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

func TestPreviewWarnsOfExistingConflictWithDurability(t *testing.T) {
	t.Parallel()
	doc := model.Document{Generation: 1, Nodes: 3, Database: model.Database{
		Engine: "postgresql", Durability: model.DurabilityPreferred,
		Parameters: map[string]string{"synchronous_commit": "local"},
	}}.WithDefaults()
	p, err := New(model.Report{State: model.State{
		Accepted: &model.Accepted{Document: doc, Digest: source.Digest(doc)},
	}}, doc, nil)
	if err != nil || len(p.Warnings) != 1 || !strings.Contains(p.Warnings[0], "synchronous_commit") {
		t.Errorf("got %q, %v; want a warning about synchronous_commit", p.Warnings, err)
	}
}

func TestPreviewShowsUnreplicatedObjects(t *testing.T) {
	t.Parallel()
	old := model.Document{Generation: 1, Nodes: 3, Database: model.Database{Engine: "postgresql"}}.WithDefaults()
	r := model.Report{State: model.State{
		Cluster: "orders-1", Format: model.OldestFormat, Primary: model.Primary{Node: "a", Epoch: 1},
		Accepted: &model.Accepted{Document: old},
	}}
	r.State.Complete = map[model.Part]model.Goal{model.PartDatabase: r.State.Desired(model.PartDatabase)}
	r.View.Nodes = map[model.NodeID]model.NodeView{"a": {Status: model.NodeStatus{
		Services: []model.ServiceStatus{{Instance: model.Instance{Unreplicated: []string{"slot cdc"}}}},
	}}}
	for _, tt := range []struct {
		restart uint64
		policy  model.PrimaryUpdate
		want    string
	}{{0, "", ""}, {1, "", "would lose slot cdc"}, {1, model.PrimaryUpdateSwitchover, "will lose slot cdc"}} {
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
		doc := model.Document{Generation: 1, Nodes: 3, Database: model.Database{Engine: "postgresql", Version: version}}.WithDefaults()
		p, err := New(model.Report{State: model.State{
			Cluster: "orders-1", Format: model.OldestFormat,
			Accepted:    &model.Accepted{Document: doc, Digest: source.Digest(doc)},
			Quarantined: map[string]model.Quarantine{"digest": {Key: "postgresql/15.20"}},
		}}, doc, nil)
		if err != nil || strings.Contains(strings.Join(p.Warnings, "\n"), "quarantined") != want {
			t.Errorf("%s: got %q, %v", version, p.Warnings, err)
		}
	}
}
