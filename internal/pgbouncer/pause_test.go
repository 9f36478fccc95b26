package pgbouncer

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"log/slog"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"ferryman/internal/wait"
	"ferryman/model"
)

// slowServer speaks just enough of PostgreSQL's protocol for PgBouncer. Its logins and queries are
// so slow that a pool with many clients grows for seconds.
func slowServer(ctx context.Context, conn net.Conn, config *tls.Config) {
	defer conn.Close()
	if _, err := pgproto3.NewBackend(conn, conn).ReceiveStartupMessage(); err != nil { // asks for TLS
		return
	}
	_, _ = conn.Write([]byte("S"))
	conn = tls.Server(conn, config)
	b := pgproto3.NewBackend(conn, conn)
	if _, err := b.ReceiveStartupMessage(); err != nil {
		return
	}
	wait.Sleep(ctx, 100*time.Millisecond)
	b.Send(&pgproto3.AuthenticationOk{})
	b.Send(&pgproto3.ParameterStatus{Name: "server_version", Value: "17"})
	for ready := true; ; {
		if ready {
			b.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
			_ = b.Flush() // Receive fails too
		}
		m, err := b.Receive()
		if err != nil {
			return
		}
		switch ready = true; m.(type) {
		case *pgproto3.Query:
			wait.Sleep(ctx, 30*time.Millisecond)
		case *pgproto3.Sync: // the lookup of a role
			b.Send(&pgproto3.DataRow{Values: [][]byte{[]byte("shop"), []byte("secret")}})
		default:
			ready = false
			continue
		}
		b.Send(&pgproto3.CommandComplete{CommandTag: []byte("SELECT 1")})
	}
}

// newDirective returns a directive for a pooler on a free port, without its server.
func newDirective(t *testing.T) (Directive, tls.Certificate) {
	example := httptest.NewTLSServer(nil) // for its certificate and a free port
	example.Close()
	pair := example.TLS.Certificates[0]
	key, _ := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: pair.Certificate[0]})
	file := filepath.Join(t.TempDir(), "server.pem")
	if err := os.WriteFile(file, append(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), certificate...), 0o600); err != nil {
		t.Fatal(err)
	}
	return Directive{Listen: "127.0.0.1", Port: example.Listener.Addr().(*net.TCPAddr).Port,
		Rules: "host all all all md5", Role: "ferryman", CertificateFile: file, CAs: string(certificate),
		MaxWait: model.Duration(time.Minute), PauseFor: model.Duration(time.Minute), Current: true}, pair
}

// startSlowServer returns a directive for its pooler.
func startSlowServer(t *testing.T, tasks *sync.WaitGroup) Directive {
	d, pair := newDirective(t)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	context.AfterFunc(t.Context(), func() { listener.Close() })
	tasks.Go(func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			tasks.Go(func() { slowServer(t.Context(), conn, &tls.Config{Certificates: []tls.Certificate{pair}}) })
		}
	})
	d.Target, d.Members = listener.Addr().String(), []string{listener.Addr().String()}
	return d
}

func TestPauseInterruptsNoLogin(t *testing.T) {
	if _, _, err := Find(t.Context()); err != nil || os.Getuid() == 0 {
		t.Skipf("this test needs PgBouncer, which does not run as root (%v)", err)
	}
	var tasks sync.WaitGroup
	d, k := startSlowServer(t, &tasks), &keeper{dir: t.TempDir(), log: slog.New(slog.DiscardHandler)}
	t.Cleanup(tasks.Wait)
	defer k.stop()
	direct := func(pause int64) {
		for d.Pause = pause; ; {
			if status := k.follow(t.Context(), &d); !status.Running {
				t.Fatal(status.Problem)
			} else if status.Drained == pause {
				return
			}
		}
	}
	direct(0)
	var conns []*pgconn.PgConn
	for range 40 {
		conn, err := pgconn.Connect(t.Context(), fmt.Sprintf("host=127.0.0.1 port=%d user=shop password=secret sslmode=disable", d.Port))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(t.Context())
		conns = append(conns, conn)
	}
	ask := func(conn *pgconn.PgConn) {
		if err := conn.Exec(t.Context(), "select").Close(); err != nil {
			t.Error(err)
		}
	}
	for pause := range int64(2) {
		ctx, cancel := context.WithCancel(t.Context())
		var clients sync.WaitGroup
		for _, conn := range conns[1:] {
			clients.Go(func() {
				for ctx.Err() == nil && !t.Failed() {
					ask(conn)
				}
			})
		}
		for k.follow(ctx, &d).Waiting == 0 && !t.Failed() {
		}
		d.CAs += "\n" // a reload
		direct(0)
		direct(pause + 1)
		direct(0)
		ask(conns[0]) // while the first login after the pause is in progress
		cancel()
		clients.Wait()
	}
	settings, err := k.process.run(t.Context(), k.dir, "SHOW CONFIG")
	for _, s := range settings {
		if s["key"] == "default_pool_size" && s.number("value") < k.evenShare(d)*4/5 || err != nil {
			t.Errorf("the pools have the size %s, want most of %d", s["value"], k.evenShare(d))
		}
	}
}
