package pgbouncer

import (
	"context"
	"errors"
	"net"
	"strings"
	"time"

	"ferryman/model"
)

// Pool is the server connections of one role in one database.
type Pool struct {
	Database string `json:"database"`
	Role     string `json:"role"`
	Mode     string `json:"mode"`
	// Busy and Idle count the server connections.
	Busy    int          `json:"busy"`
	Idle    int          `json:"idle"`
	Clients []PoolClient `json:"clients"`
}

// PoolClient is a connection to the pooler.
type PoolClient struct {
	Address     string `json:"address"`
	Application string `json:"application"`
	// Backend is the ID of the server process that it is using, or zero.
	Backend int `json:"backend"`
	// Waiting is how long it has been waiting for a server connection.
	Waiting model.Duration `json:"waiting"`
}

var errNotRunning = errors.New("PgBouncer is not running; see `ferryman status`")

// listPools returns the pools that have clients or server connections.
func (k *keeper) listPools(ctx context.Context) (all []Pool, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.process == nil {
		return nil, errNotRunning
	}
	ctx, cancel := context.WithTimeout(ctx, consoleTimeout)
	defer cancel()
	shown := map[string][]row{}
	for _, what := range []string{"POOLS", "SERVERS", "CLIENTS"} {
		if shown[what], err = k.process.run(ctx, k.dir, "SHOW "+what); err != nil {
			return nil, err
		}
	}
	backends, clients := map[string]int{}, map[poolName][]PoolClient{}
	for _, s := range shown["SERVERS"] {
		backends[s["ptr"]] = s.number("remote_pid")
	}
	for _, c := range shown["CLIENTS"] {
		name, waited := poolName{c["database"], c["user"]}, time.Duration(c.number("wait"))*time.Second+time.Duration(c.number("wait_us"))*time.Microsecond
		if !strings.HasPrefix(c["state"], "waiting") { // the columns then have the time since its last request
			waited = 0
		}
		clients[name] = append(clients[name], PoolClient{net.JoinHostPort(c["addr"], c["port"]), c["application_name"],
			backends[c["link"]], model.Duration(waited.Round(time.Millisecond))})
	}
	all = []Pool{}
	for _, r := range shown["POOLS"] {
		p := Pool{Database: r["database"], Role: r["user"], Mode: r["pool_mode"], Busy: r.number(busyColumns...), Idle: r.number(idleColumns...)}
		if p.Clients = append([]PoolClient{}, clients[poolName{p.Database, p.Role}]...); k.directive.isForClients(r) && p.Busy+p.Idle+len(p.Clients) > 0 {
			all = append(all, p)
		}
	}
	return all, nil
}

// renew has the server connections replaced, each after its transaction.
func (k *keeper) renew(ctx context.Context) error {
	k.mu.Lock()
	k.watcher.stale = true
	k.mu.Unlock()
	if !k.follow(ctx, nil).Running {
		return errNotRunning
	}
	return nil
}
