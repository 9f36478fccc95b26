package ndb

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman"
)

func TestRealSQLNodeState(t *testing.T) {
	c := newRealCluster(t, 49, 1, 2, sqlID)
	warnings := func() string { return fmt.Sprint(c.status(sqlID).Warnings) }
	if got := warnings(); strings.Contains(got, "triggers") {
		t.Errorf("an SQL node of a new cluster warns: %s", got)
	}

	c.step("a server restarts with a connection pool that does not begin with its recorded ID")
	file := filepath.Join(c.dir, "my.cnf")
	must(t, os.WriteFile(file, fmt.Appendf(nil, "[mysqld]\nndb_cluster_connection_pool = 2\n"+
		"ndb_cluster_connection_pool_nodeids = %d,%d\n", sqlID+1, sqlID), 0o600))
	c.nodes[sqlID].cfg.Extra[keyConfigFile] = file
	c.restart(sqlID)
	c.write(10)

	c.step("a replacement warns until the operator has copied what NDB does not distribute")
	c.kill(sqlID)
	c.place(ferryman.StageActive, sqlID)
	c.succeed(49, ferryman.OpConfigure, ferryman.Args{})
	c.start(sqlID)
	_, marker, found := strings.Cut(strings.TrimSuffix(warnings(), "]"), "then delete ")
	if !found {
		t.Fatalf("got warnings %s, want one about triggers", warnings())
	}
	must(t, os.Remove(marker))
	if got := warnings(); strings.Contains(got, "triggers") {
		t.Errorf("the warning remains: %s", got)
	}
}
