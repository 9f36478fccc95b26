package changes

import (
	"context"
	"slices"
	"testing"

	"ferryman/agent/rpc"
	"ferryman/dbhooks/builtin"
	"ferryman/model"
)

// installedPackages answers for the agents. A node without an entry gives no answer.
type installedPackages map[model.NodeID]string

func (p installedPackages) Preflight(_ context.Context, req rpc.PreflightRequest) (model.Result, error) {
	if version, known := p[req.Node]; known {
		return model.Result{Installed: version}, nil
	}
	return model.Result{}, model.ErrInvalid
}

func TestOtherVersionsOfInstalledPackage(t *testing.T) {
	for name, tt := range map[string]struct {
		installed installedPackages
		running   string
		want      []string
	}{
		"the same":                    {installedPackages{"n2": "15.18-1"}, "15.18", nil},
		"upgraded, but not restarted": {installedPackages{"n2": "15.20-1"}, "15.18", []string{"n2 has 15.20-1"}},
		"another build":               {installedPackages{"n2": "15.18-2"}, "15.18", []string{"n2 has 15.18-2"}},
		"no answer":                   {nil, "15.18", nil},
		"no answer, upgraded":         {nil, "15.20", []string{"n2 runs 15.20"}},
	} {
		var r model.Report
		r.State.Members = map[model.NodeID]model.Member{"n2": {ID: "n2", Name: "n2"}, "w": {ID: "w", Name: "w", Witness: true}}
		r.View.Nodes = map[model.NodeID]model.NodeView{"n2": {Reachable: true, Status: model.NodeStatus{
			Services: []model.ServiceStatus{{Instance: model.Instance{Version: tt.running}}},
		}}}
		got := otherVersions(t.Context(), tt.installed, r, model.Package{Name: "postgresql-15", Version: "15.18-1"})
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func TestServerPackageOfAProvisionedHost(t *testing.T) {
	list := append(slices.Clone(builtin.Resolve("postgresql").ExtensionPackages), "postgresql-15", "postgresql-[12][0-9]")
	if got := serverPackages(list, "postgresql"); !slices.Equal(got, []string{"postgresql-15"}) {
		t.Errorf("got %q", got)
	}
}
