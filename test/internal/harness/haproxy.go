package harness

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// StartHAProxy runs HAProxy until the test ends.
func StartHAProxy(t *testing.T, configuration string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "haproxy.cfg")
	if err := os.WriteFile(path, []byte(configuration), 0o600); err != nil {
		t.Fatal(err)
	}
	proxy := exec.Command("haproxy", "-q", "-db", "-f", path)
	proxy.Stdout, proxy.Stderr = os.Stderr, os.Stderr
	if err := proxy.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = proxy.Process.Kill(), proxy.Wait() })
}
