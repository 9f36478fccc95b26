package steplog

import "ferryman/model"

// LastBackupWork returns the ID of the newest step for the first or the second backup repository
// other than a check, or 0.
func (l Log) LastBackupWork(second bool) uint64 {
	last := l.newest(func(st *model.Step) bool {
		return st.Op.InBackupLane() && st.Op != model.OpBackupPrepare && st.OnSecond() == second
	})
	if last == nil {
		return 0
	}
	return last.ID
}
