package installer_test

import (
	"context"
	"errors"
	"testing"

	"ferryman/agent/config"
	"ferryman/agent/installer"
	"ferryman/model"
)

func TestAPackageOfAnotherInstanceIsNotReplaced(t *testing.T) {
	t.Parallel()
	const debian16 = "/etc/postgresql/16/main/postgresql.conf"
	for name, test := range map[string]struct {
		other              config.Database
		unreadable         error
		installed, refuses bool
	}{
		"same engine":       {other: config.Database{Engine: "postgresql"}, refuses: true},
		"same major":        {other: config.Database{Engine: "postgresql", Program: "/usr/pgsql-15/bin/postgres"}, refuses: true},
		"custom engine":     {other: config.Database{Engine: "exec"}, refuses: true},
		"unknown":           {unreadable: model.ErrRefused, refuses: true},
		"installed version": {other: config.Database{Engine: "postgresql"}, installed: true},
		"other major":       {other: config.Database{Engine: "postgresql", ConfigFile: debian16}},
		"other engine":      {other: config.Database{Engine: "redis"}},
		"witness":           {},
	} {
		h := newHost(t)
		h.write(h.root.Config, "node: {name: n1}\nsource: {file: /nowhere}\ndatabase: {engine: postgresql, address: 'n1:5432'}\n", 0o644)
		h.write(h.root.List, "postgresql-15\n", 0o644)
		h.root.Neighbours = func() ([]config.Config, error) {
			return []config.Config{{Instance: "b", Database: test.other}}, test.unreadable
		}
		h.root.Installed = func(context.Context, string) (string, error) {
			return map[bool]string{false: "15.8", true: "15.9"}[test.installed], nil
		}
		for _, verb := range []installer.Verb{installer.Stage, installer.Switch} {
			err := h.ask(verb, "postgresql/15.9", model.Package{Name: "postgresql-15", Version: "15.9"},
				`{"nodes": 1, "releases": {"postgresql/15.9": {"package": {"name": "postgresql-15", "version": "15.9"}}}}`)
			if test.refuses != errors.Is(err, model.ErrRefused) || !test.refuses && err != nil {
				t.Errorf("%s, %s: got %v", name, verb, err)
			}
		}
	}
}

func TestSplitRequest(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{"stage-1": " stage-1", "b:stage-1": "b stage-1", "..:stage-1": "", ":stage-1": ""} {
		i, request, err := installer.SplitRequest(text)
		if got := string(i) + " " + request; (err != nil) != (want == "") || err == nil && got != want {
			t.Errorf("%s: got %q, %v", text, got, err)
		}
	}
}
