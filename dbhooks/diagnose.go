package dbhooks

import "context"

// Diagnoser is implemented by engines that can find out why their server does not start. The
// server's own output usually goes to the systemd journal, which the agent may not be allowed to
// read.
type Diagnoser interface {
	// Diagnose returns the cause of a failed start, or "" if it finds none. It changes no data.
	Diagnose(ctx context.Context) string
}
