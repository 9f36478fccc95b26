//go:build !linux

package fsutil

// BirthTime returns 0, which means that the time of the file's creation is unknown.
func BirthTime(string) int64 { return 0 }
