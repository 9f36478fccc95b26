package pgbouncer

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sort"
	"time"
)

// PgBouncer has no limit across databases or hosts. The keeper therefore keeps moving the limits
// that it has, for each pool, database and role, so that the present demand fits.

// demandMemory is how quickly a pool's demand is forgotten, so that a burst does not have to wait
// for the limits to rise again.
const demandMemory = 5 * time.Second

// usage is the number of server connections that a pooler has, and that it could keep busy.
type usage struct{ has, wants int }

// level returns the highest limit with which all claims together fit in total. A claim keeps what
// it has, whatever the limit. If they fit without one, the largest also gets its part of the rest.
// The result is at least 1.
func level(total int, claims []usage) int {
	needed := func(limit int) (sum int) {
		for _, c := range claims {
			sum += max(c.has, min(c.wants, limit))
		}
		return sum
	}
	largest := 0
	for _, c := range claims {
		largest = max(largest, c.wants)
	}
	if rest := total - needed(largest); rest >= 0 {
		return max(1, largest+rest/max(1, len(claims)))
	}
	return max(1, sort.Search(largest, func(limit int) bool { return needed(limit+1) > total }))
}

// shareOf returns how many connections a pooler may have, given the even share of each and what
// the others have reported. Each keeps a quarter of its even share even while it is idle, because
// another's connections may stay busy for long. One that has not reported keeps all of it.
func shareOf(even, poolers, wants int, others []usage) int {
	others = others[:min(len(others), max(0, poolers-1))]
	total, floor := even*(len(others)+1), max(1, even/4)
	own, free, demands := max(wants, floor), total, []usage{{wants: max(wants, floor)}}
	unwanted := total - own
	for _, o := range others {
		demands = append(demands, usage{wants: max(o.wants, floor)})
		free, unwanted = free-max(o.has, floor), unwanted-max(o.wants, floor)
	}
	return max(floor, min(free, min(own, level(total, demands))+max(0, unwanted)/len(demands)))
}

// The columns of SHOW POOLS that count server connections.
var busyColumns, idleColumns = []string{"sv_active", "sv_tested", "sv_being_canceled"}, []string{"sv_idle", "sv_used", "sv_login"}

type poolName struct{ database, role string }

// poolDemand is what one pool has and needs.
type poolDemand struct {
	peak float64 // of its recent demand
	busy int
}

// budget is the demand on one pooler.
type budget struct {
	pools    map[poolName]poolDemand
	measured time.Time
	usage
	// starved reports that a pool has waiting clients and no connection, in two measurements.
	starved, starving bool
	// overLimit reports that a role or a database has more busy connections than its own limit.
	overLimit bool
	others    []usage
	applied   map[string]string // the settings that differ from the files
}

// measure takes the demand from the rows of SHOW POOLS for clients' roles. Clients that wait
// because of a role's or a database's own limit do not count.
func (b *budget) measure(pools []row, roleLimits, databaseLimits map[string]int, now time.Time) {
	kept := max(0, 1-float64(now.Sub(b.measured))/float64(demandMemory))
	earlier, starving := b.pools, false
	b.pools, b.measured, b.usage, b.overLimit = map[poolName]poolDemand{}, now, usage{}, false
	roles, databases := maps.Clone(roleLimits), maps.Clone(databaseLimits)
	take := func(left map[string]int, name string, wanted int) int {
		if rest, limited := left[name]; limited {
			wanted = min(wanted, rest)
			left[name] -= wanted
		}
		return wanted
	}
	for _, p := range pools {
		name := poolName{p["database"], p["user"]}
		busy, waiting := p.number(busyColumns...), p.number("cl_waiting")
		open, wanted := busy+p.number(idleColumns...), take(databases, name.database, take(roles, name.role, busy+waiting))
		if peak := max(float64(wanted), earlier[name].peak*kept); peak >= 0.5 || busy+p.number("cl_active") > 0 {
			b.pools[name] = poolDemand{peak, busy}
			b.wants += max(int(peak+0.5), min(open, 1)) // a quiet client should not need a login for each query
		}
		b.has, b.overLimit = b.has+open, b.overLimit || busy > wanted
		starving = starving || open == 0 && wanted > 0
	}
	b.starved, b.starving = starving && b.starving, starving
}

// settings returns PgBouncer's settings for a share. Lookups count toward a database's limit, which
// therefore has extra more.
//
// Connections can stay busy for long. The pools therefore leave a reserve for the first connections
// of others, and a single one leaves as much again.
func (b *budget) settings(share, extra int) map[string]string {
	reserve := (share + 6) / 12
	var pools []usage
	for _, p := range b.pools {
		pools = append(pools, usage{p.busy, int(p.peak + 0.5)})
	}
	size := min(level(share-reserve, pools), share-2*reserve)
	databases, roles, exceeds := map[string]usage{}, map[string]usage{}, b.overLimit
	for name, p := range b.pools {
		add := func(u usage) usage { return usage{u.has + p.busy, u.wants + max(p.busy, min(int(p.peak+0.5), size))} }
		databases[name.database], roles[name.role] = add(databases[name.database]), add(roles[name.role])
		exceeds = exceeds || p.busy > size
	}
	// A busy connection passes from client to client, and is closed only for its age.
	idle, lifetime := usualIdle, usualLifetime
	if b.has > share || b.starved {
		idle = time.Second / 10
	}
	if b.has > share || b.starved || exceeds {
		lifetime = time.Second
	}
	return map[string]string{
		"default_pool_size":    fmt.Sprint(size),
		"max_db_connections":   fmt.Sprint(level(share, slices.Collect(maps.Values(databases))) + extra),
		"max_user_connections": fmt.Sprint(level(share, slices.Collect(maps.Values(roles)))),
		"server_idle_timeout":  fmt.Sprint(idle.Seconds()),
		"server_lifetime":      fmt.Sprint(lifetime.Seconds()),
	}
}

// withoutLogins are the limits during a pause, when only a cancel request opens a connection. The
// pause would close it, and PgBouncer would count that as a failed login; see awaitLogins. Such a
// request may exceed every limit, unless its pool has no size.
var withoutLogins = map[string]string{"default_pool_size": "0", "max_db_connections": "1", "max_user_connections": "1"}

// applyBudget gives PgBouncer the limits for the last measured demand.
func (k *keeper) applyBudget(ctx context.Context, d Directive, paused bool) error {
	b, extra := &k.budget, 0
	if k.lookup.fallback {
		extra = lookupConnections + k.lookup.stuck
	}
	wanted := b.settings(shareOf(k.evenShare(d), len(d.Members), b.wants, b.others), extra)
	if paused {
		maps.Copy(wanted, withoutLogins)
	}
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
