package steplog

import "ferryman/model"

// MajorReleases returns the steps of a major upgrade that let node's database be started again.
func (l Log) MajorReleases(node model.NodeID, upgrade uint64) Attempts {
	return l.all(func(st *model.Step) bool {
		releases := st.Op == model.OpMajorActivate || st.Op == model.OpMajorRevert || st.Op == model.OpReservePromote
		return releases && st.Node == node && st.Args.Major.Upgrade == upgrade
	})
}
