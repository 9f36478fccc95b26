//go:build lab

package lab

import (
	"context"
	"strings"
	"time"

	"ferryman/dbhooks/postgres"
	"ferryman/internal/sandbox"
	"ferryman/test/internal/harness"
)

// The client that writes to every PostgreSQL of a lab.

// onNames are servers whose addresses have names that only the lab's hosts know.
type onNames struct{ sandbox.Engine }

func (onNames) Read(ctx context.Context, addr string, keys []string) (map[string]string, error) {
	return postgres.Read(ctx, reachable(addr), "", ownerPassword, keys)
}

func reachable(addr string) string {
	host, port, _ := strings.Cut(addr, ":")
	return addressOf(host) + ":" + port
}

func openPostgres(addr string) harness.Putter {
	return harness.OpenPostgres(reachable(addr), ownerPassword)
}

// unpromised writes to a PostgreSQL whose commits wait for no standby.
type unpromised struct{ harness.Putter }

func openUnpromised(addr string) harness.Putter { return unpromised{openPostgres(addr)} }

func (p unpromised) Put(ctx context.Context, key, value string) (harness.Outcome, time.Time) {
	o, at := p.Putter.Put(ctx, key, value)
	return min(o, harness.Accepted), at
}
