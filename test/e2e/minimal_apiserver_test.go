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
	least, most int // running hosts since the last takeCounts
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
	// The marker stops the host regardless of the agent's exit status.
	if err := os.WriteFile(filepath.Join(m.process.Base, name, "stop"), nil, 0o600); err != nil {
		return err
	}
	return syscall.Kill(pid, syscall.SIGTERM)
}

// count samples the number of running hosts until ctx is done.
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

// sample counts under the lock, so that a count taken before takeCounts is not attributed to the
// next period.
func (m *minimalHosts) sample() {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := len(m.Running())
	m.least, m.most = min(m.least, n), max(m.most, n)
}

// takeCounts returns the minimum and maximum number of running hosts since the last call.
func (m *minimalHosts) takeCounts() (least, most int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	least, most = m.least, m.most
	m.least, m.most = 1<<30, 0
	return least, most
}

// The minimal api-server keeps no state: on each call it counts the running hosts, and starts or
// stops arbitrary ones. The number of hosts must still stay between the old and new size.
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
	c.Doc.Database.Version = demodb.DefaultVersion // used if the desired state names none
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
			t.Errorf("%d to %d hosts ran, want %d to %d; requests: %v\n%s", l, u, least, most, api.Requests(), harness.EventLog(r))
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
			c.await(t, "the lost node is replaced", func(r model.Report) error {
				if _, ok := r.State.Members[victim.ID]; ok {
					return fmt.Errorf("%s is still a member", victim.Name)
				}
				return nil
			})
			phase(t, 2, 3)
			c.awaitWrites(t)
		}},
		{"the primary's host is replaced automatically", func(t *testing.T) {
			c.await(t, "failover is automatic", func(r model.Report) error {
				if l := r.State.Primary.Lease; l == nil || !l.Enforced {
					return errors.New("automatic failover is not active yet")
				}
				return nil
			})
			r := c.settle(t)
			c.killHost(t, r.State.Members[r.State.Primary.Node].Name)
			c.await(t, "the lost node is replaced", func(now model.Report) error {
				if _, ok := now.State.Members[r.State.Primary.Node]; ok {
					return errors.New("the primary that was killed is still a member")
				}
				return nil
			})
			phase(t, 2, 3)
			c.awaitWrites(t)
		}},
		{"scale from three to four nodes", func(t *testing.T) {
			api.SetDocument(numberReplicas(4))
			c.Doc.Nodes, c.Doc.Generation = 4, 2
			phase(t, 3, 4)
			c.awaitWrites(t)
		}},
		{"scale from four to two nodes", func(t *testing.T) {
			api.SetDocument(numberReplicas(2))
			c.Doc.Nodes, c.Doc.Generation = 2, 3
			phase(t, 2, 4)
			c.awaitWrites(t)
		}},
		{"a malformed desired state", func(t *testing.T) {
			c.checkDocumentIgnored(t, api, []byte("\x00{nodes: [garbage"), func(r model.Report) error {
				if r.State.Refused == nil {
					return errors.New("the desired state has not been refused")
				}
				return nil
			})
		}},
		{"an oversized desired state", func(t *testing.T) {
			large := append(numberReplicas(3), slices.Repeat([]byte(" "), 1<<20)...)
			c.checkDocumentIgnored(t, api, large, func(r model.Report) error {
				for _, w := range r.Decision.Waits {
					if w.Code == "source" {
						return nil
					}
				}
				return errors.New("no wait reports that the desired state cannot be fetched")
			})
		}},
		{"a valid desired state afterwards", func(t *testing.T) {
			api.SetDocument([]byte("generation: 9\nnodes: 2\n"))
			c.Doc.Generation = 9
			phase(t, 2, 2)
		}},
	}...)
	c.checkWrites(t)
}

// checkDocumentIgnored serves an invalid desired state, waits until the cluster reports it, and
// checks that nothing else has changed.
func (c *localCluster) checkDocumentIgnored(t *testing.T, api *minimal.Server, raw []byte, reported harness.Condition) {
	t.Helper()
	before := c.settle(t)
	api.SetDocument(raw)
	after := c.await(t, "the cluster reports the invalid desired state", func(r model.Report) error {
		if err := reported(r); err != nil {
			return err
		}
		return c.idle()(r)
	})
	if steps := stepsSince(after, before.State.LastStep); len(steps) > 0 || after.State.Accepted.Digest != before.State.Accepted.Digest {
		t.Errorf("something changed: steps %q\n%s", steps, harness.EventLog(after))
	}
}

func numberReplicas(n int) []byte { return fmt.Appendf(nil, `{"NumberReplicas": %d}`, n) }
