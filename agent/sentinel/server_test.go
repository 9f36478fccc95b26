package sentinel_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/agent/sentinel"
)

// of returns a three-node topology with the given primary.
func of(primary int) sentinel.Topology {
	t := sentinel.Topology{Name: "mymaster", Epoch: uint64(primary), Until: time.Hour}
	for i := 1; i <= 3; i++ {
		in := sentinel.Instance{ID: fmt.Sprint(i), Address: fmt.Sprintf("n%d.example.com:6379", i)}
		if i == primary {
			t.Primary = in
		} else {
			t.Replicas = append(t.Replicas, in)
		}
		if i == 1 {
			t.Self = in
		} else {
			t.Sentinels = append(t.Sentinels, sentinel.Instance{ID: in.ID, Address: fmt.Sprintf("n%d.example.com:26379", i)})
		}
	}
	return t
}

// serve starts a server on loopback, which ends with the test.
func serve(t *testing.T, cfg sentinel.Config) (s *sentinel.Server, address string) {
	t.Helper()
	if cfg.Clock == nil {
		cfg.Clock = func() time.Duration { return 0 }
	}
	cfg.Log = slog.New(slog.DiscardHandler)
	s = sentinel.New(cfg)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	serving.Go(func() { s.Serve(ctx, ln) })
	t.Cleanup(func() { cancel(); serving.Wait() })
	return s, ln.Addr().String()
}

// inlineClient is a client that types inline commands.
type inlineClient struct {
	t     *testing.T
	conn  net.Conn
	lines *bufio.Reader
}

func dial(t *testing.T, address string) inlineClient {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(20 * time.Second))
	return inlineClient{t, conn, bufio.NewReader(conn)}
}

// expectLines checks that the next lines are the given ones.
func (p inlineClient) expectLines(what string, want ...string) {
	p.t.Helper()
	for _, w := range want {
		got, err := p.lines.ReadString('\n')
		if got = strings.TrimSuffix(got, "\r\n"); got != w || err != nil {
			p.t.Fatalf("%s: got %q, %v; want %q of %q", what, got, err, w, want)
		}
	}
}

// says sends a line and checks the reply.
func (p inlineClient) says(line string, want ...string) {
	p.t.Helper()
	if _, err := io.WriteString(p.conn, line+"\r\n"); err != nil {
		p.t.Fatal(err)
	}
	p.expectLines(line, want...)
}

func TestCommandReplies(t *testing.T) {
	t.Parallel()
	s, address := serve(t, sentinel.Config{})
	p := dial(t, address)
	p.says("sentinel get-master-addr-by-name mymaster", "*-1")
	p.says("sentinel masters", "*0")
	p.says("SENTINEL MASTER mymaster", "-ERR No such master with that name")
	s.Tell(of(2))
	for _, tt := range []struct {
		line string
		want []string
	}{
		{"sentinel get-master-addr-by-name mymaster", []string{"*2", "$14", "n2.example.com", "$4", "6379"}},
		{"sentinel get-master-addr-by-name another", []string{"*-1"}},
		{"sentinel ckquorum mymaster", []string{"+OK 3 usable Sentinels. Quorum and failover authorization can be reached"}},
		{"sentinel ckquorum", []string{"-ERR wrong number of arguments for 'sentinel|ckquorum' command"}},
		{"sentinel", []string{"-ERR wrong number of arguments for 'sentinel' command"}},
		{"sentinel nothing", []string{"-ERR unknown subcommand 'nothing'"}},
		{"ping", []string{"+PONG"}},
		{"ping hello", []string{"$5", "hello"}},
		{"auth secret", []string{"+OK"}},
		{"auth somebody secret", []string{"+OK"}},
		{"auth", []string{"-ERR wrong number of arguments for 'auth' command"}},
		{"client getname", []string{"$-1"}},
		{"client setname app", []string{"+OK"}},
		{"client getname", []string{"$3", "app"}},
		{"client setinfo lib-name mine", []string{"+OK"}},
		{"client setinfo color red", []string{"-ERR Unrecognized option 'color'"}},
		{"client id", []string{":1"}},
		{"client kill all", []string{"-ERR unknown subcommand or wrong arguments for 'client|kill'"}},
		{"role", []string{"*2", "$8", "sentinel", "*1", "$8", "mymaster"}},
		{"command docs", []string{"*0"}},
		{"get key", []string{"-ERR unknown command 'get'"}},
		{"hello 4", []string{"-NOPROTO unsupported protocol version"}},
		{"hello 3 setname", []string{"-ERR Syntax error in HELLO option 'setname'"}},
		{"", nil},
		{"reset", []string{"+RESET"}},
		{"client getname", []string{"$-1"}},
		{"*1\r\n$4\r\nPING", []string{"+PONG"}},
		{"quit", []string{"+OK"}},
	} {
		p.says(tt.line, tt.want...)
	}
	if _, err := p.lines.ReadByte(); err != io.EOF {
		t.Errorf("after quit: got %v, want the end", err)
	}
}

// Only reachable Sentinels are counted, and a replica that is down has the same flags as in Redis.
func TestUnreachableSentinelsAndReplicas(t *testing.T) {
	t.Parallel()
	s, address := serve(t, sentinel.Config{})
	told := of(2)
	told.Sentinels[0].Away, told.Replicas[1].Away = true, true
	s.Tell(told)
	p := dial(t, address)
	p.says("sentinel ckquorum mymaster", "+OK 2 usable Sentinels. Quorum and failover authorization can be reached")
	p.says("sentinel replicas mymaster")
	_ = p.conn.SetReadDeadline(time.Now().Add(20 * time.Second))
	p.says("quit")
	said, err := io.ReadAll(p.lines)
	if n := strings.Count(string(said), "\r\ns_down,slave,disconnected\r\n"); err != nil || n != 1 {
		t.Errorf("%d replicas are down, %v: %q; want one", n, err, said)
	}
}

func TestExcludedReplicasAreNotAnnounced(t *testing.T) {
	t.Parallel()
	s, address := serve(t, sentinel.Config{})
	topology := of(1)
	topology.Replicas[0].Tags.NoLoadBalance, topology.Replicas[1].Superseded = true, true
	s.Tell(topology)
	dial(t, address).says("sentinel replicas mymaster", "*0")
}
