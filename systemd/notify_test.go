package systemd_test

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"ferryman/systemd"
)

// listen acts as systemd's end of the notify socket.
func listen(t *testing.T) func() string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "notify")
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	t.Setenv("NOTIFY_SOCKET", path)
	return func() string {
		t.Helper()
		buf := make([]byte, 4096)
		_ = conn.SetReadDeadline(time.Now().Add(time.Minute))
		n, err := conn.Read(buf)
		if err != nil {
			t.Fatal(err)
		}
		return string(buf[:n])
	}
}

func TestReady(t *testing.T) {
	next := listen(t)
	for range 2 { // the first call must not unset NOTIFY_SOCKET
		if err := systemd.Ready(); err != nil {
			t.Fatal(err)
		}
		if got, want := next(), "READY=1"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestWatchdog(t *testing.T) {
	next := listen(t)
	t.Setenv("WATCHDOG_USEC", "1000")
	t.Setenv("WATCHDOG_PID", strconv.Itoa(os.Getpid()))
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- systemd.Watchdog(ctx, nil) }()
	for range 3 {
		if got, want := next(), "WATCHDOG=1"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
	t.Setenv("WATCHDOG_USEC", "")
	if err := systemd.Watchdog(t.Context(), nil); err != nil { // returns immediately
		t.Errorf("where nothing is watched: %v", err)
	}
}

func TestWatchdogStopsPingingWhenHung(t *testing.T) {
	next := listen(t)
	t.Setenv("WATCHDOG_USEC", "1000")
	t.Setenv("WATCHDOG_PID", strconv.Itoa(os.Getpid()))
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	asked := 0
	alive := func(context.Context) error {
		if asked++; asked == 2 {
			return errors.New("the loop\nstands still")
		}
		return nil
	}
	go func() { done <- systemd.Watchdog(ctx, alive) }()
	for _, want := range []string{"WATCHDOG=1", "STATUS=not responding; the systemd watchdog will kill this process: the loop stands still", "WATCHDOG=1"} {
		if got := next(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// A failed liveness check is retried before the watchdog expires.
func TestWatchdogRetriesASlowCheck(t *testing.T) {
	next := listen(t)
	const within = 8 * time.Second
	t.Setenv("WATCHDOG_USEC", strconv.FormatInt(within.Microseconds(), 10))
	t.Setenv("WATCHDOG_PID", strconv.Itoa(os.Getpid()))
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	late := true
	alive := func(context.Context) error {
		if late {
			late = false
			return errors.New("not yet")
		}
		return nil
	}
	go func() { done <- systemd.Watchdog(ctx, alive) }()
	next()
	began := time.Now()
	if got := next(); got != "WATCHDOG=1" || time.Since(began) > within/4 {
		t.Errorf("got %q after %s, want WATCHDOG=1 in a tenth of %s", got, time.Since(began), within)
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func TestNotificationMessages(t *testing.T) {
	next := listen(t)
	for want, say := range map[string]func() error{
		"STOPPING=1":                  systemd.Stopping,
		"STATUS=a b":                  func() error { return systemd.Say("a\n b") },
		"EXTEND_TIMEOUT_USEC=1500000": func() error { return systemd.Extend(1500 * time.Millisecond) },
	} {
		if err := say(); err != nil {
			t.Fatal(err)
		}
		if got := next(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestNotifyWithoutSystemd(t *testing.T) {
	t.Setenv("NOTIFY_SOCKET", "")
	if err := systemd.Ready(); err != nil {
		t.Errorf("ready without systemd: %v", err)
	}
	t.Setenv("NOTIFY_SOCKET", filepath.Join(t.TempDir(), "gone"))
	if err := systemd.Ready(); err == nil {
		t.Error("ready with a socket that is not there: got nil, want an error")
	}
}
