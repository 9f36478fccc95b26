// Package fsutil has the file system helpers that the engine's packages share.
package fsutil
