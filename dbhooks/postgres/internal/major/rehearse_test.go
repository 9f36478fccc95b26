package major

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/model"
)

func TestTablespacesBlockOnlyAnUpgradeTo14(t *testing.T) {
	for _, test := range []struct {
		to                  int
		tablespace, blocked bool
	}{{14, true, true}, {14, false, false}, {15, true, false}} {
		dir := t.TempDir()
		data := filepath.Join(dir, "data")
		links := filepath.Join(data, datadir.TablespaceLinks)
		err := os.MkdirAll(links, 0o700)
		if test.tablespace {
			err = errors.Join(err, os.Symlink(t.TempDir(), filepath.Join(links, "16384")))
		}
		trial := trial{job: &job{Manager: &Manager{data: datadir.New(dbhooks.Config{Dir: dir})}, path: data}}
		trial.Args.Major, trial.plan.To.Major = &model.MajorArgs{}, test.to
		if err := errors.Join(err, trial.checkVolumes(t.Context())); err != nil {
			t.Fatal(err)
		}
		if got := trial.found.Blockers; strings.Contains(strings.Join(got, "\n"), "has tablespaces") != test.blocked {
			t.Errorf("%+v: got the blockers %q", test, got)
		}
	}
}

// The messages are those of check_locale_and_encoding in pg_upgrade 15.
func TestRemedyForARecreatedDatabase(t *testing.T) {
	for message, want := range map[string]string{
		`encodings for database "template1" do not match:  old "LATIN1", new "UTF8"`:       "create template1 again",
		`lc_collate values for database "template1" do not match:  old "C", new "C.UTF-8"`: "create template1 again",
		`locale providers for database "postgres" do not match:  old "icu", new "libc"`:    "create postgres again",
	} {
		output := "Checking for new cluster tablespace directories     ok\n\n" + message + "\nFailure, exiting\n"
		if got := remedyFor(explainFailure(output, t.TempDir())); !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %q, want %q", message, got, want)
		}
	}
}

func TestTooFewHugePages(t *testing.T) {
	for name, test := range map[string]struct {
		mode, size      string
		has             int // the old version needs 100, and the new one 110
		blockers, risks int
	}{
		"enough":                      {"on", "0", 110, 0, 0},
		"required":                    {"on", "0", 109, 1, 0},
		"enough for the old version":  {"try", "0", 100, 0, 1},
		"not used by the old version": {"try", "0", 99, 0, 0},
		"turned off":                  {"off", "0", 100, 0, 0},
		"not of the default size":     {"on", "1048576", 0, 0, 0},
	} {
		settings := map[string]string{"huge_pages": test.mode, "huge_page_size": test.size, "shared_memory_size_in_huge_pages": "110"}
		trial := trial{HugePages: 100}
		trial.checkHugePages(func(name string) string { return settings[name] }, test.has)
		if found := trial.found; len(found.Blockers) != test.blockers || len(found.Risks) != test.risks {
			t.Errorf("%s: got the blockers %q and the risks %q", name, found.Blockers, found.Risks)
		}
	}
}

func TestReserveUsesHugePagesWithoutRequiringThem(t *testing.T) {
	for mode, want := range map[string]string{"on": "try", "try": "try", "off": "off"} {
		settings := map[string]string{"huge_pages": mode, "huge_page_size": "2048", "shared_buffers": "16384"}
		got := reserveSettings(func(name string) (string, error) { return settings[name], nil })
		if settings["huge_pages"] = want; !maps.Equal(got, settings) {
			t.Errorf("with huge_pages %s: got %v, want %v", mode, got, settings)
		}
	}
}
