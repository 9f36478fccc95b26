package datanode

import (
	"cmp"
	"fmt"

	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/model"
)

// RonDB sizes a data node's memory by itself. It takes a budget, which by default is the whole
// host, subtracts its buffers, and divides the rest between DataMemory and DiskPageBufferMemory.
// The buffers depend on the release and the number of threads, so this file uses their lower
// bounds. CheckSizing asks RonDB itself, which is too slow for Status.

// automaticBuffers are the large buffers, at their sizes for one thread.
var automaticBuffers = map[string]model.Bytes{
	"TransactionMemory": 345 << 20, "SharedGlobalMemory": 750 << 20, "LongMessageBuffer": 32 << 20,
	"TotalSendBufferMemory": 0,
}

const (
	minAutomaticBudget model.Bytes = 2 << 30
	minAutomaticRest   model.Bytes = 512 << 20
	minPageBuffer      model.Bytes = 64 << 20
)

// automaticMemory holds the inputs of RonDB's memory sizing. Zero leaves a size to RonDB.
type automaticMemory struct {
	budget, data, pageBuffer model.Bytes
	buffers, system          model.Bytes
}

func parseAutomaticMemory(params configini.Params, inContainer bool) automaticMemory {
	size := func(name string, computed model.Bytes) model.Bytes {
		return cmp.Or(option.SizeParameter(params, name, 0), computed)
	}
	m := automaticMemory{
		budget: size("TotalMemoryConfig", 0), data: size("DataMemory", 0), pageBuffer: size("DiskPageBufferMemory", 0),
		buffers: baseMemory,
	}
	for name, computed := range automaticBuffers {
		m.buffers += size(name, computed)
	}
	if static := model.Bytes(1400 << 20); m.budget == 0 {
		if inContainer {
			static = 200 << 20
		}
		m.system = size("OsStaticOverhead", static) + size("OsCpuOverhead", 100<<20)
	}
	return m
}

// isFixed reports whether both DataMemory and DiskPageBufferMemory are set explicitly.
func (m automaticMemory) isFixed() bool { return m.data != 0 && m.pageBuffer != 0 }

func (m automaticMemory) takesWholeHost() bool { return m.budget == 0 && !m.isFixed() }

// footprint returns how much the process allocates on a host with total memory.
func (m automaticMemory) footprint(total model.Bytes) model.Bytes {
	if m.isFixed() {
		return m.buffers + m.data + m.pageBuffer
	}
	return cmp.Or(m.budget, total-m.system)
}

// check fails if the node could not start on a host with total bytes of memory, or could not load
// its current data, which take used bytes.
func (m automaticMemory) check(total, used model.Bytes) error {
	budget, source := total, "this host has"
	if m.budget != 0 {
		budget, source = m.budget, "TotalMemoryConfig is"
	}
	rest := max(minAutomaticRest, cmp.Or(m.data, used)+cmp.Or(m.pageBuffer, minPageBuffer))
	switch need := max(minAutomaticBudget, m.system+m.buffers+rest); {
	case m.footprint(total) > total && m.budget != 0:
		return fmt.Errorf("the data node would take %s of memory, but this host has %s; lower TotalMemoryConfig",
			m.footprint(total).Human(), total.Human())
	case need > budget:
		return fmt.Errorf("RonDB's automatic memory configuration needs at least %s with these parameters and "+
			"the data in use, but %s %s; provide more memory, or lower DataMemory, SharedGlobalMemory or "+
			"TransactionMemory", need.Human(), source, budget.Human())
	}
	return nil
}

// checkAutomaticMemory is CheckMemory for a node that sizes its memory by itself.
func (d *MemoryCheck) checkAutomaticMemory(v local.Snapshot, own configini.Params) error {
	launched := v.Launch.Data()
	next, current := parseAutomaticMemory(own, inContainer()), parseAutomaticMemory(launched, inContainer())
	wasAutomatic := v.Launch.ID != 0 && d.Product.IsMemoryAutomatic(launched)
	total, _ := d.HostMemory(0) // RonDB does not see the limit of its unit
	limit, available := d.HostMemory(v.Process.PID)
	if wasAutomatic && next == current || total == 0 {
		return nil // it has worked, or nothing is known
	}
	if other, shared := v.Neighbor(product.RoleData); shared && next.takesWholeHost() && (v.Launch.ID != 0 || !v.Running()) {
		return fmt.Errorf("by default RonDB takes all of a host's memory, but data node %d is on the same "+
			"host; set TotalMemoryConfig", other.ID)
	}
	used := model.Bytes(d.Seen.Load().Memory.DataUsed)
	if err := next.check(total, used); err != nil {
		return err
	}
	if limit < total && next.footprint(total) > limit {
		return exceedsUnit(next.footprint(total), limit, "set TotalMemoryConfig below that")
	}
	if !wasAutomatic || !v.Running() || next.takesWholeHost() {
		return nil
	}
	growth := next.footprint(total) - max(current.footprint(total), residentMemory(v.Process.PID))
	if growth > available {
		return fmt.Errorf("the data node's parameters need %s more memory than it has now, but only %s are "+
			"available on this host; lower TotalMemoryConfig, or free some memory", growth.Human(), available.Human())
	}
	return nil
}

// Warnings reports a server that competes with a data node for its host's memory. RonDB
// leaves enough only for the system and a management node.
func (d *MemoryCheck) Warnings(v local.Snapshot) []string {
	own := v.Stored.Data()
	if !d.Product.IsMemoryAutomatic(own) || !parseAutomaticMemory(own, false).takesWholeHost() {
		return nil
	}
	for _, role := range []string{product.RoleData, product.RoleSQL, product.RoleREST} {
		if other, shared := v.Neighbor(role); shared {
			return []string{fmt.Sprintf("the data node takes nearly all of its host's memory, although %s node %d "+
				"runs there too; set TotalMemoryConfig, or the kernel may kill one of them", role, other.ID)}
		}
	}
	return nil
}

// pageBufferAdvice describes a page cache that has taken all the memory beyond DataMemory, or
// returns "". Only Disk Data tables use it.
func (d *MemoryCheck) pageBufferAdvice(v local.Snapshot) string {
	own := v.Stored.Data()
	m := parseAutomaticMemory(own, false)
	if !d.Product.IsMemoryAutomatic(own) || m.data == 0 || m.pageBuffer != 0 {
		return ""
	}
	return "RonDB gives all memory beyond DataMemory to a page cache that only Disk Data tables use; " +
		"set DiskPageBufferMemory, for example to 64M, or remove DataMemory"
}
