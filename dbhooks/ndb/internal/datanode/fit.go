package datanode

import (
	"fmt"
	"math/bits"
	"runtime"
	"strconv"

	"ferryman/model"
)

// Left to itself, RonDB takes all of a host's memory and processors, and 64 GiB of its disk.

// fits returns the parameters with which a new RonDB cluster would suit this host.
func (d *MemoryCheck) fits(disk *model.Disk) []model.Fit {
	memory, _ := d.HostMemory(0)
	if !d.Product.RonDB || memory == 0 || disk == nil {
		return nil
	}
	return fitHost(memory, disk.Free, runtime.NumCPU())
}

func fitHost(memory, freeDisk model.Bytes, cpus int) []model.Fit {
	const (
		megabyte    = 1 << 20
		gigabyte    = 1 << 30
		redoFiles   = 64
		leastSpare  = 3 * gigabyte // what the test restore of an empty backup needs
		smallBudget = 8 * gigabyte // below this, RonDB's own buffers would take most of the budget
	)
	size := func(name string, value model.Bytes, unless ...string) model.Fit {
		return model.Fit{Name: name, Value: fmt.Sprint(uint64(value/megabyte), "M"), Size: uint64(value), Unless: unless}
	}
	// The other half is for the test restore of a backup, and for the host's other services.
	spare := min(memory, max(memory/2, leastSpare))
	budget := max(minAutomaticBudget, (memory-spare)/(256*megabyte)*(256*megabyte))
	cpus = min(cpus, int(budget/gigabyte)) // each thread has buffers of its own
	// A power of two does not change with every write to the disk.
	redoFile := model.Bytes(1) << (bits.Len64(uint64(max(min(freeDisk/8, 2*budget, redoFiles*gigabyte)/redoFiles, 4*megabyte))) - 1)
	const automatic = "AutomaticMemoryConfig"
	fits := []model.Fit{
		size("TotalMemoryConfig", budget, automatic, "DataMemory"),
		size("DiskPageBufferMemory", minPageBuffer, automatic),
		{Name: "NumCPUs", Value: strconv.Itoa(cpus), Size: uint64(cpus),
			Unless: []string{"AutomaticThreadConfig", "ThreadConfig", "MaxNoOfExecutionThreads"}},
		size("FragmentLogFileSize", redoFile, "NoOfFragmentLogFiles", "NoOfFragmentLogParts"),
	}
	if budget < smallBudget {
		for _, name := range []string{"SharedGlobalMemory", "TransactionMemory", "TotalSendBufferMemory"} {
			fits = append(fits, size(name, budget/16, automatic, "TotalMemoryConfig"))
		}
	}
	return fits
}
