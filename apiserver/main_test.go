package apiserver_test

import (
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/internal/testing/testflag"
	"ferryman/model"
)

// The "headless" mode simulates a process whose main thread has exited. It must run in init, where
// the goroutine is still locked to the main thread.
func init() {
	if len(os.Args) == 2 && os.Args[1] == "headless" {
		go func() {
			time.Sleep(time.Hour)
			os.Exit(0)
		}()
		syscall.RawSyscall(syscall.SYS_EXIT, 0, 0, 0)
	}
}

// TestMain lets the test binary act as the agents that the process provisioner starts.
func TestMain(m *testing.M) {
	switch os.Getenv("APISERVER_TEST_AGENT") {
	case "obedient":
		os.Exit(agent(false))
	case "stubborn":
		os.Exit(agent(true))
	}
	if len(os.Args) == 3 && os.Args[1] == "database" {
		time.Sleep(time.Hour)
		os.Exit(0)
	}
	testflag.MinParallel(8)
	os.Exit(m.Run())
}

// agent starts a "database" that outlives it, records each start in the file "starts", and exits
// according to the signal that it receives.
func agent(stubborn bool) int {
	dir, err := os.Getwd()
	if err != nil {
		return 1
	}
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGUSR1, syscall.SIGUSR2)
	if _, err := os.Stat("database.pid"); err != nil {
		database := exec.Command(os.Args[0], "database", filepath.Join(dir, "data"))
		database.Dir, database.Env, database.SysProcAttr = "/", []string{}, &syscall.SysProcAttr{Setsid: true}
		if err := database.Start(); err != nil {
			return 1
		}
		if err := os.WriteFile("database.pid", fmt.Appendln(nil, database.Process.Pid), 0o600); err != nil {
			return 1
		}
	}
	starts, err := os.OpenFile("starts", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return 1
	}
	fmt.Fprintln(starts, strings.Join(os.Args[1:], " "))
	starts.Close()
	for {
		switch <-signals {
		case syscall.SIGUSR1:
			return model.ExitRestart
		case syscall.SIGUSR2:
			return model.ExitStay
		default:
			if !stubborn {
				return 0
			}
		}
	}
}

// eventually polls until ok returns true.
func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	deadline := time.Now().Add(20 * time.Second)
	for !ok() {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting: %s", what)
		}
		time.Sleep(5 * time.Millisecond)
	}
}
