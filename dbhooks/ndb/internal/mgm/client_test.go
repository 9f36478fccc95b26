package mgm_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/mgm/fake"
)

func connect(servers ...*fake.Server) *mgm.Client {
	c := &mgm.Client{Timeout: time.Minute}
	for _, s := range servers {
		c.Addrs = append(c.Addrs, s.Addr())
	}
	return c
}

func expect[T any](t *testing.T, want T) func(T, error) {
	return func(got T, err error) {
		t.Helper()
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, %v; want %+v", got, err, want)
		}
	}
}

func expectError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("got error %v; want %v", got, want)
	}
}

func expectUnknownCommand(t *testing.T, got error) {
	t.Helper()
	if refusal, ok := errors.AsType[*mgm.Error](got); !ok || !strings.HasPrefix(refusal.Text, "Unknown command") {
		t.Errorf("got error %v; want a refusal of an unknown command", got)
	}
}

// More keys of mgm.Values.
const keyHostName, keyDataDir, keyDataMemory, keyPortNumber = 5, 7, 112, 300

func TestQueries(t *testing.T) {
	nodes := fake.Cluster(4, 2)
	s := fake.New(t, nodes...)
	c, ctx := connect(s), t.Context()
	memory := []mgm.Memory{{Node: 2, DataUsed: 1 << 20, DataTotal: 1 << 40, IndexUsed: 1 << 16}}
	values := mgm.Values{2: {mgm.KeyNodeID: "2", keyHostName: "db02"}}
	s.Update(func(s *fake.State) { s.Memory, s.Backup, s.Values[2] = memory, 1<<31+7, values })

	expect(t, mgm.Status{Server: s.Addr(), Nodes: nodes})(c.Status(ctx))
	expect(t, memory)(c.Memory(ctx, 1, 2))
	expect(t, uint32(1<<31+7))(c.RunningBackup(ctx))
	expect(t, values)(c.Values(ctx, 2))
}

func TestStopsAndTheirRefusals(t *testing.T) {
	s := fake.New(t, fake.Cluster(4, 2)...) // which fails the test on force or abort
	c, ctx := connect(s), t.Context()
	expectError(t, c.Stop(ctx, 3), nil)
	expectError(t, c.Stop(ctx, 3), mgm.ErrNoContact)
	expectError(t, c.Stop(ctx, 4), mgm.ErrWouldCrash)
	s.Update(func(s *fake.State) { s.Nodes[2].State = mgm.Starting })
	expectError(t, c.Stop(ctx, 1), mgm.ErrBusy)
	s.Reply("stop v2", "stop reply\nresult: 5026-Node shutdown in progress\nstopped: 0\n\n")
	expectError(t, c.Stop(ctx, 1), mgm.ErrBusy)
	s.Reply("stop v2", "stop reply\nstopped: 1\n\n")
	expectError(t, c.Stop(ctx, 1), mgm.ErrOutcomeUnknown)
}

func TestUnknownNodeHasNoGroup(t *testing.T) {
	nodes := fake.Cluster(4, 2)
	nodes[2].State, nodes[3].State = mgm.NoContact, "SOMETHING_NEW"
	status, err := connect(fake.New(t, nodes...)).Status(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if n := status.Nodes; n[2].Group != mgm.NoGroup || n[3].Group != mgm.NoGroup || n[3].State != mgm.Unknown {
		t.Errorf("got %+v", n)
	}
}

func TestCanStop(t *testing.T) {
	for _, test := range []struct {
		node   int // whose state changes
		state  mgm.State
		absent []int
		want   string
	}{
		{2, mgm.Started, nil, ""},
		{2, mgm.ShuttingDown, nil, "data node 2 is SHUTTING_DOWN"},
		{3, mgm.Starting, []int{3}, "data node 3 is STARTING"},
		{3, mgm.Unknown, []int{3}, "data node 3 is UNKNOWN"},
		{3, mgm.NoContact, nil, "data node 3 is NO_CONTACT"},
		{3, mgm.NoContact, []int{3}, ""},
		{2, mgm.NoContact, []int{2}, "only running node of node group 0"},
		{4, mgm.SingleUser, nil, "single user mode"},
	} {
		status := mgm.Status{Nodes: fake.Cluster(4, 2)}
		status.Nodes[test.node-1].State = test.state
		err := status.CanStop(1, test.absent...)
		if (err == nil) != (test.want == "") || err != nil && !strings.Contains(err.Error(), test.want) {
			t.Errorf("%+v: got %v", test, err)
		}
	}
}

func TestQueryFailsOver(t *testing.T) {
	broken, good := fake.New(t), fake.New(t, fake.Cluster(2, 2)...)
	broken.Reply("get status", "node status\nnodes: 1\nnode.1.type: NDB\n")
	c := connect(broken, good)
	for range 2 {
		if status, err := c.Status(t.Context()); err != nil || status.Server != good.Addr() {
			t.Fatalf("got %+v, %v", status, err)
		}
	}
	if n := len(broken.Requests()); n != 1 {
		t.Errorf("the broken server was asked %d times; want once", n)
	}
	good.Reply("get status", "")
	_, err := c.Status(t.Context())
	expectError(t, err, mgm.ErrUnreachable)
}

func TestCommandIsSentOnce(t *testing.T) {
	dead, dying, spare := fake.New(t), fake.New(t), fake.New(t, fake.Cluster(2, 2)...)
	dead.Reply("check connection", "")
	dying.Reply("stop v2", "")
	expectError(t, connect(dead, dying, spare).Stop(t.Context(), 1), mgm.ErrOutcomeUnknown)
	got := []int{len(dead.Requests()), len(dying.Requests()), len(spare.Requests())}
	if !slices.Equal(got, []int{0, 1, 0}) {
		t.Errorf("requests by server: %v", got)
	}
}

func TestCallToHungServerTimesOutOrIsCancelled(t *testing.T) {
	hung := func(context.Context, string, string) (net.Conn, error) {
		conn, _ := net.Pipe()
		return conn, nil
	}
	c := &mgm.Client{Addrs: []string{"a:1", "b:1"}, Timeout: time.Millisecond, Dial: hung}
	expectError(t, c.Stop(t.Context(), 1), mgm.ErrUnreachable)

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	c.Timeout = time.Hour
	_, err := c.Status(ctx)
	expectError(t, err, context.Canceled)
}

func TestArgumentsWithNewlinesOrExcessLengthAreRejected(t *testing.T) {
	s := fake.New(t)
	for _, path := range []string{"a\nforce: 1", strings.Repeat("a", 500)} {
		if err := connect(s).ReloadConfig(t.Context(), path); err == nil {
			t.Errorf("path %.20q was accepted", path)
		}
	}
	if requests := s.Requests(); len(requests) > 0 {
		t.Errorf("the server received %v", requests)
	}
}

func TestRonDBCommands(t *testing.T) {
	s := fake.New(t, fake.Cluster(3, 3)...)
	c, ctx := connect(s), t.Context()
	expectUnknownCommand(t, c.Deactivate(ctx, 3))

	s.Update(func(s *fake.State) { s.RonDB = true })
	expectError(t, c.Deactivate(ctx, 3), nil)
	config, err := c.Config(ctx)
	expect(t, true)(config.Active(3), err)
	s.Update(func(s *fake.State) { expect(t, true)(s.Peer(3).Inactive, nil) })
	expectError(t, c.Activate(ctx, 3), nil)
	s.Update(func(s *fake.State) { expect(t, false)(s.Peer(3).Inactive, nil) })
}

func TestTLS(t *testing.T) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{{127, 0, 0, 1}}}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AddCert(leaf)

	s := fake.New(t, fake.Cluster(2, 2)...)
	c := connect(s)
	c.TLS = &tls.Config{RootCAs: roots}
	expectError(t, c.Stop(t.Context(), 1), mgm.ErrUnreachable) // no fallback to plain text

	s.Update(func(s *fake.State) {
		s.TLS = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
	})
	expectError(t, connect(s).Stop(t.Context(), 1), mgm.ErrTLSRequired)
	expectError(t, c.Stop(t.Context(), 1), nil)
}

// recording is a connection that returns fixed input.
type recording struct {
	net.Conn
	in io.Reader
}

func (r recording) Read(p []byte) (int, error) { return r.in.Read(p) }
func (recording) Write(p []byte) (int, error)  { return len(p), nil }
func (recording) SetDeadline(time.Time) error  { return nil }
func (recording) Close() error                 { return nil }

func FuzzReply(f *testing.F) {
	f.Add("node status\nnodes: 1\nnode.1.type: NDB\nnode.1.status: STARTED\nnode.1.version: 591618\n" +
		"node.1.mysql_version: 0\nnode.1.startphase: 0\nnode.1.dynamic_id: 1\nnode.1.node_group: 0\n" +
		"node.1.connect_count: 0\n\n")
	f.Add("dump events reply\nresult: Ok\nevents: 1\n\nlog event reply\nsource_nodeid=1\nblock=249\n" +
		"page_size_bytes=32768\npages_used=1\npages_total=2\nstarting_node=0\nbackup_id=0\n\n")
	f.Add("get config reply\nresult: Ok\nContent-Length: 80\n\n" +
		"TkRCQ09ORjIAAAAAAAAAAgAAAAAAAAAAAAAAAAAAAAAAAAAAAAAABQAAAAEAAAAGEAAAAgAAAAcAAAAA\n\n")
	f.Add(strings.Repeat("show config reply\n[SYSTEM]\nConfigGenerationNumber=2\n[ndbd]\nNodeId=1\n\n", 5))
	f.Add("check connection reply\nresult: Ok\n\nstop reply\nresult: 5028-No\nsecond line\nstopped: 0\n\n")
	f.Fuzz(func(t *testing.T, reply string) {
		ctx := t.Context()
		c := &mgm.Client{Addrs: []string{"a:1"}, Dial: func(context.Context, string, string) (net.Conn, error) {
			return recording{in: strings.NewReader(reply)}, nil
		}}
		_, _ = c.Memory(ctx)
		_, _ = c.RunningBackup(ctx)
		_, _ = c.Values(ctx, 1)
		_, _ = c.Config(ctx)
		if c.Stop(ctx, 1) == nil && !strings.Contains(reply, "stop reply") {
			t.Error("a stop succeeded without its reply")
		}
		status, _ := c.Status(ctx)
		for _, n := range status.Nodes {
			if n.State == mgm.Started && !strings.Contains(reply, "STARTED") {
				t.Errorf("node %d counts as started", n.ID)
			}
		}
	})
}
