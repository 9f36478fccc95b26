// Package dirwatch reports how the files of a directory were last written, which their content and
// times do not reveal. It sees only the writers on this host.
package dirwatch

// State is the last observed event for a file.
type State int

const (
	// Unknown means that nothing has been written since the watch began.
	Unknown State = iota
	// Open means that a process has written to the file, and has not closed it.
	Open
	// Closed means that the file was written under its present name, and closed.
	Closed
	// Renamed means that the file was written under another name.
	Renamed
)

// Watch follows one directory. The zero value is ready. It is not safe for concurrent use.
type Watch struct {
	fd, watch int
	files     map[string]State // nil while fd is not open
}

// State returns the state of a file in the directory, as of the last call of Follow.
func (w *Watch) State(name string) State { return w.files[name] }
