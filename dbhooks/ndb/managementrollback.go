package ndb

import (
	"os"
	"slices"
	"strings"

	"ferryman/dbhooks/ndb/internal/configini"
)

// A management node's parameters are distributed before it restarts with them. If it then cannot
// start, no reload can take them back, because a reload needs every management node.

// cachesWithdrawnParameters reports whether the stopped node would find parameters of its own in
// its cache that are no longer desired.
func (m *managementNode) cachesWithdrawnParameters(v snapshot) bool {
	if v.running() || v.self.ID == 0 || len(m.cachedFiles()) == 0 {
		return false
	}
	text, _ := os.ReadFile(m.path(configFile))
	loaded, err := configini.Parse(text)
	if err != nil {
		return false
	}
	want, _, err := m.desiredConfig(v)
	return err == nil && slices.ContainsFunc(configini.Diff(loaded, want), func(c configini.Change) bool {
		return c.Kind == configini.Management && c.Node == v.self.ID &&
			!strings.EqualFold(c.Name, "ArbitrationRank") // which follows from the topology
	})
}

// mustDiscardCache reports whether the node can do without a cache that has withdrawn parameters.
// One of several cannot: it would exit when it finds that the others have another configuration.
func (m *managementNode) mustDiscardCache(v snapshot) bool {
	return len(v.managementAddrs()) == 1 && m.cachesWithdrawnParameters(v)
}

// cacheWarnings names the repair for one of several management nodes. Ferryman leaves it to the
// operator, because the cluster has no management node in the meantime.
func (m *managementNode) cacheWarnings(v snapshot) []string {
	if len(v.managementAddrs()) == 1 || !m.cachesWithdrawnParameters(v) {
		return nil
	}
	return []string{"the management nodes still have the previous parameters; if those keep this one from " +
		"starting, run `ferryman pause`, then on every management host stop the service's unit and " +
		"empty its " + cacheDir + " directory, and run `ferryman resume`"}
}
