package redis

import (
	"context"
	"slices"
)

// switchoverBlockers returns why this replica would serve worse than its primary. A failover
// ignores them, because such a primary is better than none.
func (e *server) switchoverBlockers(ctx context.Context) []string {
	if e.refused != nil {
		return []string{"Redis rejects new connections: " + e.refused.Error()}
	}
	blockers := []string{e.replicationBlocker(ctx)}
	return slices.DeleteFunc(blockers, func(why string) bool { return why == "" })
}
