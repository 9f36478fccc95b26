package state

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"strings"

	"ferryman/agent/desiredkey"
	"ferryman/agent/state/internal/backups"
	"ferryman/agent/state/internal/rollout"
	"ferryman/agent/state/internal/txn"
	"ferryman/dbhooks/builtin"
	"ferryman/model"
)

// acceptDocument validates a desired state against the current one and puts it into effect.
func acceptDocument(tx *txn.Tx, n model.Accepted) error {
	if tx.State.Format < model.FormatSafeDefaults && n.Document.Database.DeclinesSlotProtection() {
		n.Document.Database.ProtectLogicalSlots = nil // as in the state of an older agent
	}
	if tx.State.Format < model.FormatDefaultTLS {
		n.Document.Database.TLS.Declined = false // likewise
	}
	old, d := tx.State.Accepted, n.Document
	switch {
	case ChangesBeyondDigest(tx.State, n):
		return changeBeyondDigest(tx, n)
	case old != nil && old.Digest == n.Digest:
		return updateSignatures(tx, *old, n)
	case d.Cluster != "" && d.Cluster != model.ClusterName(tx.State.Cluster) && d.Cluster != tx.State.Cluster:
		return txn.Refuse("the desired state is for cluster %s, but this is cluster %s",
			d.Cluster, model.ClusterName(tx.State.Cluster))
	case !d.Expires.IsZero() && !tx.At.Before(d.Expires):
		return txn.Refuse("the desired state expired at %s", d.Expires.Format("2006-01-02 15:04:05 MST"))
	}
	if err := cmp.Or(checkSupported(tx, d), checkRoles(tx, d), checkGeneration(tx, d.Generation), checkChange(tx, d),
		checkTLSChange(tx.State, d), checkTemplateChange(tx.State, d), checkRoleReleases(tx, n), checkRunningReleases(tx, n)); err != nil {
		return err
	}
	if d.Generation == 0 { // it gets the next number
		n.Implicit, n.Document.Generation = true, tx.State.Desired(model.PartDatabase).Generation+1
	}
	if n.At, n.Changed = tx.At, nil; old != nil && tx.State.Format >= model.FormatSafeDefaults {
		n.Changed = n.Document.ChangedKeys(old.Document)
		tx.State.DurabilityUnset = d.Database.Durability == "" &&
			(tx.State.DurabilityUnset || withoutUndeployed(tx.State, d).Database.Durability != "")
	}
	n.DefaultTLS = tx.State.HasDefaultTLS() && !d.Database.DeclinesTLS()
	acceptPooler(tx, d.Database.Pooler)
	tx.State.Accepted, tx.State.Refused = &n, nil
	if err := cmp.Or(acceptStandby(tx, old), backups.Accept(tx, old), acceptHosts(tx, old)); err != nil {
		return err
	}
	tx.Event("document", model.EventDesiredAccepted, "", 0, false,
		"generation %d of the desired state was accepted", n.Document.Generation)
	if tx.State.Stale() && rollout.OpensAtOnce(tx) {
		rollout.Open(tx)
	}
	return nil
}

// updateSignatures replaces the signatures of the current desired state, for example after the
// signing keys were rotated.
func updateSignatures(tx *txn.Tx, old, n model.Accepted) error {
	if len(n.Envelope) == 0 || bytes.Equal(old.Envelope, n.Envelope) {
		return txn.Refuse("this desired state is already in effect")
	}
	old.Envelope = n.Envelope
	tx.State.Accepted, tx.State.Refused = &old, nil
	tx.Event("document", model.EventDesiredSigned, "", 0, false,
		"the signatures of the current desired state (generation %d) were updated", old.Document.Generation)
	return nil
}

// checkRunningReleases protects the releases to which a failed rollout would roll back. A signed
// desired state must list them, because a node that joins during the rollout installs only releases
// that it can verify.
func checkRunningReleases(tx *txn.Tx, n model.Accepted) error {
	for _, part := range model.Parts {
		running := tx.State.Complete[part]
		if running.Release.Digest() == "" {
			continue
		}
		key := model.ReleaseKey(tx.Engine(part), running.Target.Version)
		switch r, listed := n.Document.Releases[key]; {
		case !listed && len(n.Envelope) > 0:
			return txn.Refuse("releases[%s] is missing; a signed desired state must also list the "+
				"release that is running now, so that a failed rollout can be rolled back", key)
		case listed && r.Digest() != running.Release.Digest():
			return txn.Refuse("the digest of release %s differs from the one that was rolled out; "+
				"a version's digest must not change", key)
		}
	}
	return nil
}

// checkGeneration checks that the generation increases. It may be omitted until an explicit one has
// been accepted, and the first explicit one may be any number.
func checkGeneration(tx *txn.Tx, g uint64) error {
	switch old := tx.State.Accepted; {
	case old == nil || old.Implicit:
	case g == 0:
		return txn.Refuse("the desired state has no generation, but generation %d was accepted before; add generation: %d",
			old.Document.Generation, old.Document.Generation+1)
	case g < old.Document.Generation:
		return txn.Refuse("desired state generation %d is older than the current generation, %d", g, old.Document.Generation)
	case g == old.Document.Generation:
		return txn.Refuse("desired state generation %d is already in effect with different content; "+
			"increase the generation", g)
	}
	return nil
}

// checkChange returns an error if d may not replace the accepted desired state.
func checkChange(tx *txn.Tx, d model.Document) error {
	if tx.State.Accepted == nil {
		return nil
	}
	old := withoutUndeployed(tx.State, d)
	switch halves := d.Nodes*2 < old.Nodes && d.ConfirmShrink != d.Nodes; {
	case old.Database.Engine != "" && d.Database.Engine != old.Database.Engine:
		return txn.Refuse("database.engine cannot change from %s to %q", old.Database.Engine, d.Database.Engine)
	case old.Database.Version != "" && d.Database.Version == "" && tx.State.Topology == nil: // see checkRoles
		return txn.Refuse("database.version is missing from the new desired state, but is currently %s; "+
			"set it to the version that the nodes should run", old.Database.Version)
	case old.Database.Durability != "" && d.Database.Durability == "" && tx.State.Format < model.FormatSafeDefaults:
		return txn.Refuse("database.durability is missing from the new desired state, but is "+
			"currently %s and may be in effect on the nodes; add durability: %[1]s to keep it, or "+
			"durability: local for asynchronous replication", old.Database.Durability)
	case d.Database.RestartGeneration < old.Database.RestartGeneration:
		return txn.Refuse("database.restartGeneration cannot decrease from %d to %d",
			old.Database.RestartGeneration, d.Database.RestartGeneration)
	case d.Agent.RestartGeneration < old.Agent.RestartGeneration:
		return txn.Refuse("agent.restartGeneration cannot decrease from %d to %d",
			old.Agent.RestartGeneration, d.Agent.RestartGeneration)
	case halves && d.Generation == 0: // the minimal desired state cannot set confirmShrink
		return txn.Refuse("nodes would drop from %d to %d, which is less than half; scale down to %d first",
			old.Nodes, d.Nodes, (old.Nodes+1)/2)
	case halves:
		return txn.Refuse("nodes would drop from %d to %d, which is less than half; add confirmShrink: %d to confirm",
			old.Nodes, d.Nodes, d.Nodes)
	}
	for key, r := range d.Releases {
		if o, ok := old.Releases[key]; ok && o.Digest() != r.Digest() {
			return txn.Refuse("the digest of release %s has changed, which is not allowed; to correct "+
				"a mistyped digest, first publish generation %d with the running version "+
				"and without release %s, then publish generation %d with the corrected release",
				key, d.Generation, key, d.Generation+1)
		}
	}
	return nil
}

// withoutUndeployed returns the accepted desired state without the changes that have not been
// deployed, so that its successor next can take back a change that has failed.
func withoutUndeployed(s model.State, next model.Document) model.Document {
	d := s.Accepted.Document
	if s.Format < model.FormatReverts {
		return d
	}
	database, deployed := s.Complete[model.PartDatabase]
	if pp := s.Rollout.Part(model.PartDatabase); !pp.Status.Done() && s.Beyond(pp) {
		database = pp.To
	}
	failed := d.Database.Version != database.Target.Version ||
		!maps.Equal(s.Desired(model.PartDatabase).Target.Parameters, database.Target.Parameters)
	// A first installation may have begun to start the accepted version.
	if deployed || !slices.ContainsFunc(s.Steps, func(st model.Step) bool { return st.Op == model.OpStart }) {
		d.Database.Version = database.Target.Version
	}
	if deployed && failed && d.Database.Version == "" && next.Database.Engine == "" && s.Topology == nil {
		d.Database.Engine = "" // a minimal desired state needs it only for that change
	}
	restarts := database.Target.RestartGeneration // includes those that were requested by command
	d.Database.RestartGeneration = min(d.Database.RestartGeneration, restarts-min(restarts, s.Restarts))
	d.Agent.RestartGeneration = min(d.Agent.RestartGeneration, s.Complete[model.PartAgents].Target.RestartGeneration)
	d.Nodes = min(d.Nodes, len(s.Members))
	if !mayHaveDeployedDurability(s) {
		d.Database.Durability = ""
	}
	return d
}

// mayHaveDeployedDurability reports whether a node may have stored a durability setting. It would
// keep that setting, and nothing would adapt it to the members any more. The step history proves
// the opposite only if it is complete, or reaches back to a step that would have included the
// setting.
func mayHaveDeployedDurability(s model.State) bool {
	proven := uint64(len(s.Steps)) == s.LastStep
	for _, st := range s.Steps {
		if st.Args.Sync != nil && !st.Args.Sync.Default && st.Op != model.OpPreflight {
			return true
		}
		proven = proven || st.Op == model.OpPromote || st.Op == model.OpFollow || st.Op == model.OpConfigure
	}
	return !proven
}

// recordRefusal records the most recently rejected desired state.
func recordRefusal(tx *txn.Tx, r model.Refusal) {
	if old := tx.State.Refused; old != nil && old.Digest == r.Digest && old.Reason == r.Reason {
		return
	}
	r.At = tx.At
	tx.State.Refused = &r
	tx.Event("document", model.EventDesiredRejected, "", 0, true,
		"a desired state was rejected: %s", r.Reason)
}

// checkSupported refuses a desired state that this cluster's agents or engine cannot honour.
func checkSupported(tx *txn.Tx, d model.Document) error {
	if key := desiredkey.BeyondFormat(d, tx.State.Format); key != "" {
		return txn.Refuse("%s is not supported by an older agent in this cluster; omit it, or upgrade all "+
			"agents (`ferryman nodes` lists their versions), then publish the "+
			"desired state again with a new generation", key)
	}
	if d.Database.Engine != "" {
		return nil // the parser has checked the settings against the engine
	}
	for _, name := range slices.Sorted(maps.Keys(d.NodeSettings)) {
		m, _ := tx.State.Member(name)
		for _, svc := range m.Services {
			if d.NodeSettings[name].ApplyDelay > 0 && !builtin.Get(svc.Engine).ApplyDelay {
				return txn.Refuse("nodeSettings[%s].applyDelay is supported only for %s, not for %s",
					name, strings.Join(builtin.WithApplyDelay(), " and "), svc.Engine)
			}
		}
	}
	return nil
}

// ChangesBeyondDigest reports whether next is the accepted desired state with `bake: 0s` or
// `protectLogicalSlots: false` added or removed, or if it declines the default of TLS.
func ChangesBeyondDigest(s model.State, next model.Accepted) bool {
	return s.Accepted != nil && s.Accepted.Digest == next.Digest &&
		(changesBake(s, next) || changesSlotProtection(s, next) || declinesDefaultTLS(s, next))
}

func declinesDefaultTLS(s model.State, next model.Accepted) bool {
	return s.HasDefaultTLS() && next.Document.Database.TLS.Declined
}

func changesBake(s model.State, next model.Accepted) bool {
	return s.Format >= model.FormatControls && s.Accepted.Document.Rollout.ZeroBake != next.Document.Rollout.ZeroBake
}

func changesSlotProtection(s model.State, next model.Accepted) bool {
	return s.Format >= model.FormatSafeDefaults &&
		s.Accepted.Document.Database.DeclinesSlotProtection() != next.Document.Database.DeclinesSlotProtection()
}

func changeBeyondDigest(tx *txn.Tx, next model.Accepted) error {
	bake, slots := changesBake(tx.State, next), changesSlotProtection(tx.State, next)
	accepted := *tx.State.Accepted
	if declinesDefaultTLS(tx.State, next) {
		if err := checkTLSChange(tx.State, next.Document); err != nil {
			return err
		}
		accepted.Document.Database.TLS.Declined, accepted.DefaultTLS = true, false
		tx.Event("document", model.EventDesiredAccepted, "", 0, false, "database.tls.managed for generation %d is now false",
			accepted.Document.Generation)
	}
	accepted.Document.Rollout, accepted.Envelope = next.Document.Rollout, next.Envelope
	accepted.Document.Database.ProtectLogicalSlots = next.Document.Database.ProtectLogicalSlots
	tx.State.Accepted, tx.State.Refused = &accepted, nil
	if bake {
		tx.Event("document", model.EventDesiredAccepted, "", 0, false, "the canary's observation time "+
			"(rollout.bake) for generation %d is now %s",
			accepted.Document.Generation, tx.State.Policy().Bake)
	}
	if slots {
		tx.Event("document", model.EventDesiredAccepted, "", 0, false, "database.protectLogicalSlots for generation %d is now %t",
			accepted.Document.Generation, tx.State.ProtectsLogicalSlots())
	}
	return nil
}
