package harness

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"ferryman/dbhooks/redis"
	"ferryman/internal/sandbox"
)

func RedisClient(addr string) *goredis.Client {
	return goredis.NewClient(&goredis.Options{Addr: addr, Protocol: 2, DisableIdentity: true, MaxRetries: -1, PoolSize: 4, ReadTimeout: time.Second})
}

// SentinelTimings are what a Sentinel and its servers are set to.
type SentinelTimings struct {
	name              string
	DownAfter         time.Duration
	FailoverTimeout   time.Duration
	MinReplicas       int // to write, and the greatest lag of one that counts, in seconds; 0 is Redis's default
	MinReplicasMaxLag int
}

// What is compared. A primary that is cut off goes on writing for its clients
// unless it is told to stop without replicas: what it takes from then on is lost.
// Lowest is one second: a replica reports once a second, and Redis counts whole
// ones, so that it stops within three seconds after the cut (a report just
// before it, a lag of less than two seconds by its own clock, a look once a
// second).
//
//   - default: as sentinel.conf and redis.conf are shipped. Nothing stops it.
//   - fast: it stops, and Sentinel calls it down after one second without an
//     answer, the pace of its own pings. For up to two seconds there can be two
//     that take writes.
//   - safe: it is called down only after those three seconds, so that it has
//     stopped before another is made. That is what safe means here, by clocks as
//     a lease is; what it took within them is lost all the same.
//
// failover-timeout has no part in a failover that goes well. It says when one
// that failed, as after a vote without a majority, is tried again: after twice as
// long. A promoted replica is asked whether it is one once a second, within the
// same time, so that it has to be several seconds.
var (
	SentinelDefault = SentinelTimings{name: "default", DownAfter: 30 * time.Second, FailoverTimeout: 180 * time.Second}
	SentinelFast    = SentinelTimings{name: "fast", DownAfter: time.Second, FailoverTimeout: 5 * time.Second, MinReplicas: 1, MinReplicasMaxLag: 1}
	SentinelSafe    = SentinelTimings{name: "safe", DownAfter: 3 * time.Second, FailoverTimeout: 5 * time.Second, MinReplicas: 1, MinReplicasMaxLag: 1}
)

// RedisMap makes a map of Redis's list of names and values.
func RedisMap(answer any, err error) (map[string]string, error) {
	list, ok := answer.([]any)
	if err == nil && (!ok || len(list)%2 != 0) {
		err = fmt.Errorf("%v is no list of pairs", answer)
	}
	if err != nil {
		return nil, err
	}
	m := map[string]string{}
	for i := 0; i < len(list); i += 2 {
		m[fmt.Sprint(list[i])] = fmt.Sprint(list[i+1])
	}
	return m, nil
}

// AuthRedis is Redis on a network, which takes no connection without a password.
type AuthRedis struct{ sandbox.Engine }

const Password = "of a test"

func (AuthRedis) Writer(addrs func() []string) sandbox.KeyWriter {
	return redis.NewWriter(addrs, "", Password)
}

func (AuthRedis) Read(ctx context.Context, addr string, keys []string) (map[string]string, error) {
	return redis.Read(ctx, addr, "", Password, keys)
}

// AuthRedisPutter writes to one Redis. A write is acknowledged once a replica has
// it, and accepted before: Redis takes it either way.
type AuthRedisPutter struct{ Client *goredis.Client }

func OpenAuthRedis(addr string) Putter {
	return AuthRedisPutter{goredis.NewClient(&goredis.Options{Addr: addr, Password: Password, PoolSize: 1, MaxRetries: -1, DialTimeout: WriteTimeout, ContextTimeoutEnabled: true, DisableIdentity: true})}
}

func (p AuthRedisPutter) Close() { p.Client.Close() }

// replicaWait is how long a client waits for a replica to have its write: less
// than a lease, so that it writes on while the primary is cut off.
const replicaWait = 100 * time.Millisecond

func (p AuthRedisPutter) Put(ctx context.Context, key, value string) (Outcome, time.Time) {
	conn := p.Client.Conn() // WAIT speaks of the writes of its own connection
	defer conn.Close()
	err := conn.Set(ctx, key, value, 0).Err()
	at := time.Now()
	var answer goredis.Error
	switch {
	case err == nil:
	case errors.As(err, &answer) || errors.Is(err, syscall.ECONNREFUSED):
		return Refused, at
	default:
		return Unknown, at
	}
	if n, err := conn.Wait(ctx, 1, replicaWait).Result(); err == nil && n > 0 {
		return Acknowledged, at
	}
	return Accepted, at
}
