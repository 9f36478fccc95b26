package guard

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"time"

	"ferryman/agent/sentinel"
	"ferryman/model"
)

// likeness is the emulated Patroni version, which monitoring tools check.
const likeness = "4.1.4"

// The states of a server, as Patroni calls them.
const (
	running  = "running"
	starting = "starting"
	stopped  = "stopped"
	copying  = "creating replica"
	unknown  = "unknown"
)

// reserve is the role and state of the node kept on the old major version. Patroni has no such
// role.
const reserve = "reserve"

func stateOf(in model.Instance) string {
	switch {
	case in.Reserve != nil && in.Running:
		return reserve
	case !in.Running && in.Work != nil:
		return copying
	case !in.Running:
		return stopped
	case in.Role != "":
		return running
	case in.Version != "":
		return starting
	}
	return unknown
}

func replicationOf(in model.Instance) string {
	if in.Role == model.RoleReplica && in.Streaming {
		return "streaming"
	}
	return ""
}

// nodeResponse is a node's status response: Patroni's fields plus the fields of answer.
type nodeResponse struct {
	State       string            `json:"state"`
	Started     *stamp            `json:"postmaster_start_time,omitempty"`
	Role        string            `json:"role"`
	Release     int               `json:"server_version,omitempty"`
	Log         *xlog             `json:"xlog,omitempty"`
	Sync        bool              `json:"sync_standby,omitempty"`
	Quorum      bool              `json:"quorum_standby,omitempty"`
	Timeline    uint32            `json:"timeline,omitempty"`
	Replicating string            `json:"replication_state,omitempty"`
	Replication []replication     `json:"replication,omitempty"`
	Paused      bool              `json:"pause,omitempty"`
	Unlocked    bool              `json:"cluster_unlocked,omitempty"`
	Heard       int64             `json:"dcs_last_seen"`
	System      string            `json:"database_system_identifier,omitempty"`
	Restart     bool              `json:"pending_restart,omitempty"`
	Pending     map[string]values `json:"pending_restart_reason,omitempty"`
	Tags        sentinel.Tags     `json:"tags,omitzero"`
	Patroni     self              `json:"patroni"`
	Ferryman    self              `json:"ferryman"`
	Writable    bool              `json:"writable"`
	Epoch       uint64            `json:"epoch"`
	Lease       string            `json:"lease"` // held or none
	Lag         model.Bytes       `json:"lag"`
	Reason      string            `json:"reason,omitempty"` // why the check failed
}

type self struct {
	Version string `json:"version"`
	Scope   string `json:"scope"`
	Name    string `json:"name"`
}

type xlog struct {
	Location  *uint64 `json:"location,omitempty"` // of a primary
	Received  *uint64 `json:"received_location,omitempty"`
	Replayed  *uint64 `json:"replayed_location,omitempty"`
	Committed *stamp  `json:"replayed_timestamp,omitempty"`
	Paused    *bool   `json:"paused,omitempty"`
}

type replication struct {
	User     string `json:"usename"`
	Name     string `json:"application_name"`
	Host     string `json:"client_addr"`
	State    string `json:"state"`
	Sync     string `json:"sync_state"`
	Priority int    `json:"sync_priority"`
}

type values struct {
	Old string `json:"old_value"`
	New string `json:"new_value"`
}

// stamp formats a time as Patroni does.
type stamp time.Time

func (s stamp) MarshalText() ([]byte, error) {
	return time.Time(s).AppendFormat(nil, "2006-01-02 15:04:05.000000-07:00"), nil
}

func stampOf(t time.Time) *stamp {
	if t.IsZero() {
		return nil
	}
	s := stamp(t)
	return &s
}

func (p *patroni) describeNode(in model.Instance, l lease, reason string) nodeResponse {
	t, current := p.told()
	a := nodeResponse{
		State: stateOf(in), Role: cmp.Or(string(in.Role), "uninitialized"),
		Replicating: replicationOf(in), Paused: t.Held, Unlocked: !current || t.Lost,
		Patroni: self{likeness, t.Name, p.node}, Ferryman: self{p.version, t.Name, p.node}, Tags: t.Self.Tags,
		Writable: in.Writable, Epoch: in.Epoch, Lease: "none", Lag: in.Lag, Reason: reason, Heard: p.heard(),
	}
	if in.Reserve != nil {
		a.Role = reserve
	} else if in.Initialised && in.Role == "" {
		a.Role = string(model.RoleReplica) // a database always starts as a replica
	}
	if l.held {
		a.Lease = "held"
	}
	if in.Streaming && current {
		is := standingOf(t, t.Self.Tags)
		a.Sync, a.Quorum = is == "sync_standby", is == "quorum_standby"
	}
	d := in.Detail
	if d == nil {
		return a
	}
	a.Started, a.Release, a.Timeline, a.System = stampOf(d.Started), d.Release, d.Timeline, d.System
	a.Restart, a.Pending = pending(d.Restart)
	switch in.Role {
	case model.RolePrimary:
		a.Log = &xlog{Location: &in.Position}
	case model.RoleReplica:
		a.Log = &xlog{Received: &d.Received, Replayed: &d.Replayed, Committed: stampOf(d.Committed), Paused: &d.Paused}
	}
	for _, s := range d.Streams {
		a.Replication = append(a.Replication, replication{s.User, s.Name, s.Host, s.State, s.Sync, s.Priority})
	}
	return a
}

func pending(all []model.Pending) (bool, map[string]values) {
	if len(all) == 0 {
		return false, nil
	}
	why := map[string]values{}
	for _, one := range all {
		why[one.Name] = values{one.Old, one.New}
	}
	return true, why
}

// member is a node in the answer to /cluster.
type member struct {
	Name     string            `json:"name"`
	Role     string            `json:"role"`
	State    string            `json:"state"`
	URL      string            `json:"api_url"`
	Host     string            `json:"host"`
	Port     int               `json:"port"`
	Timeline uint32            `json:"timeline,omitempty"`
	Restart  bool              `json:"pending_restart,omitempty"`
	Pending  map[string]values `json:"pending_restart_reason,omitempty"`
	Tags     sentinel.Tags     `json:"tags,omitzero"`
	// Each lag is a byte count and each LSN a string, or "unknown". The leader omits them.
	ReceiveLag any `json:"receive_lag,omitempty"`
	ReceiveLSN any `json:"receive_lsn,omitempty"`
	ReplayLag  any `json:"replay_lag,omitempty"`
	ReplayLSN  any `json:"replay_lsn,omitempty"`
	Lag        any `json:"lag,omitempty"`
	LSN        any `json:"lsn,omitempty"`
}

// members serves /cluster: the members as the Raft leader sees them.
func (p *patroni) members(w http.ResponseWriter, r *http.Request) {
	if !allowReadOnly(w, r) {
		return
	}
	rep, err := p.fetchReport(r.Context())
	if err != nil {
		writeJSON(w, r, http.StatusServiceUnavailable, failure{"cannot list the cluster members: the local " +
			"agent is not responding: " + err.Error()})
		return
	}
	var with []model.Member
	for _, m := range rep.State.Members {
		if len(m.Services) > 0 && !m.Lost {
			with = append(with, m)
		}
	}
	slices.SortFunc(with, func(a, b model.Member) int { return cmp.Compare(a.Name, b.Name) })
	all := struct {
		Members []member `json:"members"`
		Scope   string   `json:"scope"`
		Paused  bool     `json:"pause,omitempty"`
	}{[]member{}, model.ClusterName(rep.State.Cluster),
		rep.State.Frozen != nil || rep.State.FailoverMode() != model.FailoverAutomatic}
	all.Paused = all.Paused || rep.State.Unmanaged != nil
	t := sentinel.Topology{Sync: rep.State.Primary.SyncReplicas}
	for _, m := range with {
		if m.ID != rep.State.Primary.Node {
			t.Replicas = append(t.Replicas, sentinel.Instance{Tags: TagsOf(rep.State, m.ID)})
		}
	}
	for _, m := range with {
		all.Members = append(all.Members, p.member(rep, m, standingOf(t, TagsOf(rep.State, m.ID))))
	}
	writeJSON(w, r, http.StatusOK, all)
}

// member describes m. counts is its synchronous role, which is used only if it is streaming.
func (p *patroni) member(rep model.Report, m model.Member, counts string) member {
	s, v := rep.State, rep.View.Nodes[m.ID]
	svc := m.Services[0]
	if i := slices.IndexFunc(m.Services, func(svc model.Service) bool { return svc.Slot == s.Primary.Slot }); i >= 0 {
		svc = m.Services[i]
	}
	status, _ := v.Status.Service(svc.Slot)
	in := status.Instance
	host, port, _ := net.SplitHostPort(svc.Address)
	number, _ := strconv.Atoi(port)
	one := member{Name: m.Name, Role: "replica", State: unknown,
		URL: "http://" + net.JoinHostPort(host, p.port) + "/patroni", Host: host, Port: number}
	if v.Reachable {
		one.State = cmp.Or(replicationOf(in), stateOf(in))
	}
	d := in.Detail
	if d != nil {
		one.Timeline = d.Timeline
		one.Restart, one.Pending = pending(d.Restart)
	}
	if one.Tags = TagsOf(s, m.ID); s.Major.IsReserve(m.ID) {
		one.Role, one.Timeline = reserve, 0
		return one
	}
	leader := m.ID == s.Primary.Node && s.Failover == nil
	if s.Unmanaged != nil && v.Reachable {
		leader = in.Writable
	}
	if leader {
		one.Role = "leader"
		return one
	}
	if in.Streaming && v.Reachable {
		one.Role = cmp.Or(counts, one.Role)
	}
	one.ReceiveLag, one.ReceiveLSN, one.ReplayLag, one.ReplayLSN, one.Lag, one.LSN =
		unknown, unknown, unknown, unknown, unknown, unknown
	if in.Streaming && v.Reachable && d != nil {
		received := max(0, in.Lag-model.Bytes(d.Received-d.Replayed))
		one.ReceiveLag, one.ReceiveLSN = int64(received), lsn(d.Received)
		one.ReplayLag, one.ReplayLSN = int64(in.Lag), lsn(d.Replayed)
		one.Lag, one.LSN = one.ReceiveLag, one.ReceiveLSN
	}
	return one
}

// lsn formats a position as a PostgreSQL LSN.
func lsn(position uint64) string { return fmt.Sprintf("%X/%X", position>>32, position&0xFFFFFFFF) }

// history serves /history. Each entry has a timeline, its end LSN, the reason for the switch, and
// when this host learned of it.
func (p *patroni) history(w http.ResponseWriter, r *http.Request) {
	if !allowReadOnly(w, r) {
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), answerTime)
	defer cancel()
	all, err := p.timelines(ctx)
	if err != nil {
		writeJSON(w, r, http.StatusServiceUnavailable, failure{err.Error()})
		return
	}
	lines := [][]any{}
	for _, b := range all {
		line := []any{b.Timeline, b.End, b.Reason}
		if !b.At.IsZero() {
			line = append(line, b.At.Format(time.RFC3339))
		}
		lines = append(lines, line)
	}
	writeJSON(w, r, http.StatusOK, lines)
}
