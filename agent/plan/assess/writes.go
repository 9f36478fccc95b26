package assess

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"ferryman/model"
)

// Writes returns r.Writes or, if that is empty, derives it from the report.
func Writes(r model.Report) model.Writes {
	if r.Writes.Status != "" {
		return r.Writes
	}
	w := observeWrites(r)
	if recorded := r.State.Outage; recorded != nil && recorded.Status == w.Status {
		w.Since, w.OrEarlier = recorded.Since, recorded.OrEarlier
	}
	switch {
	case w.Status == model.WritesAvailable:
	case r.State.Unmanaged != nil:
		w.Reason += "; Ferryman is paused and repairs nothing until `ferryman resume`"
	case r.State.Frozen != nil:
		w.Reason += "; the cluster is frozen"
	}
	return w
}

func writesUnavailable(code, format string, args ...any) model.Writes {
	return model.Writes{Status: model.WritesUnavailable, Code: code, Reason: model.Brief(fmt.Sprintf(format, args...))}
}

func writesUnknown(code, format string, args ...any) model.Writes {
	return model.Writes{Status: model.WritesUnknown, Code: code, Reason: model.Brief(fmt.Sprintf(format, args...))}
}

func observeWrites(r model.Report) model.Writes {
	s := r.State
	if !s.Shutdown.KeepsStopped() || s.Unmanaged != nil {
		return observeServers(r)
	}
	w := writesUnavailable(model.CodeStopped, "the cluster is %s, because the desired state has `stopped: true`", s.Shutdown.Phase)
	if s.Topology == nil || s.Shutdown.Phase != model.ShutdownStopping {
		w.Since = s.Shutdown.Since
	} else if serving := observeServers(r); serving.Status == model.WritesAvailable {
		return serving // the servers that take clients stop one after the other
	}
	return w
}

func observeServers(r model.Report) model.Writes {
	s := r.State
	if s.Topology != nil {
		w := writesOnTopology(r)
		if w.Status == model.WritesUnavailable && s.Restore.In(model.RestoreActivating) {
			w = writesUnavailable("restore", "%s is loading a backup into the cluster", s.NodeName(s.Restore.Node))
		}
		return w
	}
	if s.Primary.Epoch == 0 || s.Unmanaged != nil {
		// Ferryman does not choose the primary while paused, so any node may be writable.
		if w, ok := writesOnAnyNode(r); ok {
			return w
		}
	}
	if s.Standby != nil {
		return writesUnavailable(model.CodeStandby, "this is a standby cluster")
	}
	if s.Primary.Epoch == 0 {
		return writesUnavailable("no-primary", "no node accepts writes yet")
	}
	name, node := s.Members[s.Primary.Node].Name, r.View.Nodes[s.Primary.Node]
	svc, reported := node.Status.Service(s.Primary.Slot)
	observed := reported && node.Reachable
	var w model.Writes
	switch lease := s.Primary.Lease; {
	case s.Failover != nil && (s.Failover.Proof != "" || observed && !svc.LastKnown().Writable):
		w = writesUnavailable("failover", "no primary: failover from %s is in progress (%s)",
			name, cmp.Or(svc.LastKnown().LastError, s.Failover.Why))
		w.Since = s.Failover.Began
	case s.Restore.In(model.RestoreActivating), observed && s.Restore.BlocksWrites() && !svc.LastKnown().Writable:
		w = writesUnavailable("restore", "a restore is replacing the data on %s (phase %s)",
			s.NodeName(s.Restore.Node), s.Restore.Phase)
	case s.Major.Holds(s.Primary.Node) && (s.Major.Checkpoint != model.Place{} || observed && !svc.LastKnown().Writable):
		w = writesUnavailable("major-upgrade", "primary %s is stopped for the major upgrade (phase %s)",
			name, s.Major.Phase)
	case observed && s.Switchover != nil && !svc.LastKnown().Writable:
		w = writesUnavailable("switchover", "switchover from %s to %s is in progress",
			s.Members[s.Switchover.From].Name, s.Members[s.Switchover.To].Name)
	case observed && !svc.LastKnown().Writable && isBeingStopped(s, s.Primary.Node):
		w = writesUnavailable("stopping", "Ferryman is stopping the database on primary %s", name)
	case observed:
		w = writesOn(r, name, svc)
	case lease.IsEnforced() && s.Unmanaged == nil && r.View.Lease.Quiet >= lease.Longest:
		w = writesUnavailable("lease-expired",
			"primary %s is unreachable and its lease has expired", name)
	default:
		w = writesUnknown("unreachable", "the agent on primary %s is unreachable", name)
	}
	if !node.Reachable && !node.Contact.IsZero() {
		w.Since = node.Contact
	}
	return w
}

// isBeingStopped reports whether planned work has a step that stops a node's database.
func isBeingStopped(s model.State, id model.NodeID) bool {
	return slices.ContainsFunc(s.Steps, func(st model.Step) bool {
		return st.Open() && st.Node == id && st.Op == model.OpStop && st.Rule != model.RuleRepair && st.Rule != model.RulePrimary
	})
}

// writesOnAnyNode assesses all writable services. It returns false if there is none.
func writesOnAnyNode(r model.Report) (model.Writes, bool) {
	var names []string
	var blocked model.Writes
	for _, id := range slices.Sorted(maps.Keys(r.State.Members)) {
		node := r.View.Nodes[id]
		for _, svc := range node.Status.Services {
			if !node.Reachable || !svc.LastKnown().Writable {
				continue
			}
			if w := writesOn(r, r.State.Members[id].Name, svc); w.Status == model.WritesAvailable {
				names = append(names, w.On)
			} else {
				blocked = w
			}
		}
	}
	if len(names) == 0 {
		return blocked, blocked.Status != ""
	}
	slices.Sort(names)
	return model.Writes{Status: model.WritesAvailable, On: strings.Join(slices.Compact(names), ", ")}, true
}

// writesOn assesses a service whose agent is reachable.
func writesOn(r model.Report, name string, svc model.ServiceStatus) model.Writes {
	in := svc.LastKnown()
	cause := cmp.Or(in.LastError, in.Reason, svc.Unit.Result)
	if cause != "" {
		cause = ": " + cause
	}
	switch {
	case !in.Writable && in.Work != nil:
		return writesUnavailable("starting", "primary %s %s", name, in.Work)
	case !in.Running && svc.Up() && in.DiskFailed:
		return writesUnavailable("not-responding", "primary %s has failed: %s", name, in.Reason)
	case !in.Running && svc.Up():
		return writesUnavailable("not-responding", "primary %s is not responding%s", name, cause)
	case !in.Running:
		return writesUnavailable("primary-down", "primary %s is down%s", name, cause)
	case in.Refuses != "" && !in.MayAccept:
		return writesUnavailable("rejected", "primary %s rejects writes: %s", name, in.Refuses)
	case in.Unobservable != "":
		return writesUnknown("unobservable",
			"primary %s is running, but its agent cannot query it: %s", name, in.Unobservable)
	case !in.Writable && in.Reason == "": // LastError is from its time as a replica
		return writesUnavailable("read-only", "primary %s is read-only", name)
	case !in.Writable:
		return writesUnavailable("read-only", "primary %s is read-only: %s", name, in.Reason)
	}
	var silentSince time.Time
	if silence := ReplicaSilence(r, svc); silence > 0 && in.SyncReplicas > 0 {
		silentSince = r.Time.Add(-silence)
	}
	switch certain, doubtful := SyncReplicas(r, svc, ""); {
	case certain+doubtful < in.SyncReplicas && len(ForeignSyncNames(r, svc)) > 0:
		return writesUnavailable("sync-replicas", "commits on %s are waiting for synchronous replicas (%d streaming, "+
			"%d required), and its setting names %s, which is not a member; start that replica, or correct "+
			"synchronous_standby_names", name, certain+doubtful, in.SyncReplicas, strings.Join(ForeignSyncNames(r, svc), ", "))
	case !silentSince.IsZero() && describeFailedProbes(r, svc) != "":
		w := writesUnavailable("sync-replicas", "commits on %s are waiting for synchronous replicas, "+
			"which cannot connect to it: %s", name, describeFailedProbes(r, svc))
		w.Since = silentSince
		return w
	case certain+doubtful < in.SyncReplicas:
		return writesUnavailable("sync-replicas",
			"commits on %s are waiting for synchronous replicas (%d streaming, %d required)%s",
			name, certain+doubtful, in.SyncReplicas, describeStoppedReplay(r, svc))
	case in.CommitsStalled:
		return writesUnavailable("sync-replicas",
			"commits on %s are waiting for a synchronous replica that is connected but does not confirm them", name)
	case certain < in.SyncReplicas:
		return writesUnknown("sync-replicas",
			"commits on %s depend on a synchronous replica whose agent is unreachable", name)
	case in.ReadOnly != "":
		return writesUnavailable(model.CodeReadOnlyDefault, "primary %s rejects writes: %s", name, in.ReadOnly)
	case !silentSince.IsZero():
		w := writesUnknown("sync-replicas", "commits on %s depend on synchronous replicas that have "+
			"stopped sending messages to it", name)
		w.Since = silentSince
		return w
	case in.Refuses != "":
		return writesUnknown("may-reject", "primary %s may reject writes: %s", name, in.Refuses)
	case in.Saturated != "":
		return writesUnknown(model.CodeSaturated, "primary %s serves only existing sessions: %s", name, in.Saturated)
	case describeClosedPort(r, svc) != "":
		return writesUnknown(model.CodeSaturated, "primary %s may serve only existing sessions: its replicas stream, "+
			"but cannot open new connections to it (%s); check the firewall", name, describeClosedPort(r, svc))
	case in.CommitDelay > 0:
		return writesUnknown(model.CodeSlowCommits, "commits on %s wait %s or more for synchronous replicas%s; "+
			"check the network to them, and their disks", name, in.CommitDelay, nameSyncReplicas(r, svc))
	}
	return model.Writes{Status: model.WritesAvailable, On: name}
}
