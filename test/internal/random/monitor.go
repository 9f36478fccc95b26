package random

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	writeInterval   = 50 * time.Millisecond
	pollInterval    = 250 * time.Millisecond
	statusInterval  = time.Second
	requestTimeout  = 10 * time.Second
	convergeTimeout = 5 * time.Minute // a repair may wait out three restart delays
)

// Cluster is the system under test. Its methods are called concurrently.
type Cluster interface {
	// Nodes returns the names of the database nodes.
	Nodes() []string
	// Client returns a client of one node. A durable client waits for the configured replication.
	// Other clients do not, so their writes reveal a second primary that has no replicas.
	Client(node string, durable bool) Client
	// Rows returns the rows that a node has.
	Rows(ctx context.Context, node string) (map[int64]bool, error)
	// Converged returns the roles if all nodes are healthy and no operation is in progress.
	Converged(ctx context.Context) (Roles, error)
	// Writable reports whether the cluster's status claims that clients can write.
	// It returns an error if the status claims neither.
	Writable(ctx context.Context) (bool, error)
}

// Client writes rows to one node, and reconnects as needed.
type Client interface {
	Write(ctx context.Context, row int64) error
	Close()
}

// Roles describes a converged cluster.
type Roles struct {
	Epoch   uint64
	Primary string   // empty if every node accepts writes
	Delayed []string // replicas that are configured to lag
}

// Monitor writes to every node, samples the status, and checks the results.
type Monitor struct {
	cluster Cluster
	cancel  context.CancelFunc
	workers sync.WaitGroup
	lastRow atomic.Int64
	gates   map[string]*gate

	// The results of the last Check.
	roles     Roles
	checked   time.Time
	committed []write

	mu         sync.Mutex
	writes     []write  // since the last Check
	samples    []sample // since the last Check
	lastCommit write
}

// gate is read-locked during each write to its node.
type gate struct {
	sync.RWMutex
	closed bool
}

// Start starts the clients and waits until the cluster has converged and commits their writes.
func Start(ctx context.Context, cluster Cluster) (*Monitor, error) {
	m := &Monitor{cluster: cluster, gates: map[string]*gate{}}
	ctx, m.cancel = context.WithCancel(ctx)
	for _, node := range cluster.Nodes() {
		g := new(gate)
		m.gates[node] = g
		m.workers.Go(func() { m.writeTo(ctx, node, g, true) })
		m.workers.Go(func() { m.writeTo(ctx, node, g, false) })
	}
	m.workers.Go(func() { m.sampleStatus(ctx) })
	if err := m.Check(ctx, Fault); err != nil {
		m.Stop()
		return nil, err
	}
	return m, nil
}

// Stop stops the clients and waits for them.
func (m *Monitor) Stop() {
	m.cancel()
	m.workers.Wait()
}

// Avoid keeps the clients away from a node, such as one that an operator promotes by hand.
func (m *Monitor) Avoid(node string) (resume func()) {
	set := func(closed bool) {
		g := m.gates[node]
		g.Lock()
		defer g.Unlock()
		g.closed = closed
	}
	set(true)
	return func() { set(false) }
}

// CommittedSince returns an error unless a durable write that was sent after since has succeeded.
func (m *Monitor) CommittedSince(since time.Time) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.lastCommit.sent.After(since) {
		return fmt.Errorf("no commit since %s; the last was %s", since.Format(clock), m.lastCommit)
	}
	return nil
}

// Check waits for the cluster to converge, and checks everything since the previous call.
func (m *Monitor) Check(ctx context.Context, kind Kind) error {
	roles, err := m.converge(ctx)
	if err != nil {
		return fmt.Errorf("%w: %w", errNotConverged, err)
	}
	m.mu.Lock()
	writes, samples := m.writes, m.samples
	m.writes, m.samples = nil, nil
	m.mu.Unlock()

	errs := []error{checkOneWriter(writes, m.roles, roles), checkStatus(samples)}
	if kind != Fault {
		errs = append(errs, checkNoOutage(writes, m.checked, m.roles, roles))
	}
	m.roles, m.checked = roles, time.Now()
	for _, w := range writes {
		if w.durable && w.err == nil {
			m.committed = append(m.committed, w)
		}
	}
	return errors.Join(append(errs, m.awaitRows(ctx), m.awaitWritableStatus(ctx))...)
}

func (m *Monitor) converge(ctx context.Context) (roles Roles, err error) {
	var since time.Time
	err = retry(ctx, convergeTimeout, func(ctx context.Context) error {
		now, err := m.cluster.Converged(ctx)
		if err != nil || since.IsZero() || now.Epoch != roles.Epoch {
			roles, since = now, time.Now()
		}
		if err != nil {
			return err
		}
		return m.CommittedSince(since)
	})
	return roles, err
}

func (m *Monitor) awaitRows(ctx context.Context) error {
	return retry(ctx, convergeTimeout, func(ctx context.Context) error {
		for _, node := range m.cluster.Nodes() {
			if slices.Contains(m.roles.Delayed, node) {
				continue
			}
			rows, err := m.cluster.Rows(ctx, node)
			if err != nil {
				return fmt.Errorf("%w: cannot read %s: %w", errNotConverged, node, err)
			}
			if err := checkRows(node, rows, m.committed); err != nil {
				return err
			}
		}
		return nil
	})
}

// awaitWritableStatus waits for a writable status. checkStatus alone would accept constant errors.
func (m *Monitor) awaitWritableStatus(ctx context.Context) error {
	return retry(ctx, statusGrace, func(ctx context.Context) error {
		if writable, err := m.cluster.Writable(ctx); err != nil || !writable {
			return errors.Join(fmt.Errorf("%w: not writable after convergence", errStatus), err)
		}
		return nil
	})
}

func (m *Monitor) target(choice int) Target {
	replicas := slices.DeleteFunc(slices.Clone(m.cluster.Nodes()), func(node string) bool {
		return node == m.roles.Primary
	})
	i := choice % len(replicas)
	others := slices.Concat(replicas[:i], replicas[i+1:])
	return Target{Primary: m.roles.Primary, Replica: replicas[i], Others: others, Choice: choice, Clients: m}
}

func (m *Monitor) writeTo(ctx context.Context, node string, g *gate, durable bool) {
	client := m.cluster.Client(node, durable)
	defer client.Close()
	for wait(ctx, writeInterval) {
		g.RLock()
		if !g.closed {
			m.record(ctx, client, write{node: node, durable: durable, row: m.lastRow.Add(1)})
		}
		g.RUnlock()
	}
}

func (m *Monitor) record(ctx context.Context, client Client, w write) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	w.sent = time.Now()
	w.err = client.Write(ctx, w.row)
	m.mu.Lock()
	defer m.mu.Unlock()
	w.answered = time.Now()
	m.writes = append(m.writes, w)
	if w.durable && w.err == nil {
		m.lastCommit = w
	}
}

func (m *Monitor) sampleStatus(ctx context.Context) {
	for since := time.Now(); wait(ctx, statusInterval); since = time.Now() {
		request, cancel := context.WithTimeout(ctx, requestTimeout)
		claimed, err := m.cluster.Writable(request)
		cancel()
		m.mu.Lock()
		wrong := err == nil && claimed != m.lastCommit.answered.After(since)
		m.samples = append(m.samples, sample{at: time.Now(), writable: claimed, wrong: wrong})
		m.mu.Unlock()
	}
}

// retry calls f until it succeeds or the timeout expires, and returns its last result.
func retry(ctx context.Context, timeout time.Duration, f func(context.Context) error) error {
	for began := time.Now(); ; {
		request, cancel := context.WithTimeout(ctx, requestTimeout)
		err := f(request)
		cancel()
		if err == nil || time.Since(began) > timeout || !wait(ctx, pollInterval) {
			return err
		}
	}
}

// wait reports whether d passed before ctx was canceled.
func wait(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
