package state

import (
	"bytes"

	"ferryman"
)

// accept validates a desired state against the current one and puts it into effect.
func (a *applier) accept(n ferryman.Accepted) error {
	old := a.s.Accepted
	d := n.Document
	if ChangesBakeOnly(a.s, n) {
		a.changeBake(n)
		return nil
	}
	if old != nil && old.Digest == n.Digest {
		return a.updateSignatures(*old, n)
	}
	if d.Cluster != "" && d.Cluster != ferryman.ClusterName(a.s.Cluster) && d.Cluster != a.s.Cluster {
		return refuse("the desired state is for cluster %s, but this is cluster %s",
			d.Cluster, ferryman.ClusterName(a.s.Cluster))
	}
	if db := d.Database; (db.Durability != "" || len(db.Access) > 0) && a.s.Format < ferryman.FormatKeys {
		return refuse("database.durability and database.access are not supported by an older agent in this cluster; " +
			"omit them until all agents are upgraded")
	}
	if err := a.checkSupported(d); err != nil {
		return err
	}
	if !d.Expires.IsZero() && !a.at.Before(d.Expires) {
		return refuse("the desired state expired at %s", d.Expires.Format("2006-01-02 15:04:05 MST"))
	}
	if err := a.generation(&n, old); err != nil {
		return err
	}
	if old != nil {
		if err := a.checkChange(d, old.Document); err != nil {
			return err
		}
	}
	if err := a.checkRollbackRelease(n); err != nil {
		return err
	}
	for key, r := range d.Releases {
		for part, k := range a.s.Complete {
			if k.Release.Digest() != "" && key == ferryman.ReleaseKey(a.engine(part), k.Target.Version) &&
				k.Release.Digest() != r.Digest() {
				return refuse("the digest of release %s differs from the one that was rolled out; "+
					"a version's digest must not change", key)
			}
		}
	}
	n.At = a.at
	a.s.Accepted, a.s.Refused = &n, nil
	if err := a.acceptStandby(); err != nil {
		return err
	}
	if err := a.acceptBackups(old); err != nil {
		return err
	}
	a.event("document", ferryman.EventDesiredAccepted, "", 0, false,
		"generation %d of the desired state was accepted", n.Document.Generation)
	if a.s.Stale() && a.opensAtOnce() {
		a.open()
	}
	return nil
}

// updateSignatures replaces the signatures of the current desired state, for example after the
// signing keys were rotated.
func (a *applier) updateSignatures(old, n ferryman.Accepted) error {
	if len(n.Envelope) == 0 || bytes.Equal(old.Envelope, n.Envelope) {
		return refuse("this desired state is already in effect")
	}
	old.Envelope = n.Envelope
	a.s.Accepted, a.s.Refused = &old, nil
	a.event("document", ferryman.EventDesiredSigned, "", 0, false,
		"the signatures of the current desired state (generation %d) were updated", old.Document.Generation)
	return nil
}

// checkRollbackRelease requires a signed desired state to list the release to which a failed
// rollout would roll back. A node that joins during the rollout installs only releases that it can
// verify.
func (a *applier) checkRollbackRelease(n ferryman.Accepted) error {
	if err := a.checkRoleReleases(n); err != nil {
		return err
	}
	for _, part := range ferryman.Parts {
		k := a.s.Complete[part]
		if len(n.Envelope) == 0 || k.Release.Digest() == "" {
			continue
		}
		key := ferryman.ReleaseKey(a.engine(part), k.Target.Version)
		if _, ok := n.Document.Releases[key]; !ok {
			return refuse("releases[%s] is missing; a signed desired state must also list the "+
				"release that is running now, so that a failed rollout can be rolled back", key)
		}
	}
	return nil
}

// generation checks that the generation increases. A desired state without one gets the next
// number, unless an explicit generation has been accepted before.
func (a *applier) generation(n *ferryman.Accepted, old *ferryman.Accepted) error {
	g := n.Document.Generation
	switch {
	case g == 0 && (old == nil || old.Implicit):
		n.Implicit = true
		n.Document.Generation = 1
		if old != nil {
			n.Document.Generation = old.Document.Generation + 1
		}
	case g == 0:
		return refuse("the desired state has no generation, but generation %d was accepted before; add generation: %d",
			old.Document.Generation, old.Document.Generation+1)
	case old == nil || old.Implicit: // explicit generations may start at any number
	case g < old.Document.Generation:
		return refuse("desired state generation %d is older than the current generation, %d", g, old.Document.Generation)
	case g == old.Document.Generation:
		return refuse("desired state generation %d is already in effect with different content; "+
			"increase the generation", g)
	}
	return nil
}

// checkChange returns an error if d may not replace old.
func (a *applier) checkChange(d, old ferryman.Document) error {
	if old.Database.Engine != "" && d.Database.Engine != old.Database.Engine {
		return refuse("database.engine cannot change from %s to %q", old.Database.Engine, d.Database.Engine)
	}
	if old.Database.Version != "" && d.Database.Version == "" && a.s.Topology == nil { // see checkRoles
		return refuse("database.version is missing from the new desired state; the cluster currently uses %s",
			old.Database.Version)
	}
	if old.Database.Durability != "" && d.Database.Durability == "" {
		return refuse("database.durability is missing from the new desired state, but is "+
			"currently %s; keep that value, or set it to local for asynchronous replication",
			old.Database.Durability)
	}
	if d.Database.RestartGeneration < old.Database.RestartGeneration {
		return refuse("database.restartGeneration cannot decrease from %d to %d",
			old.Database.RestartGeneration, d.Database.RestartGeneration)
	}
	if d.Agent.RestartGeneration < old.Agent.RestartGeneration {
		return refuse("agent.restartGeneration cannot decrease from %d to %d",
			old.Agent.RestartGeneration, d.Agent.RestartGeneration)
	}
	if d.Nodes*2 < old.Nodes && d.ConfirmShrink != d.Nodes {
		if half := (old.Nodes + 1) / 2; d.Generation == 0 {
			// The minimal desired state cannot set confirmShrink.
			return refuse("nodes would drop from %d to %d, which is less than half; scale down to %d first",
				old.Nodes, d.Nodes, half)
		}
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
func (a *applier) refused(r ferryman.Refusal) {
	if old := a.s.Refused; old != nil && old.Digest == r.Digest && old.Reason == r.Reason {
		return
	}
	r.At = a.at
	a.s.Refused = &r
	a.event("document", ferryman.EventDesiredRejected, "", 0, true,
		"a desired state was rejected: %s", r.Reason)
}
