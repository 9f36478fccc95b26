package main

import (
	"os"
	"path/filepath"
	"testing"

	"ferryman/agent/guard"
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
	for _, want := range []string{"first", "second"} { // with and without the agent
		if cfg, _, err := loadConfigInUse(run, path); err != nil || cfg.Node.Name != want {
			t.Errorf("configuration in use: got %q, %v; want %s", cfg.Node.Name, err, want)
		}
		running.Close()
	}
	write("agent.d/typo.yaml", "databse: {}\n")
	if cfg, invalid, err := loadConfigOrLast(run, path); err != nil || invalid == nil || cfg.Node.Name != "first" {
		t.Errorf("with a mistake: got %q, %v, %v; want first and the mistake", cfg.Node.Name, invalid, err)
	}
}
