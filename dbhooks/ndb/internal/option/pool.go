package option

import (
	"fmt"
	"maps"
	"slices"
	"strconv"

	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/model"
)

// Each connection in an SQL node's pool needs a node ID. The role's IDs form blocks of SlotBlock.
// The first connection uses the SQL node's own ID, in the lowest block. Each further one uses the
// same offset in another block, from the highest down, so that resizing a pool changes no ID.

const (
	// SlotBlock is the number of slots that are declared at a time for SQL nodes or REST servers.
	// Data nodes must restart to learn of new slots.
	SlotBlock     = 16
	PoolParameter = "ndb-cluster-connection-pool"
	MaxPoolSize   = (product.LastSQLID - product.FirstSQLID + 1) / SlotBlock
)

// PoolSize returns the pool size among the parameters of the sql role, or 0 if there is none.
func PoolSize(options map[string]string) (size int) {
	for _, name := range slices.Sorted(maps.Keys(options)) { // mysqld takes the last of several
		if IsPoolParameter(name) {
			size, _ = strconv.Atoi(options[name])
		}
	}
	return size
}

func IsPoolParameter(name string) bool {
	return IsServerOption(name) && PlainOption(name) == PoolParameter
}

// PoolID returns the node ID of connection n, counted from 0, of SQL node id.
func PoolID(id, n int) int {
	if n == 0 {
		return id
	}
	return product.LastSQLID + 1 - n*SlotBlock + id - product.FirstSQLID
}

// PoolSlots returns the node IDs that pools of a size need besides those of the SQL nodes.
func PoolSlots(size int) (ids []int) {
	for id := product.LastSQLID + 1 - (size-1)*SlotBlock; id <= product.LastSQLID; id++ {
		ids = append(ids, id)
	}
	return ids
}

func CheckPoolSize(name, value string) error {
	if size, err := strconv.Atoi(value); err != nil || size < 1 || size > MaxPoolSize {
		return fmt.Errorf("%s is %q; expected a number from 1 to %d", name, value, MaxPoolSize)
	}
	return nil
}

// CheckRole rejects more SQL nodes than can have a pool.
func CheckRole(role string, spec model.RoleSpec) error {
	if role == product.RoleSQL && spec.Count > SlotBlock && spec.Parameters != nil && PoolSize(*spec.Parameters) > 1 {
		return fmt.Errorf("at most %d SQL nodes can have connection pools; lower the count, or remove %s",
			SlotBlock, PoolParameter)
	}
	return nil
}

// CheckPool fails if the cluster has no node IDs for the pools that the parameters ask for.
func CheckPool(t *model.Topology, parameters map[string]string) error {
	size := PoolSize(ServerOptions(parameters))
	if size > 0 && t != nil && t.Adopted {
		return fmt.Errorf("an adopted cluster has node IDs of its own, so %s cannot be set in the desired "+
			"state; set it in the config_file of each SQL node, together with %[1]s-nodeids", PoolParameter)
	}
	for _, p := range t.OfRole(product.RoleSQL) {
		if size > 1 && p.ID >= product.FirstSQLID+SlotBlock {
			return fmt.Errorf("SQL node %d on %s cannot have a connection pool, which needs a node ID below %d; "+
				"remove %s until that SQL node has been removed", p.ID, p.Host, product.FirstSQLID+SlotBlock, PoolParameter)
		}
	}
	return nil
}
