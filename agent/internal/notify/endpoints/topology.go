package endpoints

import (
	"cmp"
	"maps"
	"net"
	"slices"

	"ferryman/agent/config"
	"ferryman/agent/guard"
	"ferryman/agent/sentinel"
	"ferryman/model"
)

// topology returns the topology in s for clients. It returns false until the primary has been seen
// to accept writes.
func topology(s model.State, self model.NodeID, cfg config.Database) (sentinel.Topology, bool) {
	p := s.Primary
	if p.Epoch == 0 || p.History == "" {
		return sentinel.Topology{}, false
	}
	_, port, _ := net.SplitHostPort(cfg.SentinelListen)
	t := sentinel.Topology{
		Name:  cmp.Or(cfg.SentinelMaster, model.ClusterName(s.Cluster)),
		Epoch: p.Epoch, Self: sentinel.Instance{ID: string(self)}, Lost: s.Failover != nil,
		Sync: p.SyncReplicas,
		Held: s.Frozen != nil || s.Unmanaged != nil || s.FailoverMode() != model.FailoverAutomatic,
	}
	for _, id := range slices.Sorted(maps.Keys(s.Members)) {
		m := s.Members[id]
		i := slices.IndexFunc(m.Services, func(svc model.Service) bool { return svc.Slot == p.Slot })
		if i < 0 && !m.Witness || m.Lost {
			continue
		}
		address := m.Address // a witness is a Sentinel only
		if i >= 0 {
			address = m.Services[i].Address
			db := sentinel.Instance{ID: string(id), Address: address,
				Tags: guard.TagsOf(s, id), Superseded: s.IsSuperseded(id)}
			if id == p.Node {
				t.Primary = db
			} else {
				t.Replicas = append(t.Replicas, db)
			}
			if id == self {
				t.Self = db
			}
		}
		if id != self {
			host, _, _ := net.SplitHostPort(address)
			address = net.JoinHostPort(host, port)
			t.Sentinels = append(t.Sentinels, sentinel.Instance{ID: string(id), Address: address})
		}
	}
	return t, t.Primary.Address != ""
}
