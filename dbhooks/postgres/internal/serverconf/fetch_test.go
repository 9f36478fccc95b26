package serverconf

import (
	"os/exec"
	"testing"

	"ferryman/dbhooks/postgres/internal/subprocess"
)

func TestRestoreCommandIsExpandedAsByPostgreSQL(t *testing.T) {
	word := commandWord(`cp '/a b/%f' "%p" $1 %r %%f %x`)
	got, err := exec.Command(subprocess.Shell, "-c", "printf %s "+word, "sh", "F", "P", "R").Output()
	if want := `cp '/a b/F' "P" $1 R %f %x`; err != nil || string(got) != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}
