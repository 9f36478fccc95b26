package packaging_test

import (
	"path/filepath"
	"strings"
	"testing"
)

const denied = "systemd does not let the agent's user control redis-server.service"

// quickStartRefuses imitates a polkit that ignores Ferryman's rule, as that of Ubuntu 22.04 does.
func quickStartRefuses(t *testing.T) {
	t.Helper()
	const ignore = "/etc/polkit-1/rules.d/10-ignore.rules"
	write(t, ignore, "polkit.addRule(function () { return polkit.Result.AUTH_ADMIN; });\n")
	must(t, "chmod", "644", ignore)
	pid := property(t, "redis-server", "MainPID")
	out, ok := run(t, "ferryman", "quickstart", "lab", "--name", "n1", "--address", "10.0.0.1")
	if ok || !strings.Contains(strings.Join(strings.Fields(out), " "), denied) {
		t.Fatalf("quickstart did not refuse the host:\n%s", out)
	}
	must(t, "rm", ignore)
	same(t, "the database after the refusal", property(t, "redis-server", "MainPID"), pid)
	for _, pattern := range []string{"/etc/polkit-1/rules.d/*", "/etc/ferryman/agent.d/*", "/etc/ferryman/database-password"} {
		if left, _ := filepath.Glob(pattern); len(left) > 0 {
			t.Errorf("the refusal has left %v", left)
		}
	}
}

// reviewReportsPermissions removes the polkit rule from a running node, and restores it.
func reviewReportsPermissions(t *testing.T) {
	t.Helper()
	pids := func() string {
		return property(t, "redis-server", "MainPID") + property(t, "ferryman-guard", "MainPID")
	}
	before := pids()
	const check = "ferryman review | grep -e 'does not let' -e 'cannot fence' || echo permitted"
	eventually(t, "permitted", "sh", "-c", check)
	must(t, "rm", "/etc/polkit-1/rules.d/60-ferryman.rules")
	t.Log(eventually(t, denied, "ferryman", "review"))
	must(t, "ferryman", "setup")
	eventually(t, "permitted", "sh", "-c", check)
	out := must(t, "runuser", "-u", "nobody", "--", "ferryman", "check-permissions", "--guard=ferryman-guard", "redis-server")
	if !strings.Contains(out, "the guard cannot fence redis-server.service") {
		t.Errorf("the check as another user than the database's: got %q", out)
	}
	same(t, "the database and the guard after the checks", pids(), before)
}
