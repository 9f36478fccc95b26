package servers

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/agent/config"
	"ferryman/agent/guard"
	"ferryman/dbhooks"
)

func TestDatabaseStartsWithTheLastValidConfiguration(t *testing.T) {
	etc, run := t.TempDir(), t.TempDir()
	path := filepath.Join(etc, "agent.yaml")
	write := func(name, text string) {
		t.Helper()
		name = filepath.Join(etc, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("agent.yaml", "node: {address: '127.0.0.1:7440'}\ndatabase: {engine: demodb, address: '127.0.0.1:5000'}\n"+
		"source: {file: /etc/ferryman/desired.yaml}\ndata_dir: "+run+"\n")
	write("agent.d/name.yaml", "node: {name: first}\n")
	write("agent.d/typo.yaml", "databse: {}\n")
	if _, _, err := loadConfigOrLast(run, path); err == nil {
		t.Fatal("an invalid configuration without a copy was accepted")
	}
	write("agent.d/typo.yaml", "{}\n")
	for range 2 { // the second start replaces the copy
		if err := saveLastConfig(run, path); err != nil {
			t.Fatal(err)
		}
	}
	write("agent.d/name.yaml", "node: {name: second}\n")
	if cfg, invalid, err := loadConfigOrLast(run, path); err != nil || invalid != nil || cfg.Node.Name != "second" {
		t.Errorf("with valid files: got %q, %v, %v; want second", cfg.Node.Name, invalid, err)
	}
	running, err := guard.MarkAgentRunning(run)
	if err != nil {
		t.Fatal(err)
	}
	inUse := func(when, want string) config.Config {
		t.Helper()
		cfg, _, err := loadConfigInUse(run, path)
		if err != nil || cfg.Node.Name != want {
			t.Fatalf("configuration in use %s: got %q, %v; want %s", when, cfg.Node.Name, err, want)
		}
		return cfg
	}
	loaded := inUse("beside the agent", "first")
	for _, step := range []struct {
		paused bool
		want   string
	}{{true, "second"}, {false, "first"}} {
		if err := dbhooks.WriteClusterInfo(loaded.All()[0].DataDir, dbhooks.ClusterInfo{Paused: step.paused}); err != nil {
			t.Fatal(err)
		}
		inUse("during and after a pause", step.want)
	}
	running.Close()
	inUse("without the agent", "second")

	for edit, want := range map[string]string{
		"log: {level: debug}":            "<nil>",
		"database: {data_dir: /srv/new}": "have changed",
		"databse: {}":                    "is invalid",
	} {
		write("agent.d/typo.yaml", edit)
		if got := fmt.Sprint(checkConfigFiles(path, loaded)); !strings.Contains(got, want) {
			t.Errorf("after adding %q: got %s, want %q", edit, got, want)
		}
	}
	write("agent.d/typo.yaml", "databse: {}\n")
	if cfg, invalid, err := loadConfigOrLast(run, path); err != nil || invalid == nil || cfg.Node.Name != "first" {
		t.Errorf("with a mistake: got %q, %v, %v; want first and the mistake", cfg.Node.Name, invalid, err)
	}
}
