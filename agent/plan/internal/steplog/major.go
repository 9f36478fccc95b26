package steplog

import "ferryman"

// MajorReleases returns the steps of a major upgrade that let node's database be started again.
func (l Log) MajorReleases(node ferryman.NodeID, upgrade uint64) Attempts {
	return l.all(func(st *ferryman.Step) bool {
		releases := st.Op == ferryman.OpMajorActivate || st.Op == ferryman.OpMajorRevert || st.Op == ferryman.OpReservePromote
		return releases && st.Node == node && st.Args.Major.Upgrade == upgrade
	})
}
