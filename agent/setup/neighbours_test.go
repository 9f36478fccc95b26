package setup

import (
	"os"
	"path/filepath"
	"testing"

	"ferryman/agent/config"
)

func TestNeighbourIsTheUserOfAnotherInstance(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	users := map[config.Instance]string{"": "root", "cache": "60002"}
	for i, name := range users {
		path := filepath.Join(root, dropInFor(i, i.AgentUnit()))
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		} else if err := os.WriteFile(path, []byte("[Service]\nUser="+name+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for i, neighbour := range map[config.Instance]uint32{"": 60002, "cache": 0} {
		for _, uid := range []uint32{0, 60002, 60003} {
			if got := (Host{Root: root, Instance: i}).IsNeighbour(uid); got != (uid == neighbour) {
				t.Errorf("instance %q, uid %d: got %t", i, uid, got)
			}
		}
	}
}
