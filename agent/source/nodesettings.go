package source

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"ferryman/internal/engines/builtin"
	"ferryman/model"
)

// maxApplyDelay is the upper limit of PostgreSQL's recovery_min_apply_delay.
const maxApplyDelay = math.MaxInt32 * time.Millisecond

// nodeSettings checks each node's settings, and that together they leave a working cluster.
func (c *checker) nodeSettings(d model.Document) {
	promotable, synchronous, both := d.Nodes, d.Nodes, d.Nodes
	prioritized := false
	for _, name := range slices.Sorted(maps.Keys(d.NodeSettings)) {
		n := d.NodeSettings[name]
		c.settingsOfNode(name, n, d.Database.Engine)
		prioritized = prioritized || n.FailoverPriority != 0
		if !n.Promotable() {
			promotable--
		}
		if !n.Synchronous() {
			synchronous--
		}
		if !n.Promotable() || !n.Synchronous() {
			both--
		}
	}
	c.refuse(d.Nodes > 0 && promotable < 1, "nodeSettings",
		"no node could be the primary; remove neverPromote and applyDelay from at least one node")
	c.refuse(d.Database.Failover.Failback && !prioritized, "database.failover.failback",
		"there is no preferred primary to return to; give it a failoverPriority under nodeSettings")
	if both > 0 {
		synchronous-- // one of them may be the primary
	}
	need := d.Database.Confirms()
	c.refuse(need > 0 && need < d.Nodes && synchronous < need, "nodeSettings",
		"database.durability needs %s, but only %d would be eligible; remove neverSynchronous or "+
			"applyDelay from a node, or add nodes",
		synchronousReplicas(need), max(0, synchronous))
}

func synchronousReplicas(n int) string {
	if n == 1 {
		return "1 synchronous replica"
	}
	return fmt.Sprintf("%d synchronous replicas", n)
}

func (c *checker) settingsOfNode(name string, n model.NodeSettings, engine string) {
	path := fmt.Sprintf("nodeSettings[%s]", short(name))
	c.refuse(!namePattern.MatchString(name), path, "%q is not a node name", short(name))
	c.refuse(n.FailoverPriority != 0 && !n.Promotable(), path+".failoverPriority",
		"this key has no effect on a node with neverPromote or applyDelay; remove it")
	if delay := n.ApplyDelay.Std(); delay != 0 {
		c.refuse(delay < time.Millisecond || delay > maxApplyDelay, path+".applyDelay",
			"the replication delay is %s; expected 1ms to 596h", delay)
		c.refuse(engine != "" && !builtin.Resolve(engine).ApplyDelay, path+".applyDelay",
			"this key is supported only for %s, not for %s", strings.Join(builtin.WithApplyDelay(), " and "), short(engine))
	}
}
