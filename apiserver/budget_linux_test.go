package apiserver

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/agent/source"
)

// underMemoryCap repeats the test in a process that dies once it has grown by size bytes. It
// reports whether this is that process.
func underMemoryCap(t *testing.T, size uint64) bool {
	if info, _ := debug.ReadBuildInfo(); slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		return true // the detector's own memory would count
	}
	if os.Getenv("APISERVER_TEST_CAPPED") == "" {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), "APISERVER_TEST_CAPPED=1")
		if out, err := child.CombinedOutput(); err != nil {
			t.Errorf("%v: %.2000s", err, out)
		}
		return false
	}
	status, err := os.ReadFile("/proc/self/status")
	_, data, _ := strings.Cut(string(status), "VmData:")
	var kilobytes uint64
	if _, _ = fmt.Sscan(data, &kilobytes); err == nil {
		size += kilobytes << 10
		err = syscall.Setrlimit(syscall.RLIMIT_DATA, &syscall.Rlimit{Cur: size, Max: size})
	}
	if err != nil {
		t.Fatal(err)
	}
	return true
}

func TestLargeUploadsShareOneBudget(t *testing.T) {
	if !underMemoryCap(t, 384<<20) {
		return
	}
	names := []string{"a", "b", "c", "d", "e", "f"}
	s := newSite(t, names...)
	server := httptest.NewServer(s.mux)
	t.Cleanup(server.Close)
	// upload begins a reply that never ends, and returns the first status: 100 if it is read.
	var open []net.Conn
	closeAll := func() {
		for _, conn := range open {
			conn.Close()
		}
	}
	defer closeAll()
	upload := func(cluster, length string) (status int) {
		s.registry.get(cluster).relay.add(&relayed{Ticket: "t"})
		conn, err := net.Dial("tcp", server.Listener.Addr().String())
		s.check(err)
		open = append(open, conn)
		s.check(conn.SetDeadline(time.Now().Add(bodyTimeout / 2)))
		fmt.Fprintf(conn, "POST /clusters/%s/calls/t HTTP/1.1\r\nHost: api\r\nAuthorization: Bearer %[1]s-secret\r\n"+
			"Expect: 100-continue\r\n%s\r\n\r\n", cluster, length)
		_, err = fmt.Fscanf(conn, "HTTP/1.1 %d", &status)
		s.check(err)
		if status == http.StatusContinue && strings.HasPrefix(length, "Content") {
			_, err = io.CopyN(conn, zeros{}, maxReply-1)
			s.check(err)
		}
		return status
	}
	lengths := []string{fmt.Sprint("Content-Length: ", maxReply), "Transfer-Encoding: chunked"}
	var accepted []string
	for _, name := range names {
		for i := range 32 {
			if status := upload(name, lengths[i%2]); status == http.StatusContinue {
				accepted = append(accepted, name)
			} else if status != http.StatusServiceUnavailable {
				t.Fatalf("got status %d", status)
			}
		}
		if name == "a" { // neither another cluster nor this one is locked out
			s.report("a", healthy())
			s.report("b", healthy())
		}
	}
	if !slices.Equal(accepted, names[:totalBudget/maxReply]) {
		t.Errorf("the server has accepted replies of %v", accepted)
	}
	for _, route := range []string{"POST /clusters/b/status", "POST /clusters/b/desired_hosts", "POST /clusters/b/leaderless",
		"GET /clusters/b/status", "GET /api/v1/clusters/b", "GET /api/v1/clusters/b/events"} {
		if w := s.do(route, "b-secret", "{}"); w.Code != http.StatusServiceUnavailable || w.Header().Get(source.HeaderNoEffect) == "" {
			t.Errorf("%s: got %d without a budget", route, w.Code)
		}
	}
	closeAll()
	server.Close()
	if s.budget.total != 0 || len(s.budget.byToken) != 0 {
		t.Errorf("%d bytes are still reserved", s.budget.total)
	}
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) { return len(p), nil }

func TestStartRemovesTheFilesOfKilledWrites(t *testing.T) {
	t.Parallel()
	s := newSite(t, "orders")
	s.check(os.MkdirAll(s.path("hosts/setups"), 0o700))
	const random = "4611686018427387904"
	stays := map[string]bool{"clusters/.orders.yaml" + random: false, "tokens/.new.token" + random: false,
		"hosts/setups/.new.json" + random: false, "clusters/.orders.yaml.swp": true, "clusters/.orders.yaml20270105": true}
	for name := range stays {
		s.write(name, "secret")
	}
	s.start(s.fleetConfig())
	for name, want := range stays {
		if _, err := os.Stat(s.path(name)); (err == nil) != want {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
