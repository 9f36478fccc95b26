package info

import (
	"os"
	"strings"
	"testing"
)

// If the binary is installed on the host, the path by which it was started identifies the release.
func TestVersionComesFromReleasePath(t *testing.T) {
	t.Parallel()
	home := t.TempDir()
	if err := os.WriteFile(home+"/release.json", []byte(`{"version":"7-u10"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	for want, executable := range map[string]string{"7-u10": home + "/bin/redis-server", "7.0.15": "/usr/bin/redis-server"} {
		in := Fields{"redis_version": "7.0.15", "process_id": "0", "executable": executable}
		if got := in.Version(); got != want {
			t.Errorf("started as %s: got %s, want %s", executable, got, want)
		}
	}
}

// Redis 8 continues the offset of the loaded AOF, but under a new replication ID.
func TestLoadedDataCountsAsUnmodified(t *testing.T) {
	t.Parallel()
	none := strings.Repeat("0", 40)
	for _, tt := range []struct {
		name, position, followed, received string
		want                               bool
	}{
		{"Redis 7", "0", "1", "0", true},
		{"Redis 8", "50", "1", "0", true},
		{"loaded snapshot that has a replication offset", "50", "50", "0", false},
		{"replica that has received data", "50", "1", "700", false},
	} {
		in := Fields{"role": "slave", "master_replid2": none, "master_repl_offset": tt.position, "slave_repl_offset": tt.followed, "total_net_repl_input_bytes": tt.received}
		if got := in.Untouched(); got != tt.want {
			t.Errorf("%s: got %t, want %t", tt.name, got, tt.want)
		}
	}
}

func TestUnknownInfoFormatIsAnError(t *testing.T) {
	t.Parallel()
	for text, known := range map[string]bool{
		"role:slave\nmaster_replid:a\nmaster_repl_offset:0":   true,
		"role:primary\nmaster_replid:a\nmaster_repl_offset:0": false,
		"role:master\nprimary_replid:a\nmaster_repl_offset:0": false,
		"role:master\nmaster_replid:a\nprimary_repl_offset:0": false,
	} {
		if err := Parse(text).CheckFormat(); (err == nil) != known {
			t.Errorf("%q: got %v", text, err)
		}
	}
}

func TestReplicaOfIdlePrimaryIsNotUntouched(t *testing.T) {
	t.Parallel()
	for link, want := range map[string]bool{"down": true, "up": false} {
		in := Fields{"role": "slave", "master_repl_offset": "0", "master_link_status": link, "master_sync_in_progress": "0"}
		if in.Untouched() != want {
			t.Errorf("link %s: got %v, want %v", link, !want, want)
		}
	}
}
