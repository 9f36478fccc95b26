package servers

import (
	"os"
	"path/filepath"
	"testing"

	"ferryman/agent/config"
)

func TestSingleClusterServerChoosesAWritableStateDirectory(t *testing.T) {
	t.Parallel()
	used, absent := t.TempDir(), filepath.Join(t.TempDir(), "absent")
	if err := os.WriteFile(filepath.Join(used, "api-server.state.json"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct{ fileDir, dataDir, want string }{
		{used, used, used + "/api-server.state.json"},
		{used, "/data", used + "/api-server.state.json"},
		{absent, "/data", "/data/api-server.d.yaml.state.json"},
		{absent, absent, "/unit/api-server.d.yaml.state.json"},
	} {
		cfg := config.APIServer{File: filepath.Join(test.fileDir, "d.yaml"), DataDir: test.dataDir}
		if got := serverConfig(cfg, "/unit").State; got != test.want {
			t.Errorf("%+v: got %s", test, got)
		}
	}
}
