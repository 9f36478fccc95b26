package dbhooks

import "context"

// Diagnoser is an engine that can find out why its database does not start. What that has said
// itself is mostly in systemd's journal, which the agent may not read.
type Diagnoser interface {
	// Diagnose is called after a start whose process ended. It changes no data, and returns nothing
	// where it finds nothing.
	Diagnose(ctx context.Context) string
}
