//go:build bench

package bench

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/dbhooks/demodb"
	"ferryman/test/internal/harness"
)

// writers write unique keys to every instance at once, and record where and when each was
// acknowledged. That reveals data loss, and write downtime independent of how a client finds the
// primary. Each instance has one goroutine, which pauses between writes to leave the CPU to the
// servers.
type writers struct {
	kind   string
	addrs  []string
	writes []writeFunc // by address
	counts []int       // the number of keys used at each address
	cancel context.CancelFunc
	owned  sync.WaitGroup

	mu   sync.Mutex
	all  []harness.Write
	last map[string]error // the result of the last write, by address
}

// writeFunc writes a key once and returns nil when that is acknowledged.
type writeFunc func(ctx context.Context, key string) error

// writePause is the pause after an acknowledged write, and so the resolution of a measured gap.
const writePause = time.Millisecond

// startWriters writes until stop is called or the benchmark ends.
func startWriters(b *testing.B, kind string, addrs []string, open func(addr string) writeFunc) *writers {
	s := &writers{kind: kind, addrs: addrs, counts: make([]int, len(addrs)), last: map[string]error{}}
	for _, addr := range addrs {
		s.writes = append(s.writes, open(addr))
	}
	b.Cleanup(s.stop)
	s.start()
	return s
}

// start begins to write, or continues after stop.
func (s *writers) start() {
	if s.cancel != nil {
		return
	}
	var ctx context.Context
	ctx, s.cancel = context.WithCancel(context.Background())
	for i, addr := range s.addrs {
		s.owned.Go(func() {
			for ; ctx.Err() == nil; s.counts[i]++ {
				w := harness.Write{Key: fmt.Sprintf("%s-%d-%08d", s.kind, i, s.counts[i]), Addr: addr, Began: time.Now()}
				rest := 2 * time.Millisecond
				err := s.writes[i](context.WithoutCancel(ctx), w.Key) // keeps its connection
				s.mu.Lock()
				if s.last[addr] = err; err == nil {
					w.At, rest = time.Now(), writePause
					s.all = append(s.all, w)
				}
				s.mu.Unlock()
				select {
				case <-time.After(rest):
				case <-ctx.Done():
				}
			}
		})
	}
}

func (s *writers) stop() {
	if s.cancel != nil {
		s.cancel()
		s.owned.Wait()
		s.cancel = nil
	}
}

// take returns the writes since the last call, in the order of their acknowledgement.
func (s *writers) take() []harness.Write {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := s.all
	s.all = nil
	slices.SortFunc(all, func(a, b harness.Write) int { return a.At.Compare(b.At) })
	return all
}

// impacts holds the result of each round for one kind of write.
type impacts []harness.Impact

func (d impacts) gaps() (s harness.Series) {
	for _, one := range d {
		s = append(s, one.Gap)
	}
	return s
}

func (d impacts) report(b *testing.B, kind string) {
	b.Helper()
	writes, lost, most := 0, 0, 0
	for _, one := range d {
		writes, lost, most = writes+one.Writes, lost+len(one.Lost), max(most, len(one.Lost))
	}
	d.gaps().Report(b, kind+"-gap")
	b.ReportMetric(float64(lost), "lost-"+kind)
	if lost > 0 {
		over := slices.MaxFunc(d, func(a, b harness.Impact) int { return cmp.Compare(a.LostOver(), b.LostOver()) }).LostOver()
		b.Logf("%s: %d of %d acknowledged writes are lost, at most %d in a round, acknowledged over at most %.0f ms", kind, lost, writes, most, over.Seconds()*1000)
	}
}

// demodbWriter writes to demodb, which acknowledges a write once a replica has it.
func demodbWriter(b *testing.B, addr string) writeFunc {
	client := demodb.Dial(addr)
	b.Cleanup(func() { client.Close() })
	return func(ctx context.Context, key string) error {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		return client.Put(ctx, key, key)
	}
}

// redisWriter writes to Redis, and waits for the given number of replicas. It uses no client
// library, because libraries back off before they reconnect to a failed address.
func redisWriter(replicas int) func(b *testing.B, addr string) writeFunc {
	return func(b *testing.B, addr string) writeFunc {
		l := &inlineConn{addr: addr}
		b.Cleanup(l.hangUp)
		return func(_ context.Context, key string) error {
			_, err := l.ask("SET %s %s", key, key)
			for got := ":0"; err == nil && replicas > 0 && got < fmt.Sprintf(":%d", replicas); {
				got, err = l.ask("WAIT %d 20", replicas)
			}
			return err
		}
	}
}

// inlineConn is a connection that sends Redis inline commands.
type inlineConn struct {
	addr string
	conn net.Conn
	r    *bufio.Reader
}

func (l *inlineConn) ask(format string, args ...any) (answer string, err error) {
	if l.conn == nil {
		if l.conn, err = net.DialTimeout("tcp", l.addr, time.Second); err != nil {
			return "", err
		}
		l.r = bufio.NewReader(l.conn)
	}
	if err = l.conn.SetDeadline(time.Now().Add(time.Second)); err == nil {
		if _, err = fmt.Fprintf(l.conn, format+"\r\n", args...); err == nil {
			answer, err = l.r.ReadString('\n')
		}
	}
	if err != nil {
		l.hangUp()
	} else if answer = strings.TrimSpace(answer); strings.HasPrefix(answer, "-") {
		err = errors.New(answer)
	}
	return answer, err
}

func (l *inlineConn) hangUp() {
	if l.conn != nil {
		l.conn.Close()
		l.conn = nil
	}
}
