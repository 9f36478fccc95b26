package apiserver

import (
	"testing"

	"ferryman/internal/unattended"
	"ferryman/model"
)

func TestAnOperatorNamesOnlyOwnRepositories(t *testing.T) {
	with := func(name, source string) model.Document {
		b := &model.BackupPolicy{Repository: model.Repository{Path: "/mnt", Name: name}}
		if source != "" {
			b.Bootstrap = &model.BackupBootstrap{Repository: &model.Repository{Path: "/mnt", Name: source}}
		}
		return model.Document{Backups: b}
	}
	old := with("first", "source")
	for _, tt := range []struct {
		name, source string
		allowed      bool
	}{{"first", "source", true}, {"", "", true}, {"orders.2", "", true}, {"billing", "", false}, {"orders-eu", "", false}, {"first", "billing", false}} {
		if err := new(registry).checkPlaces(caller{}, "orders", &old, with(tt.name, tt.source)); (err == nil) != tt.allowed {
			t.Errorf("%+v: got %v", tt, err)
		}
	}
}

func TestAnOperatorKeepsTheHostsSettings(t *testing.T) {
	old := unattended.Settings{URL: "https://api", Files: map[string][]byte{"dns.key": []byte("key")}}
	asked := unattended.Settings{URL: "https://elsewhere", Files: map[string][]byte{}}
	asked.SetOperators([]model.OperatorKey{"erin:key"})
	if got, err := keepHostSettings(old, asked); err != nil || got.URL != old.URL || len(got.Files) != 2 || len(got.Operators()) != 1 {
		t.Errorf("got %+v, %v", got, err)
	}
	asked.Files["host-update"] = []byte("#!/bin/sh")
	if _, err := keepHostSettings(old, asked); err == nil {
		t.Error("an operator can give root a program")
	}
}
