package datanode

import (
	"cmp"
	"fmt"
	"os"

	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

// MemoryCheck compares a data node's parameters with the memory of its host.
type MemoryCheck struct {
	*Node

	// HostMemory is the function of that name, except in tests.
	HostMemory func(pid int) (total, available model.Bytes)

	sized sizingCache
}

// baseMemory is the minimum that a data node needs in addition to memoryParameters.
const baseMemory model.Bytes = 128 << 20

// HostMemory returns the limit and the available memory of a process, or of the host if pid is 0.
// It returns zeros if they are unknown.
func HostMemory(pid int) (total, available model.Bytes) {
	limit, free := proc.Memory(pid)
	return model.Bytes(limit), model.Bytes(free)
}

// inContainer reports whether the root cgroup has a memory limit that RonDB would detect.
func inContainer() bool { return workdir.ReadNumber("/sys/fs/cgroup/memory.max") != 0 }

// residentMemory returns the physical memory that a process uses, or 0 if it is unknown.
func residentMemory(pid int) model.Bytes {
	var size, pages int
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	_, _ = fmt.Sscan(string(text), &size, &pages)
	return model.Bytes(pages * os.Getpagesize())
}

// memoryParameters are the large allocations of a data node, with NDB's defaults. The node takes
// all of them at its start.
var memoryParameters = map[string]model.Bytes{
	"DataMemory": 98 << 20, "SharedGlobalMemory": 128 << 20, "DiskPageBufferMemory": 64 << 20,
	"RedoBuffer": 32 << 20, "LongMessageBuffer": 64 << 20,
	"IndexMemory": 0, "TransactionMemory": 0, "TotalSendBufferMemory": 0,
}

// memoryNeed returns a lower bound of a data node's memory.
func memoryNeed(params configini.Params) model.Bytes {
	need := baseMemory
	for name, fallback := range memoryParameters {
		need += option.SizeParameter(params, name, fallback)
	}
	return need
}

// CheckMemory fails if the host is too small for the parameters, or if other processes are using
// what a running node would need in addition.
func (d *MemoryCheck) CheckMemory(v local.Snapshot, own configini.Params) error {
	if d.Product.IsMemoryAutomatic(own) {
		return d.checkAutomaticMemory(v, own)
	}
	need := memoryNeed(own)
	launched := v.Launch.Data()
	growth := need - memoryNeed(launched)
	isKnown := v.Running() && v.Launch.ID != 0
	// A process that was restarted by hand may have the new parameters already.
	if isKnown && (growth <= 0 || residentMemory(v.Process.PID) >= need) {
		return nil
	}
	total, _ := d.HostMemory(0)
	limit, available := d.HostMemory(v.Process.PID)
	switch {
	case total == 0:
	case need > total:
		return fmt.Errorf("the data node's parameters need at least %s of memory, but this host has %s; "+
			"lower DataMemory or use larger hosts", need.Human(), total.Human())
	case need > limit:
		return exceedsUnit(need, limit, "lower DataMemory")
	case isKnown && !d.Product.IsMemoryAutomatic(launched) && growth > available:
		return fmt.Errorf("the data node's parameters need %s more memory than it has now, but only %s are "+
			"available on this host; lower DataMemory, or free some memory", growth.Human(), available.Human())
	}
	return nil
}

// exceedsUnit returns the error for parameters that fit the host, but not the data node's unit.
func exceedsUnit(need, limit model.Bytes, remedy string) error {
	return fmt.Errorf("the data node's parameters need %s of memory, but its unit allows %s; %s, or raise "+
		"MemoryMax of the unit or its slice", need.Human(), limit.Human(), remedy)
}

// checkDataMemory fails if DataMemory is lowered so far that the node could not load its data. NDB
// would report that as an internal error.
func (d *MemoryCheck) checkDataMemory(v local.Snapshot, own configini.Params) error {
	const name, fallback = "DataMemory", "98M"
	value, set := own.Get(name)
	launched := v.Launch.Data()
	old, _ := launched.Get(name)
	isComputed := (!set || value == "0") && d.Product.IsMemoryAutomatic(own)
	if value == old && d.Product.IsMemoryAutomatic(own) == d.Product.IsMemoryAutomatic(launched) || isComputed {
		return nil
	}
	value = cmp.Or(value, fallback)
	used := model.Bytes(d.Seen.Load().Memory.DataUsed)
	// NDB keeps 5% free for restarts.
	if size, err := configini.ParseSize(value); err == nil && size-size/20 < uint64(used) {
		return fmt.Errorf("%s=%s is too small for the %s that this data node has in use", name, value, used.Human())
	}
	return nil
}
