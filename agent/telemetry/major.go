package telemetry

import "ferryman/model"

// major adds the metrics of a major upgrade, which are absent unless one is open.
func (p *page) major(r model.Report) {
	m := r.State.Major
	if !m.Open() {
		return
	}
	p.all("major_upgrade_phase", "1 for the phase of the unfinished major upgrade, which is reversible while "+
		"a reserve is kept; otherwise absent.", 1, "phase", string(m.Phase))
	back := r.WayBack()
	if back == nil {
		return
	}
	for _, status := range []model.WayBackStatus{
		model.WayBackComplete, model.WayBackIncomplete, model.WayBackUnknown,
	} {
		p.all("way_back_status", "Whether undoing the major upgrade would keep all writes: 1 for the current "+
			"value of the status label (complete, incomplete or unknown), otherwise 0; absent without a reserve.",
			truth(back.Status == status), "status", string(status))
	}
	p.of(back.Reserve, "reserve_timestamp_seconds", "When the node became the reserve of a major upgrade, in Unix time.",
		unix(m.Committed))
	node := r.View.Nodes[m.Reserve]
	svc, _ := node.Status.Service(r.State.Primary.Slot)
	if own := svc.Instance.Reserve; node.Reachable && own != nil && !own.Checked.IsZero() {
		p.of(back.Reserve, "reserve_lag_bytes", "Size of the primary's WAL that the reserve has yet to apply.", float64(own.Lag))
	}
}
