package apiserver

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

func TestAlertsUseExportedMetrics(t *testing.T) {
	t.Parallel()
	s := newSite(t, "orders")
	s.report("orders", healthy())
	exported := s.expect(200, "GET /metrics", viewerToken, "")
	rules, err := os.ReadFile("../configs/ferryman-fleet-alerts.yaml")
	s.check(err)
	for _, name := range regexp.MustCompile(`ferryman_[a-z_]+`).FindAllString(string(rules), -1) {
		if !strings.Contains(exported, "# TYPE "+name+" ") {
			t.Errorf("an alert uses %s, which the server does not export", name)
		}
	}
}

func TestPromtool(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("promtool"); err != nil {
		t.Skip("needs promtool, from Debian's prometheus")
	}
	out, err := exec.Command("promtool", "test", "rules", "../configs/ferryman-fleet-alerts.test.yaml").CombinedOutput()
	if err != nil {
		t.Errorf("promtool: %v\n%s", err, out)
	}
}
