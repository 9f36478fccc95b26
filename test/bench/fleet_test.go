//go:build bench

package bench

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	bolt "go.etcd.io/bbolt"

	"ferryman/apiserver/fleet"
	"ferryman/apiserver/fleetstore"
	"ferryman/internal/host/port"
	"ferryman/internal/wait"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// BenchmarkFleet measures two api-server processes, serving 40 and 400 clusters over TLS, with a
// full day of stored history. Each simulated leader does what an agent does: it holds a long poll,
// lists its hosts every 2 seconds and reports every 30 seconds, or every 2 seconds in one cluster
// of twenty. A viewer follows the stream, opens a cluster every 2 seconds and scrapes the metrics
// every 15. Each iteration is 30 seconds; run it with -benchtime=2x.
func BenchmarkFleet(b *testing.B) {
	program := harness.BuildAgent(b, "0.1.0")
	servers := []*fleetServer{{n: 40}, {n: 400}}
	for _, s := range servers {
		address := port.Free()
		s.b, s.dir, s.url = b, b.TempDir(), "https://"+address
		s.prepare(s.n, address)
		s.pid = s.start(program, address)
	}
	ctx, cancel := context.WithCancel(b.Context())
	var workers sync.WaitGroup
	defer workers.Wait()
	defer cancel()
	for _, s := range servers {
		s.load(ctx, &workers, s.n)
	}
	time.Sleep(rampUp + 2*time.Second)
	for _, s := range servers {
		s.sample()
		s.before = s.peak
		s.requests.Store(0)
	}
	began := time.Now()
	for b.Loop() {
		for range 30 {
			time.Sleep(time.Second)
			for _, s := range servers {
				s.sample()
			}
		}
	}
	took := time.Since(began)
	for _, s := range servers {
		s.summarize(ctx, took)
	}
	report, _ := json.Marshal(agedReport("size")) // cannot fail
	b.ReportMetric(float64(len(report))/1e3, "kB-report")
	b.ReportMetric(0, "ns/op")
}

// rampUp is the time in which the leaders connect.
const rampUp = 15 * time.Second

// fleetServer is an api-server under load.
type fleetServer struct {
	b        *testing.B
	dir, url string
	trust    *tls.Config
	requests atomic.Int64

	n, pid       int
	before, peak usage
}

func clusterName(i int) string { return fmt.Sprintf("cluster-%03d", i) }

func (s *fleetServer) check(err error) {
	s.b.Helper()
	if err != nil {
		s.b.Fatal(err)
	}
}

func (s *fleetServer) write(name string, content []byte) {
	path := filepath.Join(s.dir, name)
	s.check(errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, content, 0o600)))
}

// prepare writes the server's files. Each cluster's token is its name.
func (s *fleetServer) prepare(n int, address string) {
	donor := httptest.NewTLSServer(nil) // only for its certificate
	defer donor.Close()
	cert := donor.TLS.Certificates[0]
	key, err := x509.MarshalPKCS8PrivateKey(cert.PrivateKey)
	s.check(err)
	s.trust = &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "example.com"}
	s.trust.RootCAs.AddCert(donor.Certificate())
	s.write("cert", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Certificate[0]}))
	s.write("key", pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))
	s.write("viewer", []byte("viewer"))
	s.write("api-server.yaml", fmt.Appendf(nil, "listen: %s\nclusters: {dir: clusters, tokens_dir: tokens}\n"+
		"data_dir: .\nviewer: {token_file: viewer}\ntls: {cert: cert, key: key}\nlog: {level: error}\n", address))
	for i := range n {
		s.write("clusters/"+clusterName(i)+".yaml", []byte("generation: 1\nnodes: 3\n"))
		s.write("tokens/"+clusterName(i)+".token", []byte(clusterName(i)))
	}
	s.fillStore(n)
}

// fillStore gives one cluster a full history, and copies that to the others.
func (s *fleetServer) fillStore(n int) {
	path, first, now := filepath.Join(s.dir, "fleet.db"), clusterName(0), time.Now()
	store, err := fleetstore.Open(path)
	s.check(err)
	for age := fleet.SampleRetention; age > 0; age -= 30 * time.Second {
		store.PutSample(first, fleet.Sample{Time: now.Add(-age), LagBytes: map[string]int64{"n2": 4096, "n3": 8192}})
		if age%(6*time.Hour) == 0 {
			s.check(store.Flush())
		}
	}
	for seq := range uint64(fleet.MaxEvents) {
		store.PutEvent(first, sampleEvent(seq, now.Add(-time.Hour)))
	}
	s.check(store.Close())
	db, err := bolt.Open(path, 0o600, &bolt.Options{NoSync: true})
	s.check(err)
	for i := 1; i < n; i++ {
		s.check(db.Update(func(tx *bolt.Tx) error {
			copied, err := tx.CreateBucket([]byte(clusterName(i)))
			if err != nil {
				return err
			}
			copied.FillPercent = 0.9
			original := tx.Bucket([]byte(first))
			return errors.Join(original.ForEach(copied.Put), copied.SetSequence(original.Sequence()))
		}))
	}
	s.check(errors.Join(db.Sync(), db.Close()))
}

func sampleEvent(seq uint64, at time.Time) model.Event {
	return model.Event{Seq: seq, Time: at, Kind: "passage", Code: model.EventNodeUpdateCompleted,
		Node: "4d45fd9adbbe727a", NodeName: "n2", Epoch: 3, Text: "n2 was updated to release " + rand.Text() + " in 4.2s"}
}

// agedReport returns the report of a three-node cluster whose event log and step history are full.
func agedReport(name string) model.Report {
	now := time.Now()
	r := model.Report{Time: now, View: model.View{Self: "n2", Nodes: map[model.NodeID]model.NodeView{}},
		State: model.State{Cluster: name + "-1", Members: map[model.NodeID]model.Member{},
			Primary: model.Primary{Node: "n1", Slot: "db", Epoch: 3}}}
	var outcomes []model.Outcome
	for i := range uint64(256) {
		at := now.Add(time.Duration(i) * time.Millisecond)
		outcome := model.Outcome{Step: i, Status: model.StatusDone, Began: at, Ended: at,
			Result: model.Result{Position: i << 20, History: rand.Text()}}
		outcomes, r.State.LastEvent = append(outcomes, outcome), 2000+i
		r.State.Events = append(r.State.Events, sampleEvent(r.State.LastEvent, at))
		r.State.Steps = append(r.State.Steps, model.Step{ID: i, Op: model.OpVerify, Node: "n2", Service: "db",
			Since: at, Rule: model.RuleUpgrade, Args: model.Args{Version: "15.8"}, Outcome: &outcome})
	}
	for _, id := range []model.NodeID{"n1", "n2", "n3"} {
		in := model.Instance{Running: true, Healthy: true, Version: "15.8", History: "h", Position: 1 << 30,
			Role: model.RoleReplica}
		if id == "n1" {
			in.Role, in.Writable = model.RolePrimary, true
		}
		r.State.Members[id] = model.Member{ID: id, Name: string(id)}
		r.View.Nodes[id] = model.NodeView{Known: true, Reachable: true, Status: model.NodeStatus{Outcomes: outcomes[:32],
			Services: []model.ServiceStatus{{Slot: "db", Engine: "postgresql", Instance: in}}}}
	}
	return r
}

// client returns a function that sends requests over connections of its own, and returns the
// response's header and undecoded body.
func (s *fleetServer) client(ctx context.Context, token string) func(request, etag string, body []byte) (http.Header, []byte) {
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: s.trust}}
	s.b.Cleanup(client.CloseIdleConnections)
	return func(request, etag string, body []byte) (header http.Header, raw []byte) {
		method, path, _ := strings.Cut(request, " ")
		r, _ := http.NewRequestWithContext(ctx, method, s.url+path, bytes.NewReader(body)) // the URL is valid
		r.Header = http.Header{"Authorization": {"Bearer " + token}, "If-None-Match": {etag}, "Accept-Encoding": {"gzip"}}
		response, err := client.Do(r)
		if err == nil {
			defer response.Body.Close()
			header = response.Header
			if raw, err = io.ReadAll(response.Body); response.StatusCode >= 400 {
				err = errors.New(response.Status)
			}
		}
		if s.requests.Add(1); err != nil && ctx.Err() == nil {
			s.b.Errorf("%s: %v", request, err)
			<-ctx.Done()
		}
		return header, raw
	}
}

// load starts the leaders and the viewer.
func (s *fleetServer) load(ctx context.Context, workers *sync.WaitGroup, n int) {
	every := func(interval, first time.Duration, f func()) {
		workers.Go(func() {
			for wait.Sleep(ctx, first); ctx.Err() == nil; {
				next := time.Now().Add(interval)
				f()
				wait.Sleep(ctx, time.Until(next))
			}
		})
	}
	for i := range n {
		name, etag, interval := clusterName(i), "", 30*time.Second
		send, base, r := s.client(ctx, name), " /clusters/"+name, agedReport(name)
		offset, busy := rampUp*time.Duration(i)/time.Duration(n), i%20 == 0
		if busy {
			interval = 2 * time.Second
		}
		every(0, offset, func() {
			header, _ := send("GET"+base+"/desired_state?wait=30s", etag, nil)
			etag = header.Get("ETag")
		})
		every(2*time.Second, offset, func() { send("GET"+base+"/current_hosts", "", nil) })
		every(interval, offset, func() {
			if r.Time = time.Now(); busy {
				r.State.LastEvent++
				r.State.Events = append(r.State.Events[1:], sampleEvent(r.State.LastEvent, r.Time))
			}
			raw, _ := json.Marshal(r) // cannot fail
			send("POST"+base+"/status", "", raw)
		})
	}
	view, opened := s.client(ctx, "viewer"), 0
	every(0, 0, func() { view("GET "+fleet.PathStream, "", nil) })
	every(15*time.Second, 0, func() { view("GET /metrics", "", nil) })
	every(2*time.Second, 0, func() {
		opened++
		for _, part := range []string{"", "/events", "/history"} {
			view("GET "+fleet.PathClusters+"/"+clusterName(opened%n)+part, "", nil)
		}
	})
}

// start runs the server until the benchmark ends, and returns its process ID.
func (s *fleetServer) start(program, address string) int {
	server := exec.Command(program, "api-server", "--config", "api-server.yaml")
	server.Dir, server.Stderr, server.Env = s.dir, os.Stderr, []string{} // no GOGC or GOMEMLIMIT
	s.check(server.Start())
	s.b.Cleanup(func() { s.check(errors.Join(server.Process.Signal(syscall.SIGTERM), server.Wait())) })
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		conn, err := tls.Dial("tcp", address, s.trust)
		if err == nil || time.Since(began) > time.Minute {
			s.check(err)
			conn.Close()
			return server.Process.Pid
		}
	}
}

// sample records the server's CPU time and its highest use of memory.
func (s *fleetServer) sample() {
	now, err := usageOf(s.pid)
	s.check(err)
	s.peak = usage{cpu: now.cpu, rss: max(s.peak.rss, now.rss), anon: max(s.peak.anon, now.anon)}
}

// summarize checks that all clusters are healthy, and reports the figures.
func (s *fleetServer) summarize(ctx context.Context, took time.Duration) {
	_, packed := s.client(ctx, "viewer")("GET "+fleet.PathClusters, "", nil)
	unpacked, err := gzip.NewReader(bytes.NewReader(packed))
	s.check(err)
	var all fleet.Fleet
	s.check(json.NewDecoder(unpacked).Decode(&all))
	if len(all.Clusters) != s.n || all.Clusters[0].Health != fleet.HealthOK || len(all.Problems) > 0 {
		s.b.Fatalf("the server has %d clusters, the worst %+v, and the problems %v",
			len(all.Clusters), all.Clusters[0], all.Problems)
	}
	store, err := os.Stat(filepath.Join(s.dir, "fleet.db"))
	s.check(err)
	for unit, value := range map[string]float64{
		"%core":       100 * (s.peak.cpu - s.before.cpu).Seconds() / took.Seconds(),
		"MB-resident": float64(s.peak.rss) / 1e6, "MB-anonymous": float64(s.peak.anon) / 1e6,
		"MB-store": float64(store.Size()) / 1e6, "kB-list": float64(len(packed)) / 1e3,
		"requests/s": float64(s.requests.Load()) / took.Seconds(),
	} {
		s.b.ReportMetric(value, fmt.Sprintf("%d:%s", s.n, unit))
	}
}
