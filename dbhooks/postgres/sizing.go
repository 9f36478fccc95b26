package postgres

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"ferryman/model"
)

const (
	mebibyte model.Bytes = 1 << 20
	gibibyte model.Bytes = 1 << 30
	// largeHost is the memory from which PostgreSQL's default shared_buffers is a waste.
	largeHost = 4 * gibibyte
)

// sizeFor follows the advice of PostgreSQL's manual, and goes below none of its defaults.
func sizeFor(memory, disk model.Bytes, nodes int) map[string]string {
	within := func(size, least, most model.Bytes) string {
		return fmt.Sprintf("%dMB", min(max(size, least), most)/mebibyte)
	}
	// Each node may need two while it is cloned. The rest are for the agents and for other tools.
	// A smaller cluster may grow, and a change would need a restart.
	senders := strconv.Itoa(10 + 2*max(nodes, 3))
	return map[string]string{
		"shared_buffers":       within(memory/4, 128*mebibyte, 64*gibibyte),
		"effective_cache_size": within(memory/4*3, 128*mebibyte, 4096*gibibyte),
		"maintenance_work_mem": within(memory/16, 64*mebibyte, gibibyte),
		// Four sorts on each of 100 connections then fill half of the memory.
		"work_mem":              within(memory/800, 4*mebibyte, 64*mebibyte),
		"max_wal_size":          within(disk/20, gibibyte, 16*gibibyte),
		"max_wal_senders":       senders,
		"max_replication_slots": senders,
	}
}

// fixedMemory returns shared_buffers, or 0 if that is unknown.
func fixedMemory(parameters map[string]string) model.Bytes {
	return sizeParameter(parameters, "shared_buffers", 8<<10)
}

// fixedDisk returns max_wal_size, or 0 if that is unknown.
func fixedDisk(parameters map[string]string) model.Bytes {
	return sizeParameter(parameters, "max_wal_size", mebibyte)
}

var sizeSetting = regexp.MustCompile(`^\s*(\d{1,9})\s*(|kB|MB|GB)\s*$`)

// sizeParameter returns the value of a parameter, or 0 if it is not set in a usual form.
func sizeParameter(parameters map[string]string, wanted string, defaultUnit model.Bytes) model.Bytes {
	units := map[string]model.Bytes{"": defaultUnit, "kB": 1 << 10, "MB": mebibyte, "GB": gibibyte}
	for name, value := range parameters {
		if m := sizeSetting.FindStringSubmatch(value); m != nil && strings.EqualFold(name, wanted) {
			n, _ := strconv.Atoi(m[1]) // the pattern allows only a number
			return model.Bytes(n) * units[m[2]]
		}
	}
	return 0
}

// adviseOnSize reports stock settings on a large host.
func adviseOnSize(sharedBuffers string, memory model.Bytes) []string {
	if sharedBuffers != "128MB" || memory < largeHost {
		return nil
	}
	sized := sizeFor(memory, 0, 0)
	return []string{fmt.Sprintf("shared_buffers has its default of 128MB, although the server may use %s; "+
		"unless it shares that memory, run ferryman desired set "+
		"database.parameters.shared_buffers=%s database.parameters.effective_cache_size=%s",
		memory.Human(), sized["shared_buffers"], sized["effective_cache_size"])}
}
