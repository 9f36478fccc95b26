package postgres

import (
	"os"
	"path/filepath"
	"testing"

	"ferryman/dbhooks"
)

func TestInterlockPrefersADropIn(t *testing.T) {
	for config, edited := range map[string]bool{
		"include_dir = 'conf.d'\n":                       false,
		"include_dir = 'conf.d'\nrecovery_target = ''\n": true,
		"port = 5432": true,
	} {
		root := t.TempDir()
		writeTree(t, root, map[string]string{
			"etc/postgresql.conf": config, "etc/conf.d/own.conf": "",
			"it's data/" + autoName: "recovery_target = 'immediate'\n",
		})
		host, data := filepath.Join(root, "etc/postgresql.conf"), filepath.Join(root, "it's data")
		e := New(dbhooks.Config{Dir: root, Extra: map[string]string{ConfigFile: host}})
		if !e.setInterlock(data) {
			t.Errorf("%q: the interlock is not in place", config)
		}
		if now, _ := os.ReadFile(host); (string(now) != config) != edited {
			t.Errorf("%q became %q", config, now)
		}
		if err := clearInterlock(data); err != nil || e.interlocked(data) {
			t.Errorf("%q: the interlock was not cleared: %v", config, err)
		}
	}
}
