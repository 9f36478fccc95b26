package postgres

import (
	"os"
	"path/filepath"
	"testing"

	"ferryman/dbhooks"
)

// After a migration, pg_ctl still finds Patroni's postgresql.conf, which clears recovery_target.
func TestInterlockCoversEveryConfiguration(t *testing.T) {
	data, etc := t.TempDir(), t.TempDir()
	host := filepath.Join(t.TempDir(), "postgresql.conf")
	configs := map[string]string{
		host:                                   "hba_file = '" + etc + "/pg_hba.conf'\n",
		filepath.Join(etc, "postgresql.conf"):  "recovery_target = ''\n",
		filepath.Join(data, "postgresql.conf"): "",
	}
	for path, text := range configs {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	e := New(dbhooks.Config{Dir: t.TempDir(), Extra: map[string]string{ConfigFile: host}})
	if !e.setInterlock(data) {
		t.Fatal("the interlock was not set")
	}
	for path := range configs {
		if all, err := settingsWith(path, data); err != nil || all[interlockSetting] != interlockValue {
			t.Errorf("%s permits a manual start: %v, %v", path, all, err)
		}
	}
}
