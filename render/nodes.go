package render

import (
	"cmp"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"

	"ferryman/agent/state/ancestry"
	"ferryman/model"
)

// Nodes writes one line for each node.
func Nodes(w io.Writer, rep model.Report, o Options) error {
	p, r := newPage(w, o), report{rep}
	r.nodes(p)
	r.nodeSettings(p)
	return p.err
}

func (r report) nodes(p *page) {
	if len(r.State.Members) == 0 {
		p.printf("no nodes yet")
		return
	}
	if r.hasRoles() {
		r.roleTables(p)
		return
	}
	var services []model.ServiceStatus
	var rows [][]text
	for _, m := range r.members() {
		services = append(services, r.View.Nodes[m.ID].Status.Services...)
		rows = append(rows, r.node(m)...)
	}
	heading := []string{"NODE", "ROLE", "TL", positionHeading(services), "LAG", "VERSION", "AGENT", "RAFT", "STATE"}
	if !slices.ContainsFunc(services, func(s model.ServiceStatus) bool { return timeline(s.Instance) != "-" }) {
		const column = 2
		heading = slices.Delete(heading, column, column+1)
		for i := range rows {
			rows[i] = slices.Delete(rows[i], column, column+1)
		}
	}
	p.table("", heading, rows)
}

// node returns a row for each service of a node, or a single row if it has none.
func (r report) node(m model.Member) [][]text {
	v, none := r.View.Nodes[m.ID], text{s: "-"}
	name, agent, raft := text{m.Name, bold}, text{s: orDash(v.Status.Agent.Version)}, r.raft(m.ID)
	nodeState := r.nodeState(m, v)
	if len(v.Status.Services) == 0 {
		role := none
		if m.IsTemporary() {
			role = text{"temporary", dim}
		} else if m.Witness {
			role = text{"witness", dim}
		}
		return [][]text{{name, role, none, none, none, none, agent, raft, nodeState}}
	}
	var rows [][]text
	for _, s := range v.Status.Services {
		state := nodeState
		if state.style == green {
			state = r.databaseState(m.ID, v, s)
		}
		in, role, stream := s.Instance, r.role(m, v, s), r.stream(m, s)
		reserve := r.State.Major.IsReserve(m.ID)
		if stream.Sync != "" && stream.Sync != "async" && !reserve {
			role.s += " (" + stream.Sync + ")"
		}
		if len(v.Status.Services) > 1 {
			role.s = named(s.Slot, role.s)
		}
		in.Lag, _ = ancestry.Lag(r.Report, s)
		behind := none
		if v.Reachable && reserve {
			behind.s = reserveLag(in)
		} else if v.Reachable {
			behind.s = lag(in, stream.Behind)
		}
		if reserve { // a reserve's LSNs are not comparable with the primary's
			in.Running, in.Position, in.Detail = false, 0, nil
		}
		rows = append(rows, []text{name, role, {s: timeline(in)}, {s: position(in)}, behind,
			{s: orDash(in.Version)}, agent, raft, state})
		name, agent, raft = text{}, text{}, text{}
	}
	return rows
}

// positionHeading returns the engine's term for a position: LSN, OFFSET or POSITION.
func positionHeading(services []model.ServiceStatus) string {
	for _, s := range services {
		if s.Instance.History != "" {
			return strings.ToUpper(s.Instance.Place().Unit())
		}
	}
	return "POSITION"
}

func timeline(in model.Instance) string {
	if in.Detail == nil || in.Detail.Timeline == 0 {
		return "-"
	}
	return fmt.Sprint(in.Detail.Timeline)
}

// named prefixes a role with the service's name, unless the role already starts with it.
func named(slot, is string) string {
	rest, same := strings.CutPrefix(is, slot)
	switch {
	case is == "-":
		return slot
	case same && (rest == "" || rest[0] == ' '):
		return is
	}
	return slot + ": " + is
}

func (r report) raft(id model.NodeID) text {
	if r.View.Self == id {
		return text{"leader", green}
	}
	if s, ok := r.View.Raft[id]; ok {
		return text{s: string(s)}
	}
	return text{"-", dim}
}

// nodeState returns the state of the node's agent, in green if nothing is wrong.
func (r report) nodeState(m model.Member, v model.NodeView) text {
	var notes []string
	look := green
	cause := connectionProblem(v.Error)
	if m.Want == model.WantMaintenance {
		cause = "" // the absence was announced
	}
	switch {
	case !v.Known && v.Error != "": // it may have responded to the previous leader
		since := r.View.Since
		if m.Joined.After(since) {
			since = m.Joined
		}
		look, notes = red, append(notes, because("unreachable for at least "+r.ago(since), cause))
	case !v.Known:
		look, notes = amber, append(notes, "not seen yet")
	case !v.Reachable:
		look, notes = red, append(notes, because("unreachable for "+r.ago(v.Contact), cause))
	case !v.CaughtUp && m.ID != r.View.Self:
		look, notes = amber, append(notes, "catching up with the Raft log")
	}
	switch m.Want {
	case model.WantLeaving:
		look = amber
		notes = append(notes, because("leaving", m.Why))
	case model.WantMaintenance:
		look, notes = amber, append(notes, r.maintenance(m))
	}
	if look == green {
		return text{"healthy", green}
	}
	return text{strings.Join(notes, "; "), look}
}

// dialError matches the error of a call that got no connection, with the address and the cause.
var dialError = regexp.MustCompile(`^.*\bdial tcp (\S+): (?:connect: )?(.+)$`)

// connectionProblem reduces a failed call's error to its cause.
func connectionProblem(err string) string {
	return dialError.ReplaceAllString(model.Brief(err), "$2 ($1)")
}

func (r report) maintenance(m model.Member) string {
	if k := m.Maintenance; k != nil {
		return because("in maintenance for another "+r.until(k.Until)+", requested by "+k.Owner, k.Reason)
	}
	return "maintenance"
}

// Absence returns why a node's agent is unreachable and what to do. It returns "" if the agent
// responds, or if Ferryman itself has taken the node out of service.
func Absence(rep model.Report, m model.Member) string {
	r, v := report{rep}, rep.View.Nodes[m.ID]
	switch {
	case r.absent(m.ID):
		return because("unreachable", connectionProblem(v.Error)) + "; check its host, its network and its agent"
	case !v.Unreachable(), m.Want != model.WantMaintenance, m.Maintenance == nil:
	case r.State.Rollout.Open() && r.State.Rollout.Updates[m.ID].Part != "", r.State.Turns[m.ID].Away(), r.State.Shutdown != nil:
	default:
		return "in maintenance until " + Timestamp(m.Maintenance.Until) + "; start its agent by then, or the node counts as failed"
	}
	return ""
}

// ServiceState returns the STATE of a service whose agent responds, as Status prints it.
func ServiceState(rep model.Report, id model.NodeID, s model.ServiceStatus) Cell {
	return report{rep}.databaseState(id, rep.View.Nodes[id], s).cell()
}

func (r report) serviceState(v model.NodeView, s model.ServiceStatus) text {
	in := s.Instance
	switch {
	case s.Spare && !s.Up() && !in.Running:
		return text{"spare", dim}
	case in.Work != nil && !in.Healthy:
		still := ""
		if !v.Moved.IsZero() && r.Time.Sub(v.Moved) >= 10*time.Second {
			still = ", no progress for " + r.ago(v.Moved)
		}
		return text{in.Work.String() + still, amber}
	case in.Diverged:
		return text{because("diverged", in.Reason), red}
	case !in.Running && s.Unit.Active:
		return text{because("not responding", in.Reason), red}
	case !in.Running:
		return text{because("not running", cmp.Or(in.Reason, s.Unit.Result)), red}
	case in.Unobservable != "":
		return text{"running, cannot be queried", amber}
	case !in.Healthy:
		return text{because("unhealthy", in.Reason), red}
	case v.Stalled() && s.Slot == r.State.Primary.Slot:
		return text{"replication stalled for " + r.ago(v.StalledSince), amber}
	case in.Drained:
		return text{"healthy, drained", amber}
	case !v.HealthySince.IsZero():
		return text{"healthy for " + r.ago(v.HealthySince), green}
	}
	return text{"healthy", green}
}

// role returns a service's role. An unreachable node's last reported role may be out of date.
func (r report) role(m model.Member, v model.NodeView, s model.ServiceStatus) text {
	if r.State.Major.IsReserve(m.ID) {
		return text{s: "reserve"}
	}
	if p := r.State.Primary; !v.Reachable && s.Instance.Role == model.RolePrimary && p.Epoch > 0 && p.Node != m.ID {
		return text{"former primary", dim}
	}
	return role(s)
}

func role(s model.ServiceStatus) text {
	in := s.Instance
	if in.Reserve != nil {
		return text{s: "reserve"}
	}
	t := text{s: orDash(string(in.Role))}
	if s.Tier != "" && len(s.Traits.Tiers) > 1 {
		t.s = s.Tier
	}
	switch {
	case in.Fenced:
		t.s += " (fenced)"
		t.style = amber
	case in.Writable:
		t.style = green
	}
	return t
}

func position(in model.Instance) string {
	if !in.Running && in.Position == 0 {
		return "-"
	}
	if d := in.Detail; d != nil && d.Place != "" {
		return d.Place
	}
	return in.Place().Number()
}

// lag returns how far a replica is behind in bytes and, from 100 ms on, in time.
func lag(in model.Instance, behind model.Duration) string {
	switch {
	case in.Reserve != nil:
		return reserveLag(in)
	case in.Role != model.RoleReplica || !in.Running:
		return "-"
	case !in.Streaming && in.Lag > 0:
		return in.Lag.Human() + ", not streaming"
	case !in.Streaming:
		return "not streaming"
	}
	if behind.Std() >= 100*time.Millisecond {
		return fmt.Sprintf("%s, %s", in.Lag.Human(), behind.Round(100*time.Millisecond))
	}
	return in.Lag.Human()
}

func orDash(s string) string { return cmp.Or(s, "-") }

// because appends a one-line reason to a state.
func because(what, why string) string {
	if why == "" {
		return what
	}
	return what + ": " + model.Brief(why)
}
