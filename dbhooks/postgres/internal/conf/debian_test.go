package conf

import (
	"testing"
)

func TestDebianLogFile(t *testing.T) {
	t.Parallel()
	for config, want := range map[string]string{
		"/etc/postgresql/15/a-b/postgresql.conf": "/var/log/postgresql/postgresql-15-a-b.log",
		"/var/lib/pgsql/15/data/postgresql.conf": "",
	} {
		if got := DebianLogFile(config); got != want {
			t.Errorf("debianLogFile(%q) = %q, want %q", config, got, want)
		}
	}
}
