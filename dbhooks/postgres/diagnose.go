package postgres

import (
	"context"
	"strings"

	"ferryman/dbhooks"
)

// Diagnose implements dbhooks.Diagnoser. To compute shared_memory_size, PostgreSQL runs the first
// part of a start: it reads its configuration and control file, and loads its libraries. Later
// failures are taken from the server log.
func (e *Engine) Diagnose(ctx context.Context) string {
	data, err := e.data(ctx)
	if err != nil {
		return ""
	}
	if full := describeFullDisk(data); full != "" {
		return full
	}
	const asked = "shared_memory_size" // unknown before PostgreSQL 15
	config, err := e.offlineConfig()
	if err != nil {
		return e.lastLoggedError(data)
	}
	_, err = e.run(ctx, "postgres", "-C", asked, "-D", data, "-c", config)
	if err == nil || ctx.Err() != nil || strings.Contains(err.Error(), asked) {
		return e.lastLoggedError(data)
	}
	return serverComplaint(err.Error())
}

var _ dbhooks.Diagnoser = (*Engine)(nil)
