package render

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"ferryman/model"
)

// LocalView is what a node knows when no leader is reachable.
type LocalView struct {
	Time   time.Time
	Status model.NodeStatus
	State  model.State
	Leader string // the leader's name, if the node knows of one
	// LeaderContact is when the node last heard from a leader; zero if it never has.
	LeaderContact time.Time
}

// Local prints the part of the status that needs no leader, and why the rest is unavailable.
func Local(w io.Writer, v LocalView, o Options) error {
	r := report{model.Report{Time: v.Time, State: v.State}}
	p := newPage(w, o)
	r.writes(p, v.Writes())
	if !v.awaitsState() {
		r.header(p)
	}
	p.line(text{"Problem ", red}, text{s: v.Missing()})
	p.line()
	p.heading("This node, %s", v.Status.Name)
	var rows [][]text
	for _, s := range v.Status.Services {
		in := s.Instance
		rows = append(rows, []text{{s: s.Slot}, {s: orDash(in.Version)}, role(s), {s: position(in)},
			{s: lag(in, 0)}, r.serviceState(model.NodeView{}, s)})
	}
	if len(rows) > 0 {
		p.table("  ", []string{"SERVICE", "VERSION", "ROLE", positionHeading(v.Status.Services), "LAG", "STATE"}, rows)
	}
	if v.Status.Installed != "" {
		p.line(text{"  " + pendingAgentRestart(v.Status), amber})
	}
	for _, s := range v.Status.Services {
		for _, condition := range conditions(s.Instance, v.Time) {
			p.line(text{s: "  "}, condition)
		}
	}
	for _, problem := range v.Status.Problems {
		p.line(text{"  " + problem, red})
	}
	rows = nil
	for _, m := range r.members() {
		role := ""
		switch {
		case m.IsTemporary():
			role = "temporary"
		case m.Witness:
			role = "witness"
		case v.State.Major.IsReserve(m.ID):
			role = "reserve, on " + goal(v.State.Major.From)
		case v.State.Primary.Epoch > 0 && v.State.Primary.Node == m.ID:
			role = "primary"
		}
		rows = append(rows, []text{{m.Name, bold}, {s: m.Address}, {s: string(m.Want)}, {s: orDash(role)}})
	}
	p.section("Last known members", []string{"NODE", "ADDRESS", "MEMBERSHIP", "ROLE"}, rows)
	return p.err
}

// Brief returns the roles and states of the node's services as Local prints them, and whether they
// accept writes.
func (v LocalView) Brief() string {
	r := report{model.Report{Time: v.Time, State: v.State}}
	var all []string
	for _, s := range v.Status.Services {
		state := r.serviceState(model.NodeView{}, s).s
		if is := role(s).s; is != "-" {
			state = is + ", " + state
		}
		all = append(all, s.Slot+": "+state)
	}
	switch w := v.ownWrites(); {
	case len(all) == 0:
		return "it runs no database"
	case w.Status == model.WritesAvailable:
		all = slices.Insert(all, 0, "it accepts writes")
	case w.Status == model.WritesUnavailable && v.State.Primary.Node == v.Status.ID:
		all = slices.Insert(all, 0, "it accepts no writes")
	}
	return strings.Join(all, "; ")
}

// awaitsState reports whether the node is a member whose agent has restarted without a quorum. Raft
// applies no log entry until a leader confirms it, so the state is empty.
func (v LocalView) awaitsState() bool { return len(v.State.Members) == 0 && v.Status.Term > 0 }

// Missing returns why this node cannot show the cluster's status.
func (v LocalView) Missing() string {
	refused := v.Status.Certificate != nil && v.Status.Certificate.Refused
	switch v.Leader {
	case "":
		if refused {
			return "no Raft leader is reachable: this node's certificate has expired, so the other " +
				"nodes reject it (see below)"
		}
	case v.Status.Name:
		return "this node has just been elected Raft leader and is not ready yet; retry in a moment"
	default:
		if refused {
			return fmt.Sprintf("Raft leader %s rejects this node because its certificate has expired (see below)", v.Leader)
		}
		return fmt.Sprintf("Raft leader %s is unreachable; check its agent and the network", v.Leader)
	}
	var others []string
	for _, m := range (report{model.Report{State: v.State}}).members() {
		if m.ID != v.Status.ID && !m.Lost {
			others = append(others, m.Name+" ("+m.Address+")")
		}
	}
	switch {
	case v.awaitsState():
		return "no Raft leader: this node is already a member, and is waiting for a majority of the " +
			"voters to start; start the other agents, and do not run `init` or `join`; if they are running, " +
			"see whether the agent's log says that this node was revoked"
	case len(v.State.Members) == 0:
		return "this node has not joined a cluster yet; it is contacting the hosts in `join` " +
			"and those known to the api-server (see the agent's log)"
	case len(others) == 0:
		return "no Raft leader yet: this node is the only member and will elect itself Raft leader within seconds"
	}
	missing := "no Raft leader: a majority of the Raft voters must be able to reach each other; check " +
		"the agents on " + strings.Join(others, ", ")
	if l := v.State.Primary.Lease; l.IsEnforced() {
		missing += "; until then there is no failover, and the primary accepts writes only while it holds its lease" +
			"; failsafe mode extends that lease while the primary can reach all replica hosts"
	}
	return missing
}
