//go:build e2e

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"ferryman/apiserver"
	"ferryman/apiserver/minimal"
	"ferryman/dbhooks/demodb"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// minimalHosts are the hosts behind a minimal api-server.
type minimalHosts struct {
	t       *testing.T
	process *apiserver.Process
	work    sync.WaitGroup

	mu          sync.Mutex
	least, most int // hosts that ran at a time, since reset
}

var _ minimal.Hosts = (*minimalHosts)(nil)

func (m *minimalHosts) Running() []string {
	list, err := m.process.List(context.Background())
	if err != nil {
		m.t.Error(err)
	}
	var out []string
	for _, h := range list {
		out = append(out, h.Address)
	}
	return out
}

func (m *minimalHosts) Start(name string) error {
	m.work.Go(func() {
		if err := m.process.Create(context.Background(), name); err != nil {
			m.t.Error(err)
		}
	})
	return nil
}

func (m *minimalHosts) Stop(address string) error {
	name, _, _ := strings.Cut(address, ":")
	pid := m.process.Agent(name)
	if pid == 0 {
		return fmt.Errorf("no agent runs on %s", name)
	}
	// It is the host that stops, whatever its agent ends with.
	if err := os.WriteFile(filepath.Join(m.process.Base, name, "stop"), nil, 0o600); err != nil {
		return err
	}
	return syscall.Kill(pid, syscall.SIGTERM)
}

// count keeps counting what runs until ctx ends.
func (m *minimalHosts) count(ctx context.Context) {
	ticker := time.NewTicker(10 * time.Millisecond)
	defer ticker.Stop()
	for {
		m.sample()
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// sample counts under the lock, so that what it saw before counted was asked
// is not told of the time after.
func (m *minimalHosts) sample() {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := len(m.Running())
	m.least, m.most = min(m.least, n), max(m.most, n)
}

// takeCounts returns how many hosts ran at least and at most since it was last asked.
func (m *minimalHosts) takeCounts() (least, most int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	least, most = m.least, m.most
	m.least, m.most = 1<<30, 0
	return least, most
}

// An api-server that counts what runs at the moment, makes the difference anew
// at each call and stops hosts of its own choice: there are never more hosts
// than were wanted, nor fewer than were left.
func TestClusterWorksWithMinimalAPIServer(t *testing.T) {
	t.Parallel()
	c := newDemoCluster(t, "cluster: {dead_after: 3s}\nleave_on_terminate: true\nsource: {poll_interval: 200ms}\n")
	hosts := &minimalHosts{t: t, process: c.Cluster.Processes()}
	api := minimal.New(hosts, numberReplicas(3))
	web := httptest.NewServer(api)
	t.Cleanup(web.Close)
	t.Cleanup(hosts.work.Wait)
	c.Cluster.Address = strings.TrimPrefix(web.URL, "http://")
	response, err := http.Post(web.URL+"/desired_hosts", "application/json", strings.NewReader(`{"numDesiredHosts": 1}`))
	if err != nil {
		t.Fatal(err)
	}
	response.Body.Close()
	hosts.work.Wait()

	ctx, cancel := context.WithCancel(context.Background())
	hosts.work.Go(func() { hosts.count(ctx) })
	t.Cleanup(cancel)
	c.Doc = model.Document{Nodes: 3, Generation: 1}
	c.Doc.Database.Version = demodb.DefaultVersion // which no document names
	phase := func(t *testing.T, least, most int) model.Report {
		t.Helper()
		r := c.settle(t)
		harness.Fast.Until(t, "as many hosts as nodes", func() error {
			var running []string
			for _, address := range hosts.Running() {
				name, _, _ := strings.Cut(address, ":")
				running = append(running, name)
			}
			if !slices.Equal(running, harness.Names(r)) {
				return fmt.Errorf("the hosts are %v, the nodes %v", running, harness.Names(r))
			}
			return nil
		})
		if l, u := hosts.takeCounts(); l < least || u > most {
			t.Errorf("%d to %d hosts ran, want %d to %d; asked for: %v\n%s", l, u, least, most, api.Requests(), harness.EventLog(r))
		}
		return r
	}
	hosts.takeCounts()
	phase(t, 1, 3)
	c.Writer.Start(context.WithoutCancel(t.Context()), "test")
	c.awaitWrites(t)

	runScenarios(t, []scenario{
		{"a killed host is replaced", func(t *testing.T) {
			r := c.settle(t)
			var victim model.Member
			for id, m := range r.State.Members {
				if id != r.State.Primary.Node {
					victim = m
				}
			}
			c.killHost(t, victim.Name)
			c.await(t, "it is replaced", func(r model.Report) error {
				if _, ok := r.State.Members[victim.ID]; ok {
					return fmt.Errorf("%s is still a member", victim.Name)
				}
				return nil
			})
			phase(t, 2, 3)
			c.awaitWrites(t)
		}},
		{"the primary's host too, without a person", func(t *testing.T) {
			c.await(t, "failover is automatic", func(r model.Report) error {
				if l := r.State.Primary.Lease; l == nil || !l.Enforced {
					return errors.New("it is not in force yet")
				}
				return nil
			})
			r := c.settle(t)
			c.killHost(t, r.State.Members[r.State.Primary.Node].Name)
			c.await(t, "it is replaced", func(now model.Report) error {
				if _, ok := now.State.Members[r.State.Primary.Node]; ok {
					return errors.New("the primary that was killed is still a member")
				}
				return nil
			})
			phase(t, 2, 3)
			c.awaitWrites(t)
		}},
		{"three become four", func(t *testing.T) {
			api.SetDocument(numberReplicas(4))
			c.Doc.Nodes, c.Doc.Generation = 4, 2
			phase(t, 3, 4)
			c.awaitWrites(t)
		}},
		{"four become two", func(t *testing.T) {
			api.SetDocument(numberReplicas(2))
			c.Doc.Nodes, c.Doc.Generation = 2, 3
			phase(t, 2, 4)
			c.awaitWrites(t)
		}},
		{"a document that cannot be read", func(t *testing.T) {
			c.checkDocumentIgnored(t, api, []byte("\x00{nodes: [garbage"), func(r model.Report) error {
				if r.State.Refused == nil {
					return errors.New("it is not refused")
				}
				return nil
			})
		}},
		{"a document that is too large", func(t *testing.T) {
			large := append(numberReplicas(3), slices.Repeat([]byte(" "), 1<<20)...)
			c.checkDocumentIgnored(t, api, large, func(r model.Report) error {
				for _, w := range r.Decision.Waits {
					if w.Code == "source" {
						return nil
					}
				}
				return errors.New("nobody says that it cannot be fetched")
			})
		}},
		{"the next good document", func(t *testing.T) {
			api.SetDocument([]byte("generation: 9\nnodes: 2\n"))
			c.Doc.Generation = 9
			phase(t, 2, 2)
		}},
	}...)
	c.checkWrites(t)
}

// checkDocumentIgnored serves something that is no document, waits until the cluster says
// so, and sees that nothing else came of it.
func (c *localCluster) checkDocumentIgnored(t *testing.T, api *minimal.Server, raw []byte, said harness.Condition) {
	t.Helper()
	before := c.settle(t)
	api.SetDocument(raw)
	after := c.await(t, "it is told", func(r model.Report) error {
		if err := said(r); err != nil {
			return err
		}
		return c.idle()(r)
	})
	if steps := stepsSince(after, before.State.LastStep); len(steps) > 0 || after.State.Accepted.Digest != before.State.Accepted.Digest {
		t.Errorf("something changed: steps %q\n%s", steps, harness.EventLog(after))
	}
}

func numberReplicas(n int) []byte { return fmt.Appendf(nil, `{"NumberReplicas": %d}`, n) }
