//go:build !linux

package dirwatch

// Follow does nothing on this system.
func (w *Watch) Follow(string) {}

// Close ends the watch.
func (w *Watch) Close() {}
