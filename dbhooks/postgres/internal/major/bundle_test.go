package major

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
)

// newNode returns an upgrade whose old data directory has the given files, each containing the
// node's name.
func newNode(t *testing.T, name string, files ...string) datadir.Upgrade {
	t.Helper()
	u := datadir.Upgrade{Here: datadir.Volumes{{Dir: t.TempDir()}}, New: datadir.Volumes{{Dir: filepath.Join(t.TempDir(), "new")}}}
	writeFiles(t, u.Here.Data(), name, append(files, "pg_tblspc/.keep")...)
	return u
}

func writeFiles(t *testing.T, dir, content string, names ...string) {
	t.Helper()
	for _, name := range names {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(content), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
}

func TestBundleUnpacksOnlyOnAMatchingStandby(t *testing.T) {
	tables := []string{"base/5/100", "base/5/200_init", "base/5/100_vm", "base/5/200"} // a standby may lack the last two
	primary := newNode(t, "primary", tables...)
	writeFiles(t, primary.New.Data(), "converted", "base/5/1259", controlName, "postgresql.auto.conf", "pg_replslot/capture/state")
	for _, name := range tables {
		if err := os.Link(filepath.Join(primary.Here.Data(), name), filepath.Join(primary.New.Data(), name)); err != nil {
			t.Fatal(err)
		}
	}
	err := saveBundle(primary, "checkpoint 1")
	bundle, unread := os.ReadFile(bundlePath(primary))
	if err = errors.Join(err, unread); err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct {
		name, origin string
		has          []string
		bundle       []byte
		refusal      string
	}{
		{"a standby", "checkpoint 1", tables[:2], bundle, ""},
		{"another checkpoint", "checkpoint 0", tables, bundle, "but this node has those of checkpoint 0"},
		{"a missing table", "checkpoint 1", tables[1:], bundle, "no such file"},
		{"an interrupted transfer", "checkpoint 1", tables, bundle[:len(bundle)-20], "EOF"},
	} {
		t.Run(test.name, func(t *testing.T) {
			replica := newNode(t, "replica", test.has...)
			data := replica.New.Data()
			err := errors.Join(replica.New.Create(), unpackBundle(bytes.NewReader(test.bundle), replica, test.origin))
			if test.refusal != "" {
				if err == nil || !strings.Contains(err.Error(), test.refusal) || fsutil.HasAny(data, controlName) {
					t.Fatalf("got %v, want %q and no control file", err, test.refusal)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			for name, want := range map[string]string{"base/5/100": "replica", "base/5/1259": "converted", controlName: "converted",
				"base/5/200": "", "postgresql.auto.conf": "", "pg_replslot/capture/state": ""} {
				if got, _ := os.ReadFile(filepath.Join(data, name)); string(got) != want {
					t.Errorf("%s has %q, want %q", name, got, want)
				}
			}
		})
	}
}
