package setup

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/agent/config"
)

func TestServicesWithRolesStartAtBootInOrder(t *testing.T) {
	t.Parallel()
	root := image(t, map[string]string{
		"etc/group":                           "ferryman:x:999:mysql\n",
		"usr/lib/systemd/system/ndb@.service": "[Service]\nUser=mysql\nExecStart=/bin/true\n",
	})
	cfg := config.Default()
	cfg.Database = config.Database{}
	for _, tier := range []string{"data", "management"} {
		cfg.Services = append(cfg.Services, config.Database{
			Engine: "ndb", Tier: tier, Slot: tier, DataDir: "/srv/" + tier,
			Supervisor: config.SupervisorSystemd, Unit: "ndb@" + tier,
		})
	}
	if err := (Host{Root: root, Out: io.Discard}).Apply(cfg, DefaultConfig); err != nil {
		t.Fatal(err)
	}
	for unit, want := range map[string]string{
		"multi-user.target":      "\nWants=ndb@data.service ndb@management.service\n",
		"ndb@data.service":       "\n[Unit]\nAfter=ndb@management.service\n",
		"ndb@management.service": "\nGroup=ferryman\n",
	} {
		if raw, err := os.ReadFile(filepath.Join(root, dropInOf(unit))); !strings.Contains(string(raw), want) {
			t.Errorf("%s: got\n%s%v\nwant %q", unit, raw, err, want)
		}
	}
}
