package changes

import (
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent/source"
	"ferryman/apiserver/fleet"
	"ferryman/cmd/agent/internal/contexts"
	"ferryman/internal/unattended"
	"ferryman/model"
)

func TestReplacementOfAStoppedClusterStarts(t *testing.T) {
	k := clusterCreator{name: "orders", fromBackups: true}
	text, _, err := k.desiredState(unattended.Progress{ID: "orders-1",
		Desired: "nodes: 3\nstopped: true\ndatabase: {engine: postgresql}\nbackups: {repository: {path: /b}}\n"})
	if err != nil {
		t.Fatal(err)
	}
	if doc, err := source.Parse([]byte(text), ""); err != nil || doc.Stopped {
		t.Errorf("got %v for\n%s", err, text)
	}
}

func TestReplacementKeepsTheOperators(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	bob := model.OperatorKey("bob:" + strings.Repeat("A", 43))
	for _, fromBackups := range []bool{false, true} {
		k := clusterCreator{fromBackups: fromBackups}
		s, err := k.hostSettings(unattended.Progress{Operators: []model.OperatorKey{bob}})
		if keys := s.Operators(); err != nil || len(keys) == 0 || bob.In(keys) != fromBackups {
			t.Errorf("with --from-backups=%t: got %v, %v", fromBackups, keys, err)
		}
	}
}

func TestReplacementNeedsConsentToLostWrites(t *testing.T) {
	archived := time.Date(2030, 5, 4, 3, 2, 1, 0, time.UTC)
	report, err := json.Marshal(model.Report{Time: archived.Add(time.Minute), State: model.State{
		Accepted: &model.Accepted{Document: model.Document{Backups: &model.BackupPolicy{Repository: model.Repository{Path: "/b"}}}},
		Backups:  &model.BackupState{Catalog: model.Catalog{Ranges: []model.RestoreRange{{To: archived}}}},
		Members:  map[model.NodeID]model.Member{"a": {Name: "n1"}, "b": {Name: "n2"}, "c": {Name: "w", Witness: true}},
	}})
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(fleet.Cluster{Report: report})
	}))
	defer server.Close()
	reported := unattended.Progress{ID: "orders-1", Desired: "nodes: 3"}
	for _, tt := range []struct {
		known        unattended.Progress
		flags        string
		point, error string
	}{
		{reported, "--yes", "2030-05-04 03:02:01", "may still be on n1, n2; if one of these hosts survives"},
		{reported, "", "2030-05-04 03:02:01", "pass --accept lost-writes"},
		{reported, "--accept lost-writes", "2030-05-04 03:02:01", "pass --yes"},
		{reported, "--accept lost-writes --yes", "2030-05-04 03:02:01", "<nil>"},
		{unattended.Progress{Desired: "nodes: 3"}, "--yes", "unknown", "pass --accept lost-writes"},
		{unattended.Progress{}, "--yes", "unknown", "<nil>"},
	} {
		var said strings.Builder
		k := clusterCreator{name: "orders", cmd: &cobra.Command{}}
		k.cmd.SetContext(t.Context())
		k.cmd.SetIn(strings.NewReader(""))
		k.cmd.SetErr(&said)
		k.costs.AddFlags(k.cmd, "")
		if k.server, err = source.NewClient(source.Remote{URL: server.URL}); err == nil {
			err = k.cmd.ParseFlags(strings.Fields(tt.flags))
		}
		if err != nil {
			t.Fatal(err)
		}
		err := k.confirmReplacement(tt.known, tt.known.ID)
		if !strings.Contains(fmt.Sprint(err), tt.error) || !strings.HasPrefix(said.String(), "restore point: "+tt.point) {
			t.Errorf("%+v: got %v after %q", tt, err, said.String())
		}
	}
}

// createAgainst runs `clusters create orders` with a server whose route for setups is handle, while
// the context "staging" of that server is current. It returns the command's error.
func createAgainst(t *testing.T, token string, handle http.HandlerFunc, prepare func(contexts.Context) error) error {
	t.Chdir(t.TempDir())
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Header.Get("Authorization") != "Bearer current":
			w.WriteHeader(http.StatusUnauthorized)
		case r.URL.Path == fleet.PathClusters:
			fmt.Fprint(w, "{}")
		default:
			handle(w, r)
		}
	}))
	defer server.Close()
	login, _ := json.Marshal(unattended.Login{Server: server.URL, Token: token,
		CA: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))})
	tokenFile, err := contexts.Write([]byte("current"), "servers", server.Listener.Addr().String()+".token")
	if err = errors.Join(err, prepare(contexts.Context{Name: "orders", Server: server.URL, Cluster: "orders"}),
		os.WriteFile("login.json", login, 0o600),
		contexts.Save(contexts.Context{Name: "staging", Server: server.URL, TokenFile: tokenFile})); err != nil {
		t.Fatal(err)
	}
	c := ClustersCreateCommand()
	c.SetArgs(strings.Fields("orders --login login.json --engine redis --backups /b"))
	c.SetErr(io.Discard)
	c.SetOut(io.Discard)
	err = c.ExecuteContext(t.Context())
	if saved, _ := source.ReadToken(tokenFile); contexts.Current() != "staging" || saved != "current" {
		t.Errorf("the current context is %s, with the token %q", contexts.Current(), saved)
	}
	return err
}

func TestCreateOutlastsARestartAndKeepsTheContextIfItFails(t *testing.T) {
	var orders atomic.Int32
	err := createAgainst(t, "outdated", func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut && orders.Add(1) == 1 {
			panic(http.ErrAbortHandler)
		}
		_ = json.NewEncoder(w).Encode(unattended.Progress{Failure: "no quota", Interrupted: orders.Load() == 2})
	}, func(contexts.Context) error { return nil })
	if !strings.Contains(fmt.Sprint(err), "no quota") || orders.Load() != 3 {
		t.Errorf("got %v after %d orders", err, orders.Load())
	}
}

func TestCreateRefusesAClusterThatTheServerHasForgotten(t *testing.T) {
	err := createAgainst(t, "current", func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut {
			w.WriteHeader(http.StatusBadRequest)
		}
		fmt.Fprint(w, "{}")
	}, func(c contexts.Context) error {
		var known contexts.Known
		known.Cluster = "orders-1"
		return errors.Join(contexts.Store(c), c.Remember(known))
	})
	if !errors.Is(err, model.ErrConflict) {
		t.Errorf("got %v", err)
	}
}

func TestReadOnlyContextIsRefusedBeforeAnyOutput(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != fleet.PathClusters { // a viewer may read that
			w.WriteHeader(http.StatusUnauthorized)
		}
		_, _ = io.WriteString(w, "{}")
	}))
	defer server.Close()
	token, err := contexts.Write([]byte(strings.Repeat("v", 32)), "token")
	if err = errors.Join(err, contexts.Save(contexts.Context{Name: "viewer", Server: server.URL, TokenFile: token})); err != nil {
		t.Fatal(err)
	}
	for c, args := range map[*cobra.Command]string{rotateAdminTokenCommand(): "", rotateViewerTokenCommand(): "",
		ClustersDeleteCommand(): "orders", ClustersCopyCommand(): "orders dev --to latest"} {
		var out strings.Builder
		c.SilenceErrors, c.SilenceUsage = true, true
		c.SetOut(&out)
		c.SetArgs(strings.Fields(args + " --context viewer"))
		if err := c.ExecuteContext(t.Context()); !strings.Contains(fmt.Sprint(err), "context viewer is read-only") || out.Len() > 0 {
			t.Errorf("%s: got %v and %q", c.Name(), err, out.String())
		}
	}
}
