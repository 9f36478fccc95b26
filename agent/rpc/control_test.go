package rpc_test

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/agent/rpc"
	"ferryman/model"
)

func listen(t *testing.T) net.Listener {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return ln
}

const neighbourUID = 60002

func (*backend) IsNeighbour(uid uint32) bool { return uid == neighbourUID }

// serveControl serves a backend on a socket and returns its path.
func serveControl(t *testing.T, b *backend) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "control.sock")
	ln, err := rpc.ListenControl(path)
	if err != nil {
		t.Fatal(err)
	}
	run(t, rpc.NewControlServer(b, discard()), ln)
	return path
}

func dialControl(t *testing.T, path string) *rpc.ControlClient {
	t.Helper()
	c, err := rpc.DialControl(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func TestControlSocketDeliversRequests(t *testing.T) {
	t.Parallel()
	b := newBackend()
	var got model.Request
	b.request = func(_ context.Context, r model.Request) error {
		got = r
		if r.Kind == model.RequestAbort {
			return rpc.NotLeader{}
		}
		return nil
	}
	path := serveControl(t, b)
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	if mode := info.Mode().Perm(); mode != 0o660 {
		t.Errorf("mode of the socket = %04o, want 0660", mode)
	}
	c, ctx := dialControl(t, path), testContext(t)

	if r, err := c.Report(ctx); err != nil || r.State.Cluster != "orders" {
		t.Errorf("Report: %+v, %v", r, err)
	}
	if l, err := c.Local(ctx); err != nil || l.Status.Name != "n1" {
		t.Errorf("Local: %+v, %v", l, err)
	}
	if d, err := c.Debug(ctx); err != nil || d.Raft["term"] != "7" || d.Goroutines != "goroutine 1" {
		t.Errorf("Debug: %+v, %v", d, err)
	}
	if s, err := c.Token(ctx, rpc.TokenRequest{TTL: model.Duration(time.Hour)}); err != nil || s != "token for 1h0m0s" {
		t.Errorf("Token: %q, %v", s, err)
	}
	stop := rpc.StopRequest{Reason: "disk", For: model.Duration(time.Minute)}
	if err := c.Stop(ctx, stop); err != nil || len(b.stopped) != 1 || b.stopped[0] != stop {
		t.Errorf("Stop: %v, %+v", err, b.stopped)
	}
	if err := c.Discard(ctx, rpc.DiscardRequest{Paths: []string{"/a"}}); !errors.Is(err, model.ErrInvalid) || !strings.Contains(err.Error(), `"/a"`) {
		t.Errorf("Discard: %v, want it refused with the path", err)
	}
	// The caller's identity comes from the kernel.
	if err := c.Request(ctx, model.Request{Kind: model.RequestPause, By: "somebody else"}); err != nil {
		t.Fatal(err)
	}
	if me, err := user.Current(); err == nil && got.By != me.Username {
		t.Errorf("request by %q, want %q", got.By, me.Username)
	}
	if err := c.Request(ctx, model.Request{Kind: model.RequestAbort}); !errors.Is(err, model.ErrNotLeader) {
		t.Errorf("got %v, want ErrNotLeader", err)
	}
	var out struct{}
	if err := c.InvokeControl(ctx, "/ferryman.Peer/RemoveServer", "id1", &out); !errors.Is(err, model.ErrUnsupported) {
		t.Errorf("a peer's call on the control socket: %v, want ErrUnsupported", err)
	}
}

func TestControlAccessByUserAndGroup(t *testing.T) {
	t.Parallel()
	const self, group = 500, 600
	for name, c := range map[string]struct {
		uid, gid uint32
		groups   []uint32
		want     bool
	}{
		"root":                       {0, 0, nil, true},
		"the agent's user":           {self, 1, nil, true},
		"the primary group":          {1000, group, nil, true},
		"a supplementary group":      {1000, 1000, []uint32{4, group}, true},
		"somebody":                   {1000, 1000, []uint32{4, 27}, false},
		"UID equals the allowed GID": {group, 1000, []uint32{self}, false},
	} {
		if got := rpc.MayControl(c.uid, c.gid, c.groups, self, group); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

func TestMissingOrStaleControlSocket(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "control.sock")
	_, err := dialControl(t, path).Report(testContext(t))
	if !errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), path) || !strings.Contains(err.Error(), "no agent is running on this host") {
		t.Errorf("no socket: %v", err)
	}

	// Leave a stale socket, as a killed agent does.
	ln, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	ln.(*net.UnixListener).SetUnlinkOnClose(false)
	ln.Close()
	if _, err := dialControl(t, path).Report(testContext(t)); !errors.Is(err, syscall.ECONNREFUSED) || !strings.Contains(err.Error(), "is no longer running") {
		t.Errorf("left behind: %v", err)
	}
	ln, err = rpc.ListenControl(path)
	if err != nil {
		t.Fatalf("listen over a stale socket: %v", err)
	}
	defer ln.Close()
	if _, err := rpc.ListenControl(path); !errors.Is(err, model.ErrConflict) {
		t.Errorf("a second agent: %v, want ErrConflict", err)
	}
}

func TestListenControlKeepsOtherFiles(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "control.sock")
	if err := os.WriteFile(path, []byte("precious"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := rpc.ListenControl(path); err == nil {
		t.Error("listened over a file")
	}
	if b, err := os.ReadFile(path); err != nil || string(b) != "precious" {
		t.Errorf("the file is %q, %v", b, err)
	}
}

// TestControlAsAnotherUser re-executes itself as an authorized and as an unauthorized user.
func TestControlAsAnotherUser(t *testing.T) {
	if path := os.Getenv("FERRYMAN_TEST_SOCKET"); path != "" {
		if _, err := dialControl(t, path).Report(testContext(t)); err != nil {
			t.Fatal(err)
		}
		return
	}
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only root can be another user; scripts/lab/test runs this")
	}
	dir, err := os.MkdirTemp("", "control")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	binary := filepath.Join(dir, "test")
	if b, err := os.ReadFile(os.Args[0]); err != nil {
		t.Fatal(err)
	} else if err := os.WriteFile(binary, b, 0o755); err != nil {
		t.Fatal(err)
	}
	b := newBackend()
	path := filepath.Join(dir, "control.sock")
	ln, err := rpc.ListenControl(path)
	if err != nil {
		t.Fatal(err)
	}
	run(t, rpc.NewControlServer(b, discard()), ln)
	const group = 60123
	for _, err := range []error{os.Chmod(dir, 0o755), os.Chown(path, 0, group)} {
		if err != nil {
			t.Fatal(err)
		}
	}
	as := func(uid, gid uint32, groups ...uint32) error {
		cmd := exec.Command(binary, "-test.run=^TestControlAsAnotherUser$")
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "FERRYMAN_TEST_SOCKET="+path)
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: gid, Groups: groups}}
		out, err := cmd.CombinedOutput()
		t.Logf("as %d:%d %v: %v\n%s", uid, gid, groups, err, out)
		return err
	}
	if err := as(60001, 60001); err == nil {
		t.Error("a user without the group passed the socket's mode")
	}
	if err := as(60001, group); err != nil {
		t.Error("the group was refused")
	}
	if err := as(60001, 60001, group); err != nil {
		t.Error("the supplementary group was refused")
	}
	if err := as(neighbourUID, group); err == nil {
		t.Error("the user of another cluster's database was admitted")
	}
	// Even if the socket is world-writable, peer credentials decide.
	if err := os.Chmod(path, 0o666); err != nil {
		t.Fatal(err)
	}
	calls := b.count()
	if err := as(60001, 60001); err == nil || b.count() != calls {
		t.Error("a user without the group passed the credentials")
	}
}

func TestControlClientWaitsForAnElection(t *testing.T) {
	t.Parallel()
	election := make(chan error, 3)
	election <- context.DeadlineExceeded // the call to the lost leader
	election <- model.ErrUnavailable
	election <- rpc.NotLeader{}
	close(election)
	b := newBackend()
	b.report = func(context.Context) error { return <-election }
	b.request = func(context.Context, model.Request) error {
		if len(election) > 0 {
			return rpc.NotLeader{}
		}
		return nil
	}
	c := dialControl(t, serveControl(t, b))
	c.AwaitLeader = true
	if err := c.Request(testContext(t), model.Request{Kind: model.RequestFreeze}); err != nil {
		t.Errorf("during an election: %v", err)
	}
}

func TestControlClientGivesUpWaiting(t *testing.T) {
	t.Parallel()
	b := newBackend()
	b.report = func(context.Context) error { return rpc.NotLeader{} }
	leaderless, absent := dialControl(t, serveControl(t, b)), dialControl(t, filepath.Join(t.TempDir(), "none"))
	leaderless.AwaitLeader, absent.AwaitLeader = true, true
	ctx := testContext(t)
	if _, err := absent.Report(ctx); !errors.Is(err, fs.ErrNotExist) || ctx.Err() != nil {
		t.Errorf("without an agent: got %v, want an immediate failure", err)
	}
	if _, err := leaderless.ReportNow(ctx); !errors.Is(err, model.ErrNotLeader) || ctx.Err() != nil {
		t.Errorf("ReportNow: got %v, want an immediate failure", err)
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if _, err := leaderless.Report(ctx); !errors.Is(err, model.ErrNotLeader) {
		t.Errorf("without a quorum: got %v, want the cause instead of the deadline", err)
	}
}
