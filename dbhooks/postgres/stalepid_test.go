package postgres_test

import (
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
)

func TestStartWithAReusedProcessID(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil).bootstrap()
	bystander := exec.CommandContext(t.Context(), "sleep", "infinity")
	bystander.Dir = n.inData("")
	succeed(t, bystander.Start())
	t.Cleanup(func() { _ = bystander.Wait() })
	threads, err := os.ReadDir("/proc/self/task")
	succeed(t, err)
	threads = slices.DeleteFunc(threads, func(d os.DirEntry) bool { return d.Name() == strconv.Itoa(os.Getpid()) })

	for _, id := range []string{threads[0].Name(), strconv.Itoa(bystander.Process.Pid), "-" + threads[0].Name()} {
		text, err := os.ReadFile(n.inData("postmaster.pid"))
		succeed(t, err)
		n.stopImmediately()
		_, rest, _ := strings.Cut(string(text), "\n")
		n.plantFiles(id+"\n"+rest, "postmaster.pid")
		n.start()
		n.promoteAt(1)
		n.answers("select pg_is_in_recovery()", "f")
	}
}
