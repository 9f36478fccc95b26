package server

import (
	"context"
	"strings"

	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/serverconf"
)

// Diagnose implements dbhooks.Diagnoser. To compute shared_memory_size, PostgreSQL runs the first
// part of a start: it reads its configuration and control file, and loads its libraries. Later
// failures are taken from the server log.
func (c *Controller) Diagnose(ctx context.Context) string {
	data, err := c.data.Path()
	if err != nil {
		return ""
	}
	if full := datadir.DescribeFullDisk(data); full != "" {
		return full
	}
	const asked = "shared_memory_size" // unknown before PostgreSQL 15
	config, err := c.data.OfflineConfig()
	if err != nil {
		return c.data.LastLoggedError(data)
	}
	_, err = c.programs.Run(ctx, "postgres", "-C", asked, "-D", data, "-c", config)
	if err == nil || ctx.Err() != nil || strings.Contains(err.Error(), asked) {
		return c.data.LastLoggedError(data)
	}
	return serverconf.ConfigErrors(err.Error())
}
