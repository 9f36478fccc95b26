package source_test

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"ferryman/agent/source"
	"ferryman/model"
)

func TestNodeSettings(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ database, settings, want string }{
		{"engine: postgresql, durability: required", "a: {applyDelay: 1h}, b: {failoverPriority: 2}", ""},
		{"engine: redis", "a: {neverPromote: yes, neverSynchronous: yes, noLoadBalance: yes}", ""},
		{"engine: redis", "a: {applyDelay: 1h}", "only for PostgreSQL"},
		{"", "a: {applyDelay: -1s}", "expected 1ms"},
		{"", "a: {applyDelay: 600h}", "expected 1ms"},
		{"", "a: {neverPromot: true}", "did you mean neverPromote"},
		{"", "a b: {}", "not a node name"},
		{"", "a: {neverPromote: true, failoverPriority: 1}", "no effect"},
		{"", "a: {neverPromote: true}, b: {neverPromote: true}, c: {applyDelay: 1s}", "no node could be"},
		{"durability: required", "a: {neverSynchronous: true}, b: {applyDelay: 1s}", "1 synchronous replica, but only 0"},
		{"durability: required, syncReplicas: 2", "a: {neverSynchronous: true}", "only 1 would be"},
	} {
		text := fmt.Sprintf("nodes: 3\ndatabase: {%s}\nnodeSettings: {%s}", tt.database, tt.settings)
		_, err := source.Parse([]byte(text), "")
		if (err == nil) != (tt.want == "") || !strings.Contains(fmt.Sprint(err), tt.want) {
			t.Errorf("%s\ngot %v, want %q", text, err, tt.want)
		}
	}
}

func TestExplicitZerosSurviveReplication(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"rollout: {canary: 1}":                     "1m0s 1MiB",
		"rollout: {canary: 1, bake: 0s}":           "0s 1MiB",
		"rollout: {bake: 0s}":                      "0s 1MiB",
		"database: {failover: {maxLagBytes: 0}}":   "1m0s 0",
		`database: {failover: {maxLagBytes: "0"}}`: "1m0s 0",
	} {
		doc, err := source.Parse([]byte("nodes: 3\n"+text), "")
		if err != nil {
			t.Fatal(err)
		}
		raw, _ := json.Marshal(doc)
		var stored model.Document
		if err := json.Unmarshal(raw, &stored); err != nil {
			t.Fatal(err)
		}
		stored = stored.WithDefaults()
		if got := fmt.Sprint(stored.Rollout.Bake, stored.Database.Failover.MaxLagBytes); got != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}

// Nodes store the digests of signed documents, so a new release must compute the same ones.
func TestDigestOfZeroBakeIsUnchanged(t *testing.T) {
	t.Parallel()
	doc, err := source.Parse([]byte("nodes: 3\nrollout: {canary: 1, bake: 0s}"), "")
	want := fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(`{"nodes":3,"rollout":{"canary":1}}`)))
	if got := source.Digest(doc); err != nil || got != want {
		t.Errorf("got %s, %v; want %s", got, err, want)
	}
}

func TestDigestOfDeclinedSlotProtectionIsUnchanged(t *testing.T) {
	t.Parallel()
	doc, err := source.Parse([]byte("nodes: 3\ndatabase: {engine: postgresql, protectLogicalSlots: false}"), "")
	want := fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(`{"nodes":3,"database":{"engine":"postgresql"}}`)))
	if got := source.Digest(doc); err != nil || got != want || !doc.Database.DeclinesSlotProtection() {
		t.Errorf("got %s, %v for %+v; want %s", got, err, doc.Database, want)
	}
}

// Clusters of earlier releases have accepted, and signed, desired states with this key.
func TestDecliningTLSChangesNothingElse(t *testing.T) {
	t.Parallel()
	declining, err := source.Parse([]byte("{nodes: 3, database: {tls: {managed: false}}}"), "")
	silent := model.Document{Nodes: 3}
	if err != nil || source.Digest(declining) != source.Digest(silent) {
		t.Errorf("the digest differs: %v", err)
	}
	var stored model.Document
	if raw, _ := json.Marshal(declining); json.Unmarshal(raw, &stored) != nil || !stored.Database.DeclinesTLS() {
		t.Errorf("the refusal is lost in %s", raw)
	}
	if s := (model.State{Accepted: &model.Accepted{Document: stored, Implicit: true}}); s.FailoverMode() != model.FailoverAutomatic {
		t.Error("the minimal desired state has lost automatic failover")
	}
	if source.IsAccepted(declining, model.Accepted{Document: silent, Digest: source.Digest(silent), DefaultTLS: true}) {
		t.Error("the refusal counts as in effect")
	}
}
