package postgres

import (
	"net"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/testfiles"
	"ferryman/model"
)

// listenAsStartingServer refuses every session as PostgreSQL does before recovery is consistent.
func listenAsStartingServer(t *testing.T) (address string) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	t.Cleanup(func() {
		ln.Close()
		serving.Wait()
	})
	serving.Go(func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			backend := pgproto3.NewBackend(conn, conn)
			first, _ := backend.ReceiveStartupMessage()
			if _, asksForTLS := first.(*pgproto3.SSLRequest); asksForTLS {
				_, _ = conn.Write([]byte("N"))
				_, _ = backend.ReceiveStartupMessage()
			}
			backend.Send(&pgproto3.ErrorResponse{Severity: "FATAL", Code: "57P03", Message: "starting up"})
			_ = backend.Flush()
			conn.Close()
		}
	})
	return ln.Addr().String()
}

func TestStartingStandbyReportsItsRelease(t *testing.T) {
	t.Parallel()
	e := New(dbhooks.Config{Address: listenAsStartingServer(t), Dir: t.TempDir()})
	data, err := e.data.Path()
	if err != nil {
		t.Fatal(err)
	}
	testfiles.Write(t, data, map[string]string{
		control.StandbySignal: "", "postmaster.opts": `postgres "-D" "x" "-c" "ferryman.release=15.8-custom"`,
	})
	var in model.Instance
	e.observe(t.Context(), datadir.State{}, nil, data, &in)
	if in.Version != "15.8-custom" {
		t.Errorf("got version %q (%s), want the name of the release", in.Version, in.Reason)
	}
}
