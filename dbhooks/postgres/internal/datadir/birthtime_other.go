//go:build !linux

package datadir

// birthTime returns 0, which means that the time of the file's creation is unknown.
func birthTime(string) int64 { return 0 }
