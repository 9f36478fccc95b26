package steplog

import "ferryman/model"

// MayHaveMadeDatabase reports whether a step may have put data on a node of a cluster that is not
// initialised yet. It reports false for a step that has been trimmed.
func (l Log) MayHaveMadeDatabase() bool {
	return l.newest(func(st *model.Step) bool {
		return st.Op == model.OpClone || st.Op == model.OpRestoreCopy ||
			st.Op == model.OpInitialise && (st.Open() || st.Outcome.Status != model.StatusFailed)
	}) != nil
}
