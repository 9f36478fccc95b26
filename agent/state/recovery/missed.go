package recovery

import (
	"cmp"
	"slices"

	"ferryman/model"
)

// Missed has the revocations and rotations in a cluster's last report that its survivors lack. The
// report is not authenticated, so nothing here makes a key valid.
type Missed struct {
	// Operators and Nodes have been revoked.
	Operators []model.OperatorKey `json:"revoke,omitempty"`
	Nodes     []model.Outcast     `json:"revokeNodes,omitempty"`
	// Closed are the CAs that no longer admit a node.
	Closed []string `json:"closed,omitempty"`
	// Keys reports a rotation of the members' keys, and OldKeys are those that it has replaced.
	Keys    bool     `json:"keys,omitempty"`
	OldKeys []string `json:"oldKeys,omitempty"`
	// DatabaseCA reports a rotation of the database CA.
	DatabaseCA bool `json:"databaseCA,omitempty"`
	// Secrets are the rotations whose secret no survivor has.
	Secrets map[model.Secret]model.Rotation `json:"secrets,omitempty"`
}

// FindMissed compares the proposal with the cluster's last report, which may be the zero value.
func (p *Proposal) FindMissed(last model.Report) (m Missed) {
	own, reported := p.State, last.State
	if reported.Cluster != own.Cluster {
		return m
	}
	kept := p.Survivors
	if p.OnNode {
		kept = kept[:1]
	}
	m.Operators = slices.DeleteFunc(slices.Clone(reported.Remote.Revoked), func(k model.OperatorKey) bool {
		return k.Check() != nil || k.In(own.Remote.Revoked)
	})
	m.Nodes = slices.DeleteFunc(slices.Clone(reported.Outcasts), func(o model.Outcast) bool {
		isKnown := func(key string) bool { _, out := own.Outcast(o.Name, key); return out }
		return slices.ContainsFunc(o.Keys, isKnown) || slices.ContainsFunc(kept, func(v Survivor) bool {
			keys := own.Members[v.ID].AllKeys()
			return v.Name == o.Name || slices.ContainsFunc(o.Keys, func(key string) bool { return slices.Contains(keys, key) })
		})
	})
	m.Closed = without(reported.Closed, own.Closed)
	for _, name := range []model.Secret{model.SecretPassword, model.SecretS3Key} {
		r := reported.Rotations[name]
		isHeld := slices.ContainsFunc(kept, func(v Survivor) bool { return r.IsHeldBy(v.ID) })
		if r.ID != "" && !isHeld && !own.Rotations[name].Began.After(r.Began) {
			if m.Secrets == nil {
				m.Secrets = map[model.Secret]model.Rotation{}
			}
			m.Secrets[name] = r
		}
	}
	// Keys and certificates do not show which of two is the newer.
	if cmp.Or(cmp.Compare(last.View.Term, kept[0].Term), cmp.Compare(reported.LastEvent, own.LastEvent)) < 0 {
		return m
	}
	if ca := reported.DatabaseCA; ca != nil && own.DatabaseCA != nil { // a rotation may not have its new CA yet
		m.DatabaseCA = ca.Rotating || len(without(ca.Trusted(), own.DatabaseCA.Trusted())) > 0
	}
	for id, member := range own.Members {
		if now, stays := reported.Members[id]; stays && !member.Foreign {
			m.OldKeys = append(m.OldKeys, without(member.Keys, now.AllKeys())...)
		}
	}
	slices.Sort(m.OldKeys)
	m.Keys = reported.Renewal != nil || len(m.OldKeys) > 0 || slices.ContainsFunc(reported.Events, func(e model.Event) bool {
		return e.Code == model.EventKeysRotated && e.Seq > own.LastEvent
	})
	return m
}

func without(all, known []string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(s string) bool { return slices.Contains(known, s) })
}

// Describe tells an operator what a recovery does about each item, and what is left to do.
func (m Missed) Describe() (texts []string) {
	for _, key := range m.Operators {
		texts = append(texts, "the key of "+key.Signer()+" will be revoked, as in the cluster's last report")
	}
	for _, node := range m.Nodes {
		texts = append(texts, "node "+node.Name+" will be revoked, as in the cluster's last report")
	}
	if m.Keys {
		texts = append(texts, "the survivors have missed a rotation of the members' keys, which will be repeated")
	}
	if m.DatabaseCA {
		texts = append(texts, "the survivors have missed a rotation of the database CA, which will begin again; give "+
			"clients the output of `ferryman certs database-ca`, and then run it with --confirm")
	}
	if _, ok := m.Secrets[model.SecretPassword]; ok {
		texts = append(texts, "the survivors have missed a rotation of the password, which will be repeated with the "+
			"password in the backup repository, or else with a random one; if yours does not work afterwards, run "+
			"`ferryman rotate password --password-file FILE`")
	}
	if _, ok := m.Secrets[model.SecretS3Key]; ok {
		texts = append(texts, "the survivors have missed a rotation of the S3 key, which only you have; afterwards, "+
			"repeat `ferryman backups enable` with your current key")
	}
	return texts
}

// HasLostSecret reports whether a recovery has removed every holder of a rotated secret.
func HasLostSecret(s model.State, name model.Secret) bool {
	r := s.Rotations[name]
	return r.ID != "" && !r.Began.After(s.RecoveredAt()) && !slices.ContainsFunc(r.Holders, func(id model.NodeID) bool {
		m, isMember := s.Members[id]
		return isMember && !m.Lost
	})
}
