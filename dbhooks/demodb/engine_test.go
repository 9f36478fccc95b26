package demodb_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/conformance"
	"ferryman/dbhooks/demodb"
	"ferryman/internal/testing/testflag"
)

// TestMain lets the test binary act as a demodb, like the ferryman binary.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "demodb" {
		os.Exit(demodb.Main(context.Background(), os.Args[2:], os.Stdout, os.Stderr))
	}
	testflag.MinParallel(8)
	os.Exit(m.Run())
}

func TestConformance(t *testing.T) { conformance.Run(t, suite(t, newEngine)) }

// Runs the suite against a demodb whose fence stops the server.
func TestConformanceWhenFenceStopsServer(t *testing.T) {
	testflag.Slow(t)
	conformance.Run(t, suite(t, func(cfg dbhooks.Config) dbhooks.Engine {
		cfg.Extra = map[string]string{"fence": "stop"}
		return newEngine(cfg)
	}))
}

func suite(t *testing.T, engine func(dbhooks.Config) dbhooks.Engine) conformance.Suite {
	t.Helper()
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	home := func(version string) string {
		archive := filepath.Join(t.TempDir(), version+".tar.gz")
		if _, err := (demodb.Release{Version: version}).WriteArchive(archive, program); err != nil {
			t.Fatal(err)
		}
		home := filepath.Join(t.TempDir(), version)
		unpack(t, archive, home)
		return home
	}
	s := conformance.Suite{
		New: engine,
		Put: func(ctx context.Context, cfg dbhooks.Config, key, value string) error {
			time.Sleep(time.Millisecond) // or the suite's writers would use every core
			c := demodb.Dial(cfg.Address)
			defer c.Close()
			return c.Put(ctx, key, value)
		},
		Get: func(ctx context.Context, cfg dbhooks.Config, key string) (string, bool, error) {
			c := demodb.Dial(cfg.Address)
			defer c.Close()
			return c.Get(ctx, key)
		},
		SyncReplicas: 1,
		Parameters:   map[string]string{"maxValueBytes": "8192"},
		Refused:      map[string]string{"maxValueBytes": "lots"},
		Fatal:        []map[string]string{{"maxValueBytes": "0"}},
		Slowly: func(c dbhooks.Command) dbhooks.Command {
			c.Exec = append(c.Exec, "--fault", "slowLoad=10ms")
			return c
		},
		Without: map[string]string{"ManyDatabases": "a demodb has one set of keys"},
	}
	if os.Getenv(plantedVariable) == "" {
		s.Home, s.NextHome, s.NextVersion = home("1.0.0"), home("1.1.0"), "1.1.0"
	}
	return s
}
