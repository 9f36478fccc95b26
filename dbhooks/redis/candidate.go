package redis

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// switchoverBlockers returns why this replica would serve worse than its primary. A failover
// ignores them, because such a primary is better than none.
func (e *server) switchoverBlockers(ctx context.Context, in info) []string {
	if e.refused != nil {
		return []string{"Redis rejects new connections: " + e.refused.Error()}
	}
	primary, password := e.askPrimary(ctx, in.upstream())
	blockers := []string{e.replicationBlocker(ctx), password}
	if in.writableReplica() {
		blockers = append(blockers, "replica-read-only is off, so its data may differ from the primary's")
	}
	// If the primary is full too, a switchover loses nothing and may be the way to fix it.
	if why := in.outOfMemory(); why != "" && primary.outOfMemory() == "" {
		blockers = append(blockers, "it would reject writes: "+why)
	}
	// Locking some users out is better than a primary whose full disk fails everyone. Status warns
	// of users that cannot be compared.
	if password == "" && primary["aof_last_write_status"] != "err" {
		users, _ := e.unreplicatedUsers(ctx, e.client, in)
		blockers = append(blockers, users...)
	}
	return slices.DeleteFunc(blockers, func(why string) bool { return why == "" })
}

// askPrimary returns the primary's INFO, or nil, and a blocker if the primary and this server share
// no password: the other nodes could then not replicate from this one.
func (e *server) askPrimary(ctx context.Context, address string) (primary info, blocker string) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	c, err := e.reach(ctx, address)
	if err != nil {
		return nil, "" // an unreachable primary says nothing about the password
	}
	defer c.Close()
	if primary, err = queryInfo(ctx, c); err == nil {
		var own *client
		if own, err = e.connectWith(ctx, e.localAddress(), c.Options().Password); err == nil {
			defer own.Close()
			err = own.ping(ctx)
		}
	}
	if err != nil && (strings.HasPrefix(err.Error(), "WRONGPASS") || strings.HasPrefix(err.Error(), "NOAUTH")) {
		blocker = fmt.Sprintf("its password differs from that of primary %s, so the other nodes could not "+
			"replicate from it; use the same password on every server and in every database.password_file", address)
	}
	return primary, blocker
}
