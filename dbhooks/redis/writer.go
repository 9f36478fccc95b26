package redis

import (
	"context"
	"errors"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/keywriter"
	"ferryman/dbhooks/redis/internal/session"
)

// Writer writes to the current primary, and counts a write as acknowledged once WAIT has confirmed
// it on a replica. It is not safe for concurrent use.
type Writer struct {
	addrs              func() []string
	username, password string

	primary string // where the last write was acknowledged
	client  *session.Client
}

// NewWriter returns a writer that calls addrs for the current addresses of the instances.
func NewWriter(addrs func() []string, username, password string) *Writer {
	return &Writer{addrs: addrs, username: username, password: password}
}

// Close closes the connection.
func (w *Writer) Close() error {
	if w.client == nil {
		return nil
	}
	err := w.client.Close()
	w.client, w.primary = nil, ""
	return err
}

const (
	// try is the timeout of a write to one instance. A fenced primary blocks its clients.
	try = 250 * time.Millisecond
	// waitReplica is the timeout of one WAIT. Each WAIT requests new acknowledgements; a replica
	// that just reconnected would otherwise not answer for a second.
	waitReplica = 20 * time.Millisecond
)

// Put retries a write until an instance acknowledges it, and returns that instance's address. The
// write may be applied more than once. If ctx is done first, its outcome is unknown.
func (w *Writer) Put(ctx context.Context, key, value string) (addr string, err error) {
	return keywriter.Put(ctx, key, &w.primary, w.addrs, func(addr string) error {
		err := w.put(ctx, addr, key, value)
		if err != nil {
			w.Close()
		}
		return err
	})
}

func (w *Writer) put(ctx context.Context, addr, key, value string) error {
	ctx, cancel := context.WithTimeout(ctx, try)
	defer cancel()
	if w.primary != addr {
		w.Close()
		client, err := connect(ctx, addr, w.username, w.password)
		if err != nil {
			return err
		}
		w.client, w.primary = client, addr
	}
	if err := w.client.Set(ctx, key, value, 0).Err(); err != nil {
		return err
	}
	return waitForReplica(ctx, w.client)
}

// waiter sends WAIT on the connection that has sent the write.
type waiter interface {
	Wait(ctx context.Context, replicas int, timeout time.Duration) *goredis.IntCmd
}

func waitForReplica(ctx context.Context, conn waiter) error {
	for {
		n, err := conn.Wait(ctx, 1, waitReplica).Result()
		if err != nil || n > 0 {
			return err
		}
	}
}

// connect connects to a server without an Engine.
func connect(ctx context.Context, addr, username, password string) (*session.Client, error) {
	return session.New(dbhooks.Config{Username: username, Password: password}).Reach(ctx, addr)
}

// Read returns the values of keys from the instance at addr, omitting keys that do not exist.
func Read(ctx context.Context, addr, username, password string, keys []string) (map[string]string, error) {
	client, err := connect(ctx, addr, username, password)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	found := map[string]string{}
	for _, key := range keys {
		value, err := client.Get(ctx, key).Result()
		if errors.Is(err, goredis.Nil) {
			continue
		}
		if err != nil {
			return nil, err
		}
		found[key] = value
	}
	return found, nil
}
