package assess_test

import (
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/agent/state/ancestry"
	"ferryman/model"
)

// pair is a report of the primary n1 and its synchronous replica n2.
type pair struct {
	model.Report
	primary, replica *model.Instance
}

func newPair() *pair {
	p := &pair{}
	p.State.Primary = model.Primary{Node: "n1", Slot: "db", Epoch: 1, History: "h"}
	p.State.Members = map[model.NodeID]model.Member{}
	p.View.Nodes = map[model.NodeID]model.NodeView{}
	add := func(name string, in model.Instance) *model.Instance {
		in.Running, in.History, in.Position = true, "h", 100
		id, svc := model.NodeID(name), model.Service{Slot: "db", Address: name + ":1"}
		status := model.NodeStatus{Services: []model.ServiceStatus{{Service: svc, Instance: in}}}
		p.State.Members[id] = model.Member{ID: id, Name: name, Services: []model.Service{svc}}
		p.View.Nodes[id] = model.NodeView{Reachable: true, Status: status}
		return &status.Services[0].Instance
	}
	p.primary = add("n1", model.Instance{Writable: true, SyncReplicas: 1, Replicas: []string{"n2:1"}})
	p.replica = add("n2", model.Instance{Streaming: true, Following: "n1:1"})
	return p
}

func (p *pair) lose(id model.NodeID) {
	p.View.Nodes[id] = model.NodeView{Status: p.View.Nodes[id].Status}
}

func TestAssessWrites(t *testing.T) {
	t.Parallel()
	const yes, no, unknown = model.WritesAvailable, model.WritesUnavailable, model.WritesUnknown
	for _, tt := range []struct {
		name   string
		change func(*pair)
		status model.WriteStatus
		text   string
	}{
		{"healthy", func(*pair) {}, yes, "n1"},
		{"crashed", func(p *pair) { *p.primary = model.Instance{LastError: "FATAL: x"} }, no, "FATAL: x"},
		{"a planned restart", func(p *pair) {
			*p.primary, p.State.Steps = model.Instance{}, []model.Step{{Op: model.OpStop, Node: "n1", Rule: model.RuleUpgrade}}
		}, no, "Ferryman is stopping"},
		{"fenced", func(p *pair) { p.primary.Writable = false }, no, "read-only"},
		{"not promoted yet", func(p *pair) {
			p.primary.Writable, p.primary.Reason, p.primary.LastError = false, "in recovery", "FATAL: x"
		}, no, "read-only: in recovery"},
		{"nearly full disk", func(p *pair) { p.primary.Refuses, p.primary.MayAccept = "disk full", true },
			model.WritesUnknown, "may reject writes: disk full"},
		{"read-only default", func(p *pair) { p.primary.ReadOnly = "a setting" }, no, "rejects writes: a setting"},
		{"no free connections", func(p *pair) { p.primary.Saturated = "a limit" }, unknown, "only existing sessions: a limit"},
		{"closed port", func(p *pair) {
			p.View.Nodes["n2"].Status.Services[0].Peers = &model.PeerCheck{Failed: map[string]string{"n1:1": "timeout"}, OnlyStream: "n1:1"}
		}, unknown, "cannot open new connections to it (timeout)"},
		{"failed connection from before a restart", func(p *pair) {
			p.View.Nodes["n2"].Status.Services[0].Peers = &model.PeerCheck{Failed: map[string]string{"n1:1": "refused"}}
		}, yes, "n1"},
		{"full disk", func(p *pair) { p.primary.Refuses = "disk full" }, no, "disk full"},
		{"unobservable", func(p *pair) { p.primary.Unobservable = "login" }, unknown, "login"},
		{"replica down", func(p *pair) { p.replica.Running = false }, no, "0 streaming, 1 required"},
		{"replica not eligible", func(p *pair) { p.primary.SyncOf = []string{"n3:1"} }, no, "0 streaming"},
		{"a wrong name is not the network's fault", func(p *pair) {
			p.primary.SyncOf, p.primary.CommitsStalled = []string{"nobody"}, true
			p.primary.Detail = &model.Detail{Silence: model.Duration(time.Minute)}
			p.View.Nodes["n2"].Status.Services[0].Peers = &model.PeerCheck{Failed: map[string]string{"n1:1": "timeout"}}
		}, no, "names nobody, which is not a member"},
		{"replica stalled", func(p *pair) {
			node := p.View.Nodes["n2"]
			node.StalledSince, node.Contact = time.Unix(100, 0), time.Unix(110, 0)
			p.View.Nodes["n2"] = node
		}, no, "0 streaming"},
		{"replica connected but silent", func(p *pair) { p.primary.CommitsStalled = true }, no, "does not confirm"},
		{"slow link to the replica", func(p *pair) {
			p.primary.CommitDelay, p.primary.SyncOf = model.Duration(4*time.Second), []string{"n1:1", "n2:1"}
		}, unknown, "wait 4s or more for synchronous replicas (n2)"},
		{"replica unreachable", func(p *pair) { p.lose("n2") }, unknown, "synchronous"},
		{"engine lists no replicas", func(p *pair) { p.primary.Replicas = nil }, yes, "n1"},
		{"only a backup streams", func(p *pair) {
			backup := model.Stream{Name: "backup", State: "streaming", Sync: "async"}
			p.primary.Replicas, p.primary.Detail = nil, &model.Detail{Streams: []model.Stream{backup}}
		}, no, "0 streaming"},
		{"primary unreachable", func(p *pair) { p.lose("n1") }, unknown, "unreachable"},
		{"lease expired", func(p *pair) {
			p.lose("n1")
			p.State.Primary.Lease = &model.Lease{Enforced: true, Longest: model.DefaultLeaseTTL}
			p.View.Lease.Quiet = model.Duration(time.Minute)
		}, no, "expired"},
		{"stopped while paused", func(p *pair) {
			p.State.Unmanaged, *p.primary = &model.Hold{}, model.Instance{}
		}, no, "paused"},
		{"promoted while paused", func(p *pair) {
			p.State.Unmanaged, p.primary.Writable, p.replica.Writable = &model.Hold{}, false, true
		}, yes, "n2"},
		{"multi-primary", func(p *pair) { p.State.Primary.Epoch, p.replica.Writable = 0, true }, yes, "n1, n2"},
	} {
		p := newPair()
		tt.change(p)
		if w := assess.Writes(p.Report); w.Status != tt.status || !strings.Contains(w.On+w.Reason, tt.text) {
			t.Errorf("%s: got %+v, want %s and %q", tt.name, w, tt.status, tt.text)
		}
	}
}

func TestLagIsMeasuredAgainstThePrimary(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name   string
		change func(*pair)
		lag    model.Bytes
		known  bool
	}{
		{"stalled stream", func(p *pair) { p.primary.Position += 48 << 20 }, 48 << 20, true},
		{"sampled after the primary", func(p *pair) { p.replica.Position++ }, 0, true},
		{"not replayed", func(p *pair) { p.replica.Detail = &model.Detail{Replayed: 60} }, 40, true},
		{"only an earlier leader saw the primary", func(p *pair) {
			p.State.Head = model.Written{Epoch: p.State.Primary.Epoch, History: p.primary.History, Position: p.primary.Position + 9}
			p.primary.History, p.primary.Position = "", 0
		}, 9, true},
		{"foreign timeline", func(p *pair) { p.replica.History, p.replica.Position = "x", 1 }, 0, false},
	} {
		p := newPair()
		tt.change(p)
		if lag, known := ancestry.Lag(p.Report, p.View.Nodes["n2"].Status.Services[0]); lag != tt.lag || known != tt.known {
			t.Errorf("%s: got %s, %t; want %s, %t", tt.name, lag, known, tt.lag, tt.known)
		}
	}
}
