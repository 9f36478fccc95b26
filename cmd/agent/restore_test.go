package main

import (
	"strings"
	"testing"
	"time"

	"ferryman"
)

func TestParseTarget(t *testing.T) {
	t.Parallel()
	now := time.Date(2027, 1, 15, 12, 0, 0, 0, time.UTC)
	catalog := ferryman.Catalog{Backups: []ferryman.Backup{{ID: "20270110-020000F"}}}
	for text, want := range map[string]ferryman.RestoreTarget{
		"Latest":           {},
		"20270110-020000F": {Backup: "20270110-020000F"},
		"backup:unlisted":  {Backup: "unlisted"},
		"16/B374D848":      {Position: 0x16_B374D848},
		"1/3000060":        {Position: 0x1_03000060},
		"10m ago":          {Time: now.Add(-10 * time.Minute)},
	} {
		if got, err := parseTarget(text, catalog, now); err != nil || got != want {
			t.Errorf("%q: got %+v, %v; want %+v", text, got, err, want)
		}
	}
	// None of these may be taken for "latest", which is the zero target.
	for _, text := range []string{" ", "backup:", "0/00000000", "12/25", "20270111-020000F", "0001-01-01 00:00 UTC"} {
		if got, err := parseTarget(text, catalog, now); err == nil {
			t.Errorf("%q: got %+v, want an error", text, got)
		}
	}
}

func TestStandbyClusterListsNoBackups(t *testing.T) {
	t.Parallel()
	r := ferryman.Report{State: ferryman.State{
		Accepted: &ferryman.Accepted{Document: ferryman.Document{Backups: &ferryman.BackupPolicy{}}},
		Backups:  &ferryman.BackupState{}, Standby: &ferryman.StandbyState{},
	}}
	if _, err := findCatalog(r.State, false); err == nil || !strings.Contains(err.Error(), "on the source cluster") {
		t.Errorf("got %v, want a refusal that points to the source cluster", err)
	}
}
