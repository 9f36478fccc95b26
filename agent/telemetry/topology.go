package telemetry

import (
	"strconv"

	"ferryman/model"
)

// placed adds the metrics of a local service that belongs to a topology.
func (p *page) placed(svc model.ServiceStatus, node string) {
	d := svc.Instance.Detail
	if d == nil || d.Node == nil || !svc.Instance.Running {
		return
	}
	if d.Node.MemoryTotal > 0 {
		p.of(node, "database_memory_used_bytes", "Data memory in use on a data node.",
			float64(d.Node.MemoryUsed), "slot", svc.Slot)
		p.of(node, "database_memory_size_bytes", "Data memory configured on a data node.",
			float64(d.Node.MemoryTotal), "slot", svc.Slot)
	}
	if phase := d.Node.StartPhase; phase != nil {
		p.of(node, "database_start_phase", "Start phase of a data node; present only while it is starting.",
			float64(*phase), "slot", svc.Slot)
	}
	if id := d.Node.Arbitrator; id != nil {
		p.of(node, "database_arbitrator", "Node ID of the arbitrator that this service uses; 0 if there "+
			"is none, absent if it is unknown.", float64(*id), "slot", svc.Slot)
	}
}

// topology adds the leader's metrics of roles and groups.
func (p *page) topology(r model.Report) {
	t := r.State.Topology
	if t == nil {
		return
	}
	// A service whose agent is unreachable still counts while the database has contact with it.
	countUp := func(placements []model.Placement) (up float64) {
		for _, placement := range placements {
			svc, observed := r.View.Observed(placement)
			connected, _ := r.View.Connected(t, placement.ID)
			up += truth(observed && svc.Instance.Healthy || !observed && connected)
		}
		return up
	}
	for _, role := range t.Roles {
		p.all("role_services_wanted", "Number of services of the role in the desired state.",
			float64(r.State.Accepted.Document.Database.Roles[role.Name].Count), "role", role.Name)
		p.all("role_services_up", "Number of services of the role that are up. A service whose agent is "+
			"unreachable counts if it is still connected to the database.", countUp(t.OfRole(role.Name)), "role", role.Name)
	}
	for _, group := range t.Groups() {
		p.all("group_members", "Number of members of the node group.", float64(len(group)), "group", group[0].Group)
		p.all("group_members_up", "Number of members of the node group that are up. A member whose "+
			"agent is unreachable counts if it is still connected to the database.",
			countUp(group), "group", group[0].Group)
	}
	for _, placement := range t.Services {
		svc, observed := r.View.Observed(placement)
		m := svc.Instance.Membership
		p.of(placement.Host, "service_outdated", "Whether the service with this node ID needs a reload or restart "+
			"to run the current configuration.", truth(observed && svc.Instance.Running && m != nil && m.Needs != ""),
			"role", placement.Role, "id", strconv.Itoa(placement.ID))
	}
}
