package reconcile_test

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"ferryman/agent/state"
	"ferryman/agent/state/recovery"
	"ferryman/model"
)

// This file has the rotations of keys and passwords, and the extra packages. Both have every host
// fetch something while the planner goes on.

// rotationModel is the state of a world with rotations and extra packages.
type rotationModel struct {
	secrets int // how many have been created
	// retired are the secrets that a committed rotation is to replace.
	retired []string
}

// hostSecrets is what a host has on its disk.
type hostSecrets struct {
	key      string // empty until the first rotation
	password string // the ID of the rotation that has stored it
	offered  string // likewise, for the password that an operator has given to the running agent
	packages []string
}

func (w *world) hasRotations() bool {
	return w.kind <= kindStops && rand.NewPCG(w.seed, 10).Uint64()%4 == 0
}

var withRotations = onlyIf((*world).hasRotations)

var rotationIncidentTypes = []incidentType{
	onCluster("rotate-keys", 40, withRotations, (*world).rotateKeys),
	onNode("rotate-password", 60, withRotations, (*world).rotatePassword),
	onCluster("rotate-cluster-key", 40, withRotations, (*world).rotateClusterKey),
	onCluster("rotate-database-ca", 40, withRotations, func(w *world) { w.request(model.Request{Kind: model.RequestRotateCA}) }),
	onCluster("publish-package", 60, withRotations, (*world).publishPackage),
}

func (w *world) newSecret() string {
	w.secrets++
	return fmt.Sprint("secret-", w.secrets)
}

func (w *world) rotateKeys() { w.request(model.Request{Kind: model.RequestKeys}) }

func (w *world) rotatePassword(n *simNode) {
	if w.isInTouch(n) {
		n.offered = w.newSecret()
		w.request(model.Request{Kind: model.RequestRotateSecret, Node: n.name,
			Secret: model.SecretRequest{Secret: model.SecretPassword, ID: n.offered}})
	}
}

func (w *world) rotateClusterKey() {
	kind := model.RequestRotateClusterKey
	if w.state.Remote.ClusterKey == "" {
		kind = model.RequestClusterKey
	}
	w.request(model.Request{Kind: kind, Remote: model.RemoteRequest{ClusterKey: w.newSecret()}})
}

func (w *world) publishPackage() {
	w.doc.Database.Packages = append(slices.Clone(w.doc.Database.Packages), fmt.Sprint("extension-", len(w.doc.Database.Packages)))
	w.publish()
}

// isInTouch reports whether n is a member whose agent can commit a request now.
func (w *world) isInTouch(n *simNode) bool {
	return n.up() && !n.gone && w.raft[n.id] != "" && !w.state.Members[n.id].Lost && w.leader != nil && !w.proposing &&
		w.linked(n, w.leader)
}

// noteRotations records what a commit has begun to replace.
func (w *world) noteRotations(before model.State) {
	if key := before.Remote.ClusterKey; key != "" && key != w.state.Remote.ClusterKey {
		w.counts["cluster keys rotated"]++
		w.retired = append(w.retired, key)
	}
	if now := w.state.Rotations[model.SecretPassword]; now.ID != before.Rotations[model.SecretPassword].ID {
		w.retired = append(w.retired, "password "+before.Rotations[model.SecretPassword].ID)
	}
	if before.Renewal == nil && w.state.Renewal != nil {
		for id := range w.state.Members {
			w.retired = append(w.retired, keyOf(w.byID(id)))
		}
	} else if before.Renewal != nil && w.state.Renewal == nil {
		w.counts["keys rotated"]++
	}
	if old, ca := before.DatabaseCA, w.state.DatabaseCA; old != nil && old.Current != "" && ca.Next != "" && old.Next == "" {
		w.retired = append(w.retired, old.Current)
	}
}

func keyOf(n *simNode) string {
	if n.key == "" {
		return "key-" + n.name
	}
	return n.key
}

// showKeyring reports the members' keys as saved, which the planner awaits only in a rotation.
func (w *world) showKeyring(st *model.NodeStatus) {
	if w.state.Renewal != nil {
		st.Keyring = w.state.Keyring()
	}
}

// followRotations does the part of each agent.
func (w *world) followRotations() {
	if !w.hasRotations() {
		return
	}
	for _, n := range w.nodes {
		for _, st := range w.state.Steps {
			if st.Op == model.OpAddPackage && st.Node == n.id && n.journal[st.ID].Status == model.StatusDone &&
				!slices.Contains(n.packages, st.Args.Packages[0]) {
				w.counts["packages installed"]++
				n.packages = append(n.packages, st.Args.Packages...)
			}
		}
		if !n.agent {
			n.offered = ""
		}
		// A world keeps its timing until its first rotation, as stored regressions expect.
		if s := &w.state; (s.Renewal != nil || s.Rotations != nil || s.DatabaseCA != nil) && w.isInTouch(n) && w.rng.IntN(2) == 0 {
			w.followKeys(n)
			w.followPassword(n)
			w.followCA(n)
		}
	}
}

// followKeys repeats membership.CertificateRenewer.
func (w *world) followKeys(n *simNode) {
	m, on := w.state.Members[n.id], w.state.Renewal
	if on == nil {
		return
	} else if on.Use && m.Next != "" {
		n.key = m.Next
	}
	switch key := keyOf(n); {
	case !slices.Contains(m.Keys, key):
		if m.Keys = append([]string{key}, m.Keys[:min(1, len(m.Keys))]...); m.Next == key {
			m.Next = ""
		}
	case !on.Use && m.Next == "":
		m.Next = w.newSecret()
	default:
		return
	}
	if m.Want != model.WantLeaving {
		w.commit(state.Command{Join: &m})
	}
}

// followPassword repeats secrets.Rotator.
func (w *world) followPassword(n *simNode) {
	r := w.state.Rotations[model.SecretPassword]
	hasIt := func(o *simNode) bool { return o.password == r.ID && r.IsHeldBy(o.id) && o.up() && w.linked(n, o) }
	switch {
	case r.ID == "":
		return
	case n.password == r.ID:
	case n.offered == r.ID || slices.ContainsFunc(w.nodes, hasIt):
		n.password = r.ID
	case recovery.HasLostSecret(w.state, model.SecretPassword):
		if n.id == w.state.Primary.Node {
			w.counts["passwords rotated again after a recovery"]++
			w.rotatePassword(n)
		}
		return
	default:
		// The status of its host asks for this if the only holders are gone.
		if !w.faults && !slices.ContainsFunc(w.nodes, func(o *simNode) bool { return !o.gone && (o.password == r.ID || o.offered == r.ID) }) {
			w.rotatePassword(n)
		}
		return
	}
	if active := n.id == w.state.Primary.Node && n.db.writable && w.state.Unmanaged == nil; !r.IsHeldBy(n.id) || active && !r.Active {
		w.ask(model.Request{Kind: model.RequestHoldsSecret, Node: n.name,
			Secret: model.SecretRequest{Secret: model.SecretPassword, ID: r.ID, Active: active}})
	}
}

// followCA repeats secrets.Keeper, and an operator who confirms each new CA.
func (w *world) followCA(n *simNode) {
	ca := w.state.DatabaseCA
	if ca == nil {
		return
	} else if ca.IsWanted() {
		w.ask(model.Request{Kind: model.RequestAddCA, Node: n.name, CA: model.CARequest{Certificate: w.newSecret()}})
		return
	}
	trusted := ca.Trusted()
	node := model.CertifiedNode{Issuer: model.Fingerprint(ca.Current), Holds: model.Fingerprint(trusted[len(trusted)-1])}
	if node != ca.Nodes[n.id] {
		w.ask(model.Request{Kind: model.RequestCertified, Node: n.name, CA: model.CARequest{Node: node}})
	} else if ca.Next != "" && w.request(model.Request{Kind: model.RequestConfirmCA}) {
		w.counts["database CAs rotated"]++
	}
}

// rotationsUnsettled names a retired secret that is still in use, an open rotation or a missing
// package, or returns "".
func (w *world) rotationsUnsettled() string {
	if !w.hasRotations() {
		return ""
	}
	s := &w.state
	password := s.Rotations[model.SecretPassword]
	if s.Renewal != nil || password.ID != "" && !password.Active || s.DatabaseCA != nil && s.DatabaseCA.Rotating {
		return "a rotation is open"
	}
	inUse := []string{s.Remote.ClusterKey}
	if s.DatabaseCA != nil {
		inUse = append(inUse, s.DatabaseCA.Current)
	}
	for id, m := range s.Members {
		n := w.byID(id)
		inUse = append(append(inUse, m.Keys...), "password "+n.password)
		for _, name := range s.Complete[model.PartDatabase].Packages {
			if !slices.Contains(n.packages, name) {
				return "a member lacks a package"
			}
		}
	}
	if slices.ContainsFunc(inUse, func(secret string) bool { return slices.Contains(w.retired, secret) }) {
		return "a secret is in use although a rotation was to replace it"
	}
	return ""
}
