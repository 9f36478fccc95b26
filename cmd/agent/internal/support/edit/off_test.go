package edit

import (
	"fmt"
	"strings"
	"testing"

	"ferryman/agent/source"
	"ferryman/agent/state"
	"ferryman/model"
)

const protected = `nodes: 4
database:
  engine: redis
  durability: required
  syncReplicas: 2
  syncAcrossZones: true
  failover: {mode: automatic}
  access: [a rule]
  tls: {managed: true, port: 6380, only: true}
dns: {primary: db.example.com}
backups:
  repository: {path: /first}
  retention: 30d
  second: {repository: {path: /second}, retention: 90d}
`

func parsed(t *testing.T, text []byte, err error) model.Document {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
	doc, err := source.Parse(text, "")
	if err != nil {
		t.Fatalf("%v in\n%s", err, text)
	}
	return doc
}

func stateOf(t *testing.T, text string) model.State {
	return model.State{Format: model.FormatSafeDefaults, Accepted: &model.Accepted{Document: parsed(t, []byte(text), nil)}}
}

func TestDurabilityCanBeUnset(t *testing.T) {
	t.Parallel()
	s := stateOf(t, protected)
	s.LastStep = 1 // the nodes may have it
	var unset []Assignment
	for _, key := range []string{"durability", "syncReplicas", "syncAcrossZones"} {
		unset = append(unset, Assignment{Key: "database." + key, Remove: true})
	}
	text, err := Assign([]byte(protected), unset)
	if err := state.CheckOmissions(s, parsed(t, text, err)); !strings.Contains(fmt.Sprint(err), "`database.durability: default`") {
		t.Errorf("for a mere omission: got %v", err)
	}
	text, err = AssignIn(s, []byte(protected), unset)
	if doc := parsed(t, text, err); doc.Database.Durability != "" || state.CheckOmissions(s, doc) != nil {
		t.Errorf("--unset has written\n%s", text)
	}
}

func TestProtectionEndsOnlyExplicitly(t *testing.T) {
	t.Parallel()
	for key, advice := range map[string]string{
		"backups": "backups: false", "backups.second": "backups.second: false", "dns": "dns: false", "dns.primary": "dns: false",
		"backups.retention": "backups.retention: 14d", "backups.second.retention": "backups.second.retention: 30d",
		"database.access": "database.access: []", "database.failover": "database.failover.mode: manual",
		"database.tls": "database.tls.managed: false", "database.tls.only": "database.tls.only: false",
		"database.syncReplicas": "database.syncReplicas: 1", "database.syncAcrossZones": "database.syncAcrossZones: false",
	} {
		s, unset := stateOf(t, protected), []Assignment{{Key: key, Remove: true}}
		text, err := Assign([]byte(protected), unset)
		omitted := parsed(t, text, err)
		if err := state.CheckOmissions(s, omitted); !strings.Contains(fmt.Sprint(err), "with `"+advice+"`") {
			t.Errorf("without %s: got %v, want the advice %s", key, err, advice)
		}
		text, err = AssignIn(s, []byte(protected), unset)
		if err := state.CheckOmissions(s, parsed(t, text, err)); err != nil {
			t.Errorf("after --unset %s: %v", key, err)
		}
	}
}

func TestEveryTruncationIsRefused(t *testing.T) {
	t.Parallel()
	s := stateOf(t, protected)
	for end := range len(protected) - 1 {
		if doc, err := source.Parse([]byte(protected[:end]), ""); err == nil && state.CheckOmissions(s, doc) == nil {
			t.Errorf("this is accepted:\n%s", protected[:end])
		}
	}
}

func TestBlockThatIsOffCanBeSetAgain(t *testing.T) {
	t.Parallel()
	const off = "nodes: 3\ndatabase: {engine: redis}\nbackups: false\n"
	text, err := Assign([]byte(off), []Assignment{{Key: "backups.second", Remove: true}})
	if doc := parsed(t, text, err); doc.Backups != nil {
		t.Errorf("got\n%s", text)
	}
	text, err = Assign(text, []Assignment{{Key: "backups.repository.path", Value: "/b"}})
	if doc := parsed(t, text, err); !doc.Backups.HasFirst() {
		t.Errorf("got\n%s", text)
	}
	for _, invalid := range []string{off + "backups: {repository: {path: /b}}\n", "nodes: 3\nbackups: true\n", "nodes: 3\nbackups.second: false\n"} {
		if _, err := source.Parse([]byte(invalid), ""); err == nil {
			t.Errorf("this is accepted:\n%s", invalid)
		}
	}
}

func TestStandbyClusterMayOmitOnlyTheSourcesRepository(t *testing.T) {
	t.Parallel()
	const standby = "nodes: 3\ndatabase: {engine: postgresql}\nstandby: {promote: {acceptDataLoss: true}}\n"
	const first, second = "repository: {path: /first}", "second: {repository: {path: /second}}"
	backups := func(keys ...string) string { return "backups: {" + strings.Join(keys, ", ") + "}\n" }
	for _, tt := range []struct {
		old, next         string
		promoted, refused bool
	}{
		{backups(first), "", false, false},
		{backups(first, second), backups(second), false, false},
		{backups(first, second), "", false, true},
		{backups(first, second), backups(second), true, true},
		{backups(first, second), backups("repository: false", second), true, false},
	} {
		s := stateOf(t, standby+tt.old)
		if !tt.promoted {
			s.Standby = &model.StandbyState{}
		}
		if err := state.CheckOmissions(s, parsed(t, []byte(standby+tt.next), nil)); (err != nil) != tt.refused {
			t.Errorf("%+v: got %v", tt, err)
		}
	}
	const demoting = "nodes: 3\ndatabase: {engine: postgresql}\nstandby: {demote: true, sources: ['west:5432']}\n"
	s := stateOf(t, demoting+backups(first))
	s.Primary.Epoch = 1
	if err := state.CheckOmissions(s, parsed(t, []byte(demoting), nil)); err != nil {
		t.Errorf("a demotion that waits for a broken repository cannot do without it: %v", err)
	}
}

func TestDefaultTLSIsSpelledOutOnlyIfAKeyNeedsIt(t *testing.T) {
	t.Parallel()
	s := stateOf(t, "nodes: 3")
	s.Accepted.DefaultTLS, s.Members = true, map[model.NodeID]model.Member{"n1": {Services: []model.Service{{Engine: "redis"}}}}
	for change, want := range map[Assignment]bool{{Key: "nodes", Value: "4"}: false, {Key: "database.tls.names", Value: "[db]"}: true} {
		text, err := AssignIn(s, []byte("nodes: 3"), []Assignment{change})
		if parsed(t, text, err).Database.TLS.Managed != want {
			t.Errorf("%s: got\n%s", change.Key, text)
		}
	}
}
