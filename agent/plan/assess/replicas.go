package assess

import (
	"slices"
	"strings"
	"time"

	"ferryman/model"
)

// SyncReplicas counts the replicas, other than except, that can acknowledge a commit on primary.
// A replica is doubtful if its agent is unreachable: a primary keeps listing a dead host until the
// connection times out.
func SyncReplicas(r model.Report, primary model.ServiceStatus, except model.NodeID) (certain, doubtful int) {
	in := primary.LastKnown()
	connected := map[string]bool{}
	for _, address := range in.Replicas {
		connected[address] = true
	}
	if in.Detail != nil {
		for _, stream := range in.Detail.Streams {
			connected[stream.Name] = stream.State == "streaming" && stream.Sync != "async"
		}
	}
	eligible := func(address string) bool {
		return len(in.SyncOf) == 0 || slices.Contains(in.SyncOf, address) || slices.Contains(in.SyncOf, "*")
	}
	// Custom engines need not list their replicas. In that case, use the replicas' own reports.
	unlisted := len(connected) == 0 && in.Detail == nil
	for id, m := range r.State.Members {
		i := slices.IndexFunc(m.Services, func(s model.Service) bool { return s.Slot == primary.Slot })
		if i < 0 || m.Lost {
			continue
		}
		address, node := m.Services[i].Address, r.View.Nodes[id]
		svc, _ := node.Status.Service(primary.Slot)
		streams := node.Reachable && svc.LastKnown().Streaming && svc.LastKnown().Following == primary.Address
		counts := eligible(address) && (connected[address] || unlisted && streams)
		delete(connected, address)
		switch {
		case !counts || id == except:
		case !node.Reachable:
			doubtful++
		case svc.LastKnown().Running && !node.Stalled() && !withholdsCommits(in, svc.LastKnown()):
			certain++
		}
	}
	for name, ok := range connected { // standbys that Ferryman does not manage
		if ok && eligible(name) {
			certain++
		}
	}
	return certain, doubtful
}

// ForeignSyncNames returns the names in the primary's synchronous setting that are not members, if
// the members in it could never confirm a commit by themselves.
func ForeignSyncNames(r model.Report, primary model.ServiceStatus) []string {
	in := primary.LastKnown()
	foreign := slices.DeleteFunc(slices.Clone(in.SyncOf), func(name string) bool {
		for _, m := range r.State.Members {
			if slices.ContainsFunc(m.Services, func(svc model.Service) bool { return svc.Address == name }) {
				return true
			}
		}
		return false
	})
	if slices.Contains(foreign, "*") || len(in.SyncOf)-len(foreign) >= in.SyncReplicas {
		return nil
	}
	return foreign
}

// replyMargin is how late a replica's periodic message may be.
const replyMargin = 3 * time.Second

// ReplicaSilence returns Detail.Silence of primary if that shows that its replication connections
// are broken, and otherwise zero. Idle replicas are silent for their ReplyInterval, and both ends
// list a broken connection as streaming until it times out.
func ReplicaSilence(r model.Report, primary model.ServiceStatus) time.Duration {
	in := primary.LastKnown()
	if in.Detail == nil || in.Unobservable != "" {
		return 0
	}
	silence, replicas := in.Detail.Silence.Std(), 0
	for id := range r.State.Members {
		svc, ok := r.View.Nodes[id].Status.Service(primary.Slot)
		if !ok || svc.Address == primary.Address {
			continue
		}
		replicas++
		d := svc.LastKnown().Detail
		overdue := d != nil && d.ReplyInterval > 0 && silence >= d.ReplyInterval.Std()+replyMargin
		if svc.LastKnown().Streaming && !overdue && !in.CommitsStalled {
			return 0
		}
	}
	if replicas == 0 || silence < replyMargin {
		return 0
	}
	return silence
}

// describeFailedProbes returns an error with which the other members fail to connect to primary, or
// "" if none has tried or one has succeeded.
func describeFailedProbes(r model.Report, primary model.ServiceStatus) (failure string) {
	for id := range r.State.Members {
		node := r.View.Nodes[id]
		svc, _ := node.Status.Service(primary.Slot)
		if probe, ok := svc.ProbeOf(primary.Address); ok && node.Reachable {
			if probe.Error == "" {
				return ""
			}
			failure = max(failure, probe.Error) // the same one in each report
		}
	}
	return failure
}

// describeClosedPort returns the error with which a streaming replica fails to open another
// connection to primary. It returns "" if any member can connect.
func describeClosedPort(r model.Report, primary model.ServiceStatus) (failure string) {
	for id := range r.State.Members {
		node := r.View.Nodes[id]
		svc, _ := node.Status.Service(primary.Slot)
		switch {
		case !node.Reachable || svc.Stale || svc.Peers == nil || svc.Address == primary.Address:
		case svc.PeerError(primary.Address) == "":
			return ""
		case svc.Peers.OnlyStream == primary.Address:
			failure = max(failure, svc.PeerError(primary.Address))
		}
	}
	return failure
}

// withholdsCommits reports whether commits on primary wait for replica, whose replay is stopped.
func withholdsCommits(primary, replica model.Instance) bool {
	p, r := primary.Detail, replica.Detail
	return p != nil && r != nil && p.AwaitsReplay && (r.Paused || r.ReplayBlocked)
}

// describeStoppedReplay returns a clause that names the replicas that withhold commits, or "".
func describeStoppedReplay(r model.Report, primary model.ServiceStatus) string {
	var names []string
	for id, m := range r.State.Members {
		node := r.View.Nodes[id]
		svc, _ := node.Status.Service(primary.Slot)
		eligible := len(primary.LastKnown().SyncOf) == 0 || slices.Contains(primary.LastKnown().SyncOf, svc.Address)
		if node.Reachable && eligible && withholdsCommits(primary.LastKnown(), svc.LastKnown()) {
			names = append(names, m.Name)
		}
	}
	if len(names) == 0 {
		return ""
	}
	slices.Sort(names)
	return ": synchronous_commit is remote_apply, and WAL replay is paused or blocked on " +
		strings.Join(names, ", ")
}

// nameSyncReplicas returns the members that confirm commits on primary, in parentheses, or "".
func nameSyncReplicas(r model.Report, primary model.ServiceStatus) string {
	var names []string
	in := primary.LastKnown()
	for _, m := range r.State.Members {
		if slices.ContainsFunc(m.Services, func(s model.Service) bool {
			return slices.Contains(in.SyncOf, s.Address) && slices.Contains(in.Replicas, s.Address)
		}) {
			names = append(names, m.Name)
		}
	}
	if len(names) == 0 {
		return ""
	}
	slices.Sort(names)
	return " (" + strings.Join(names, ", ") + ")"
}
