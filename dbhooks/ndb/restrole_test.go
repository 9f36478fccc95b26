package ndb

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

func TestRESTRoleNeedsConsent(t *testing.T) {
	t.Parallel()
	off, rondis := params{"RequireTls": "false"}, "Rondis has no authentication"
	database := func(management, data, rest params) model.Database {
		return model.Database{Version: "26.02.19", Roles: map[string]model.RoleSpec{
			RoleManagement: {Parameters: &management}, RoleData: {Parameters: &data}, RoleREST: {Count: 1, Parameters: &rest},
		}}
	}
	existing := func(tls bool, deployed params) model.State {
		return model.State{Topology: &model.Topology{TLS: tls},
			Complete: map[model.Part]model.Goal{model.PartDatabase: {Target: database(deployed, deployed, nil).Target()}}}
	}
	for name, tt := range map[string]struct {
		state                  model.State
		management, data, rest params
		want                   string
	}{
		"a new cluster":                      {want: "set RequireTls"},
		"a new cluster without TLS":          {management: off, data: off},
		"a new cluster with an older agent":  {state: model.State{Format: model.FormatRonDB - 1}},
		"a cluster that never had TLS":       {state: existing(false, nil)},
		"a cluster with TLS":                 {state: existing(true, nil), want: "set RequireTls"},
		"TLS is turned off for one role":     {state: existing(true, nil), data: off, want: "set RequireTls"},
		"TLS is turned off at the same time": {state: existing(true, nil), management: off, data: off, want: "off first"},
		"TLS has been turned off":            {state: existing(true, off), management: off, data: off},
		"Rondis":                             {data: off, rest: params{"Rondis.Enable": "true"}, want: rondis},
		"Rondis in a JSON object":            {data: off, rest: params{"Rondis": `{"Enable": true}`}, want: rondis},
		"Rondis is off":                      {data: off, rest: params{"Rondis.Enable": "false"}},
		"Rondis on the loopback interface":   {data: off, rest: params{"Rondis.Enable": "true", "Rondis.ServerIP": "127.0.0.1"}},
		"Rondis with consent":                {data: off, rest: params{"Rondis": `{"Enable": true}`, rondisConsent: "true"}},
	} {
		t.Run(name, func(t *testing.T) {
			errs := RonDBDescriptor().CheckRoles(tt.state, database(tt.management, tt.data, tt.rest))
			expectError(t, errors.Join(errs...), tt.want)
		})
	}
}

func TestRESTServerDoesNotGetTheConsentToRondis(t *testing.T) {
	t.Parallel()
	c := newFakeCluster(t, product.RonDB, 185)
	c.running = false
	must(t, c.WriteRecord(workdir.SettingsFile, local.Settings{
		Parameters: params{"rest/Rondis.Enable": "true", "rest/" + rondisConsent: "true"}}))
	command, err := c.engine.Command(t.Context(), c.release("24.10.1", "rdrs2", "ndb_mgmd"))
	must(t, err)
	if text, _ := os.ReadFile(command.Exec[slices.Index(command.Exec, "--config")+1]); strings.Contains(string(text), "Insecure") ||
		!strings.Contains(string(text), "Rondis") {
		t.Errorf("got the configuration %s", text)
	}
}

func TestProbePortFollowsTheRelease(t *testing.T) {
	for version, want := range map[string]bool{
		"24.10.15": false, "25.10.18": false, "25.10.19": true, "26.02.10": false, "26.02.11": true, "26.04.1": false, "26.05.0": true,
	} {
		if hasProbePort(version) != want {
			t.Errorf("%s: got %t", version, !want)
		}
	}
}
