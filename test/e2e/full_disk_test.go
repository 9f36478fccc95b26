//go:build e2e

package e2e

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// The agent, its Raft log and the database share one file system. When that fills up on the
// primary, the cluster fails over automatically. The node recovers once space is freed.
func TestFullDiskCausesFailover(t *testing.T) {
	t.Parallel()
	if os.Getenv("FERRYMAN_OWN_NETWORK") == "" {
		t.Skip("mounts a small file system, as root; scripts/lab/test runs it")
	}
	c, rec := startRecordedWith(t, realRedis(t), model.DefaultLeaseTTL.Std(), keepLostHosts, openRedis(true))
	host := harness.Replicas(c.awaitFailoverReady(t))[0]
	c.killHost(t, host)
	disk := c.mountSmallDisk(t, host)
	c.startHost(t, host)
	c.awaitFailoverReady(t)
	c.submit(t, model.Request{Kind: model.RequestSwitchover, Node: host, By: "a test"})
	c.await(t, host+" is the primary", harness.PrimaryIs(host))
	before, at := c.awaitFailoverReady(t), time.Now()

	full := filepath.Join(disk, "full")
	fillDisk(t, full)
	after := c.await(t, "another primary", func(r model.Report) error {
		fillDisk(t, full) // take any space that was freed
		if r.State.Primary.Epoch == before.State.Primary.Epoch {
			return errors.New("the primary has not changed")
		}
		return rec.WroteSince(r.State.Primary.Since)
	})
	t.Logf("%s has replaced %s; no write was acknowledged for %s", harness.PrimaryHost(after), host, rec.Gap(at).Round(time.Millisecond))
	if err := os.Remove(full); err != nil {
		t.Fatal(err)
	}
	c.awaitFailoverReady(t)
	verifyWrites(t, rec, c)
}

// mountSmallDisk moves a host's directory to a small tmpfs until the test ends.
func (c *localCluster) mountSmallDisk(t *testing.T, host string) string {
	t.Helper()
	dir, saved := c.hostDir(host), t.TempDir()
	move := func(from, to string) {
		t.Helper()
		if out, err := exec.Command("cp", "-a", from, to).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	move(dir+"/.", saved)
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=128m"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Cluster.Processes().Kill(context.WithoutCancel(t.Context()), host); err != nil {
			t.Fatal(err)
		}
		out := filepath.Join(dir, "agent.log")
		move(out, saved)
		if err := syscall.Unmount(dir, syscall.MNT_DETACH); err != nil {
			t.Fatal(err)
		}
		move(filepath.Join(saved, "agent.log"), out)
	})
	move(saved+"/.", dir)
	return dir
}

// fillDisk appends to a file until its file system is full.
func fillDisk(t *testing.T, path string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for size := 1 << 20; size > 0; {
		if _, err := f.Write(make([]byte, size)); errors.Is(err, syscall.ENOSPC) {
			size /= 2
		} else if err != nil {
			t.Fatal(err)
		}
	}
}
