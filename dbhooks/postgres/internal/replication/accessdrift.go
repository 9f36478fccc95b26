package replication

import (
	"context"
	"net/netip"
	"slices"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/access"
	"ferryman/dbhooks/postgres/internal/hba"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/session"
)

// differingAccess returns a warning if this standby's pg_hba.conf would refuse clients that the
// primary admits. Lines for single members are expected to differ between hosts.
func (k *SlotKeeper) differingAccess(ctx context.Context, standby, primary *session.Client) []string {
	var here, there hba.Rules
	if standby.Query(ctx, hba.Query, &here) != nil || primary.Query(ctx, hba.Query, &there) != nil {
		return nil // each node reports its own unreadable file
	}
	lacking := here.Lacks(there)
	if len(lacking) == 0 {
		return nil
	}
	cluster, _ := dbhooks.ReadClusterInfo(k.cfg.Dir) // Tend reports an error
	var members []netip.Addr
	for _, member := range cluster.Members {
		members = append(members, access.Resolve(ctx, member)...)
	}
	var lines []string
	for _, r := range lacking {
		if network := r.Network(); !network.IsSingleIP() || !slices.Contains(members, network.Addr()) {
			lines = append(lines, r.String())
		}
	}
	return report.List("pg_hba.conf refuses clients that the primary admits (%s); add those lines, or set "+
		"database.access for all nodes", lines)
}
