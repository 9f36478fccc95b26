package state

import (
	"bytes"
	"cmp"

	"ferryman/model"
)

// accept validates a desired state against the current one and puts it into effect.
func (a *applier) accept(n model.Accepted) error {
	old, d := a.s.Accepted, n.Document
	switch {
	case ChangesBakeOnly(a.s, n):
		a.changeBake(n)
		return nil
	case old != nil && old.Digest == n.Digest:
		return a.updateSignatures(*old, n)
	case d.Cluster != "" && d.Cluster != model.ClusterName(a.s.Cluster) && d.Cluster != a.s.Cluster:
		return refuse("the desired state is for cluster %s, but this is cluster %s",
			d.Cluster, model.ClusterName(a.s.Cluster))
	case !d.Expires.IsZero() && !a.at.Before(d.Expires):
		return refuse("the desired state expired at %s", d.Expires.Format("2006-01-02 15:04:05 MST"))
	}
	if err := cmp.Or(a.checkSupported(d), a.checkRoles(d), a.checkGeneration(d.Generation), a.checkChange(d),
		a.checkRoleReleases(n), a.checkRunningReleases(n)); err != nil {
		return err
	}
	if d.Generation == 0 { // it gets the next number
		n.Implicit, n.Document.Generation = true, a.s.Desired(model.PartDatabase).Generation+1
	}
	n.At = a.at
	a.s.Accepted, a.s.Refused = &n, nil
	if err := cmp.Or(a.acceptStandby(old), a.acceptBackups(old)); err != nil {
		return err
	}
	a.event("document", model.EventDesiredAccepted, "", 0, false,
		"generation %d of the desired state was accepted", n.Document.Generation)
	if a.s.Stale() && a.opensAtOnce() {
		a.open()
	}
	return nil
}

// updateSignatures replaces the signatures of the current desired state, for example after the
// signing keys were rotated.
func (a *applier) updateSignatures(old, n model.Accepted) error {
	if len(n.Envelope) == 0 || bytes.Equal(old.Envelope, n.Envelope) {
		return refuse("this desired state is already in effect")
	}
	old.Envelope = n.Envelope
	a.s.Accepted, a.s.Refused = &old, nil
	a.event("document", model.EventDesiredSigned, "", 0, false,
		"the signatures of the current desired state (generation %d) were updated", old.Document.Generation)
	return nil
}

// checkRunningReleases protects the releases to which a failed rollout would roll back. A signed
// desired state must list them, because a node that joins during the rollout installs only releases
// that it can verify.
func (a *applier) checkRunningReleases(n model.Accepted) error {
	for _, part := range model.Parts {
		running := a.s.Complete[part]
		if running.Release.Digest() == "" {
			continue
		}
		key := model.ReleaseKey(a.engine(part), running.Target.Version)
		switch r, listed := n.Document.Releases[key]; {
		case !listed && len(n.Envelope) > 0:
			return refuse("releases[%s] is missing; a signed desired state must also list the "+
				"release that is running now, so that a failed rollout can be rolled back", key)
		case listed && r.Digest() != running.Release.Digest():
			return refuse("the digest of release %s differs from the one that was rolled out; "+
				"a version's digest must not change", key)
		}
	}
	return nil
}

// checkGeneration checks that the generation increases. It may be omitted until an explicit one has
// been accepted, and the first explicit one may be any number.
func (a *applier) checkGeneration(g uint64) error {
	switch old := a.s.Accepted; {
	case old == nil || old.Implicit:
	case g == 0:
		return refuse("the desired state has no generation, but generation %d was accepted before; add generation: %d",
			old.Document.Generation, old.Document.Generation+1)
	case g < old.Document.Generation:
		return refuse("desired state generation %d is older than the current generation, %d", g, old.Document.Generation)
	case g == old.Document.Generation:
		return refuse("desired state generation %d is already in effect with different content; "+
			"increase the generation", g)
	}
	return nil
}

// checkChange returns an error if d may not replace the accepted desired state.
func (a *applier) checkChange(d model.Document) error {
	if a.s.Accepted == nil {
		return nil
	}
	old := a.s.Accepted.Document
	switch halves := d.Nodes*2 < old.Nodes && d.ConfirmShrink != d.Nodes; {
	case old.Database.Engine != "" && d.Database.Engine != old.Database.Engine:
		return refuse("database.engine cannot change from %s to %q", old.Database.Engine, d.Database.Engine)
	case old.Database.Version != "" && d.Database.Version == "" && a.s.Topology == nil: // see checkRoles
		return refuse("database.version is missing from the new desired state; the cluster currently uses %s",
			old.Database.Version)
	case old.Database.Durability != "" && d.Database.Durability == "":
		return refuse("database.durability is missing from the new desired state, but is "+
			"currently %s; keep that value, or set it to local for asynchronous replication",
			old.Database.Durability)
	case d.Database.RestartGeneration < old.Database.RestartGeneration:
		return refuse("database.restartGeneration cannot decrease from %d to %d",
			old.Database.RestartGeneration, d.Database.RestartGeneration)
	case d.Agent.RestartGeneration < old.Agent.RestartGeneration:
		return refuse("agent.restartGeneration cannot decrease from %d to %d",
			old.Agent.RestartGeneration, d.Agent.RestartGeneration)
	case halves && d.Generation == 0: // the minimal desired state cannot set confirmShrink
		return refuse("nodes would drop from %d to %d, which is less than half; scale down to %d first",
			old.Nodes, d.Nodes, (old.Nodes+1)/2)
	case halves:
		return refuse("nodes would drop from %d to %d, which is less than half; add confirmShrink: %d to confirm",
			old.Nodes, d.Nodes, d.Nodes)
	}
	for key, r := range d.Releases {
		if o, ok := old.Releases[key]; ok && o.Digest() != r.Digest() {
			return refuse("the digest of release %s has changed, which is not allowed; to correct "+
				"a mistyped digest, first publish generation %d with the running version "+
				"and without release %s, then publish generation %d with the corrected release",
				key, d.Generation, key, d.Generation+1)
		}
	}
	return nil
}

// refused records the most recently rejected desired state.
func (a *applier) refused(r model.Refusal) {
	if old := a.s.Refused; old != nil && old.Digest == r.Digest && old.Reason == r.Reason {
		return
	}
	r.At = a.at
	a.s.Refused = &r
	a.event("document", model.EventDesiredRejected, "", 0, true,
		"a desired state was rejected: %s", r.Reason)
}
