package ndb

import (
	"strings"

	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/mgm"
)

// After StartPartitionedTimeout, starting data nodes form a cluster although the missing ones could
// be running as another, and they ask no arbitrator. Ferryman restarts every node that exits,
// including the loser of an arbitration, so it always serves the value 0, which waits indefinitely.
// A check before each start would not do: the network can fail during the start.
const (
	partitionedTimeout    = "StartPartitionedTimeout"
	keyPartitionedTimeout = 116 // in mgm.Values

	partitionedStartWarning = partitionedTimeout + " is overridden with 0, because a data node that is " +
		"restarted during a network partition would form a second cluster; remove the parameter"
)

// forbidPartitionedStart overrides the timeout wherever config sets it, and reports whether it did.
func forbidPartitionedStart(config *configini.Config) (changed bool) {
	sections := []configini.Params{config.Defaults[configini.Data]}
	for _, n := range config.OfKind(configini.Data) {
		sections = append(sections, n.Params)
	}
	for _, params := range sections {
		for name, value := range params {
			if strings.EqualFold(name, partitionedTimeout) && !configini.SameValue(value, "0") {
				params[name], changed = "0", true
			}
		}
	}
	return changed
}

// allowsPartitionedStart reports whether a served configuration has the timeout for any node.
func allowsPartitionedStart(served mgm.Config) bool {
	for _, node := range served.Nodes {
		if value := node[strings.ToLower(partitionedTimeout)]; value != "" && value != "0" {
			return true
		}
	}
	return false
}
