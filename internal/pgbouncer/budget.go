package pgbouncer

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"
)

// PgBouncer has no limit across databases or hosts. The keeper therefore keeps moving the limits
// that it has, for each pool, database and role, so that the present demand fits.

// demandMemory is how quickly a pool's demand is forgotten, so that a burst does not have to wait
// for the limits to rise again.
const demandMemory = 5 * time.Second

// usage is the number of server connections that a pooler has, and that it could keep busy.
type usage struct{ has, wants int }

// level returns the highest limit with which all demands together fit in total. If they fit without
// one, the largest also gets its part of the rest. The result is at least 1.
func level(total int, demands []int) int {
	slices.Sort(demands)
	for i, demand := range demands {
		if even := total / (len(demands) - i); demand > even {
			return max(1, even)
		}
		total -= demand
	}
	if len(demands) == 0 {
		return max(1, total)
	}
	return max(1, demands[len(demands)-1]+total/len(demands))
}

// shareOf returns how many connections a pooler may have, given the even share of each and what
// the others have reported. Each keeps a quarter of its even share even while it is idle, because
// another's connections may stay busy for long. One that has not reported keeps all of it.
func shareOf(even, poolers, wants int, others []usage) int {
	others = others[:min(len(others), max(0, poolers-1))]
	total, floor := even*(len(others)+1), max(1, even/4)
	own, free, demands := max(wants, floor), total, []int{max(wants, floor)}
	unwanted := total - own
	for _, o := range others {
		demands = append(demands, max(o.wants, floor))
		free, unwanted = free-max(o.has, floor), unwanted-max(o.wants, floor)
	}
	return max(floor, min(free, min(own, level(total, demands))+max(0, unwanted)/len(demands)))
}

// The columns of SHOW POOLS that count server connections.
var busyColumns, idleColumns = []string{"sv_active", "sv_tested", "sv_being_canceled"}, []string{"sv_idle", "sv_used", "sv_login"}

type poolName struct{ database, role string }

// budget is the demand on one pooler.
type budget struct {
	demands  map[poolName]float64 // the recent peak of each pool that has one
	measured time.Time
	usage
	// starved reports that a pool has waiting clients and no connection.
	starved bool
	others  []usage
	applied map[string]string // the settings that differ from the files
}

// measure takes the demand from the rows of SHOW POOLS for clients' roles. limit returns the most
// that a pool may have.
func (b *budget) measure(pools []row, limit func(poolName) int, now time.Time) {
	kept := max(0, 1-float64(now.Sub(b.measured))/float64(demandMemory))
	earlier := b.demands
	b.demands, b.measured, b.usage, b.starved = map[poolName]float64{}, now, usage{}, false
	for _, p := range pools {
		name := poolName{p["database"], p["user"]}
		busy, waiting := p.number(busyColumns...), p.number("cl_waiting")
		has := busy + p.number(idleColumns...)
		if demand := max(float64(min(busy+waiting, limit(name))), earlier[name]*kept); demand >= 0.5 || p.number("cl_active") > 0 {
			b.demands[name] = demand
			b.wants += int(demand + 0.5)
		}
		b.has += has
		b.starved = b.starved || has == 0 && p.number("maxwait") > 0
	}
}

// settings returns PgBouncer's settings for a share. Lookups count toward a database's limit, which
// therefore has extra more.
func (b *budget) settings(share, extra int) map[string]string {
	var pools []int
	databases, roles := map[string]int{}, map[string]int{}
	for name, demand := range b.demands {
		pools = append(pools, int(demand+0.5))
		databases[name.database] += int(demand + 0.5)
		roles[name.role] += int(demand + 0.5)
	}
	// A busy connection passes from client to client, and is closed only for its age.
	idle, lifetime := usualIdle, usualLifetime
	if b.has > share || b.starved {
		idle, lifetime = time.Second/10, time.Second/2
	}
	return map[string]string{
		"default_pool_size":    fmt.Sprint(level(share, pools)),
		"max_db_connections":   fmt.Sprint(level(share, slices.Collect(maps.Values(databases))) + extra),
		"max_user_connections": fmt.Sprint(level(share, slices.Collect(maps.Values(roles)))),
		"server_idle_timeout":  fmt.Sprint(idle.Seconds()),
		"server_lifetime":      fmt.Sprint(lifetime.Seconds()),
	}
}

// applyBudget gives PgBouncer the limits for the last measured demand.
func (k *keeper) applyBudget(ctx context.Context, d Directive) error {
	b, extra := &k.budget, 0
	if k.lookup.fallback {
		extra = lookupConnections + k.lookup.stuck
	}
	wanted := b.settings(shareOf(k.evenShare(d), len(d.Members), b.wants, b.others), extra)
	for name, value := range wanted {
		if b.applied[name] == value {
			continue
		}
		if _, err := k.process.run(ctx, k.dir, fmt.Sprintf("SET %s = '%s'", name, value)); err != nil {
			b.applied = nil
			return err
		}
	}
	b.applied = wanted
	return nil
}
