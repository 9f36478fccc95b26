package ndb

import (
	"os"
	"slices"
	"strings"

	"ferryman/dbhooks/ndb/internal/configini"
)

// New parameters of a management node are distributed before it restarts with them. If it then
// fails to start, a reload cannot roll them back, because a reload needs all management nodes.

// cachesWithdrawnParameters reports whether the stopped management node's cache holds parameters
// for this node that differ from the desired ones, as after a rollback.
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

// mustDiscardCache reports whether the cache has outdated parameters and this is the only
// management node. With a peer, the node would exit on finding that their configurations differ.
func (m *managementNode) mustDiscardCache(v snapshot) bool {
	return len(v.managementAddrs()) == 1 && m.cachesWithdrawnParameters(v)
}

// cacheWarnings tells the operator how to clear outdated caches on several management nodes.
// Ferryman does not do that itself, because all management nodes must be stopped for it.
func (m *managementNode) cacheWarnings(v snapshot) []string {
	if len(v.managementAddrs()) == 1 || !m.cachesWithdrawnParameters(v) {
		return nil
	}
	return []string{"the management nodes still have the previous parameters; if those keep this one from " +
		"starting, run `ferryman pause`, then on every management host stop the service's unit and " +
		"empty its " + cacheDir + " directory, and run `ferryman resume`"}
}
