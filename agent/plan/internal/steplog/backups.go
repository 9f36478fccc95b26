package steplog

import "ferryman"

// LastBackupWork returns the ID of the newest step for the first or the second backup repository
// other than a check, or 0.
func (l Log) LastBackupWork(second bool) uint64 {
	last := l.newest(func(st *ferryman.Step) bool {
		return st.Op.InBackupLane() && st.Op != ferryman.OpBackupPrepare && st.OnSecond() == second
	})
	if last == nil {
		return 0
	}
	return last.ID
}
