package ndb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"syscall"

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/internal/host/glob"
	"ferryman/model"
)

// This file checks what the start of a data node needs from its host.

// checkHost checks that the host can run a data node with the given parameters.
func (d *dataNode) checkHost(ctx context.Context, v snapshot, home string, parameters map[string]string) error {
	own := model.ParametersOf(parameters, RoleData)
	if err := cmp.Or(d.checkStart(v, own), d.checkDataMemory(v, own), d.checkRedoLog(v, own),
		d.checkOwnDirs(ctx, v, own), d.checkNewDirs(ctx, v, own)); err != nil {
		return err
	}
	return d.checkRoomForCopy(ctx, v, home, own)
}

// checkStart makes the checks that are cheap enough for Status. They are repeated before the node
// is stopped or its files are moved, because the host may have changed since the preflight.
func (d *dataNode) checkStart(v snapshot, own configini.Params) error {
	return cmp.Or(d.checkMemory(v, own), d.checkPassword(own))
}

// mayHavePassword matches an option file that sets the password, or includes others.
var mayHavePassword = regexp.MustCompile(`(?m)^\s*((loose[-_])?filesystem[-_]password\s*=|!include)`)

// checkPassword fails if the node would exit because nothing gives it the password for its files.
func (d *dataNode) checkPassword(own configini.Params) error {
	if sizeParameter(own, "EncryptedFileSystem", 0) == 0 {
		return nil
	}
	if options, _ := os.ReadFile(d.cfg.Extra[keyConfigFile]); mayHavePassword.Match(options) {
		return nil
	}
	return errors.New("EncryptedFileSystem needs a password; set filesystem-password in the [ndbd] group " +
		"of an option file, and name that file as the data service's config_file")
}

// memoryParameters are the large allocations of a data node, with NDB's defaults. The node takes
// all of them at its start.
var memoryParameters = map[string]model.Bytes{
	"DataMemory": 98 << 20, "SharedGlobalMemory": 128 << 20, "DiskPageBufferMemory": 64 << 20,
	"RedoBuffer": 32 << 20, "LongMessageBuffer": 64 << 20,
	"IndexMemory": 0, "TransactionMemory": 0, "TotalSendBufferMemory": 0,
}

// baseMemory is the minimum that a data node needs in addition to memoryParameters.
const baseMemory model.Bytes = 128 << 20

// sizeParameter returns fallback for a missing value. The management node reports an invalid one.
func sizeParameter(params configini.Params, name string, fallback model.Bytes) model.Bytes {
	value, _ := params.Get(name)
	n, err := configini.ParseSize(value)
	if err != nil {
		return fallback
	}
	return model.Bytes(min(n, 1<<56))
}

// memoryNeed returns a lower bound of a data node's memory.
func memoryNeed(params configini.Params) model.Bytes {
	need := baseMemory
	for name, fallback := range memoryParameters {
		need += sizeParameter(params, name, fallback)
	}
	return need
}

// checkMemory fails if the host is too small for the parameters, or if other processes are using
// what a running node would need in addition.
func (d *dataNode) checkMemory(v snapshot, own configini.Params) error {
	if d.product.isMemoryAutomatic(own) {
		return d.checkAutomaticMemory(v, own)
	}
	need := memoryNeed(own)
	launched := configini.Params(model.ParametersOf(v.launch.Parameters, RoleData))
	growth := need - memoryNeed(launched)
	isKnown := v.running() && v.launch.ID != 0
	// A process that was restarted by hand may have the new parameters already.
	if isKnown && (growth <= 0 || residentMemory(v.process.PID) >= need) {
		return nil
	}
	total, _ := d.hostMemory(0)
	limit, available := d.hostMemory(v.process.PID)
	switch {
	case total == 0:
	case need > total:
		return fmt.Errorf("the data node's parameters need at least %s of memory, but this host has %s; "+
			"lower DataMemory or use larger hosts", need.Human(), total.Human())
	case need > limit:
		return exceedsUnit(need, limit, "lower DataMemory")
	case isKnown && !d.product.isMemoryAutomatic(launched) && growth > available:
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
func (d *dataNode) checkDataMemory(v snapshot, own configini.Params) error {
	const name, fallback = "DataMemory", "98M"
	value, set := own.Get(name)
	launched := configini.Params(model.ParametersOf(v.launch.Parameters, RoleData))
	old, _ := launched.Get(name)
	isComputed := (!set || value == "0") && d.product.isMemoryAutomatic(own)
	if value == old && d.product.isMemoryAutomatic(own) == d.product.isMemoryAutomatic(launched) || isComputed {
		return nil
	}
	value = cmp.Or(value, fallback)
	used := model.Bytes(d.seen.Load().memory.DataUsed)
	// NDB keeps 5% free for restarts.
	if size, err := configini.ParseSize(value); err == nil && size-size/20 < uint64(used) {
		return fmt.Errorf("%s=%s is too small for the %s that this data node has in use", name, value, used.Human())
	}
	return nil
}

// checkRoomForCopy fails if parameters need an initial restart for which the disk is too small. The
// old files are preserved, so the data must fit twice.
func (d *dataNode) checkRoomForCopy(ctx context.Context, v snapshot, home string, own map[string]string) error {
	if v.launch.ID == 0 || maps.Equal(own, model.ParametersOf(v.launch.Parameters, RoleData)) {
		return nil
	}
	initial, err := d.initialParameters(ctx, home, own)
	if err != nil || maps.EqualFunc(initial, v.launch.Initial, configini.SameValue) {
		return err
	}
	return d.checkRoomForInitialRestart(v, own)
}

func (d *dataNode) checkRoomForInitialRestart(v snapshot, own configini.Params) error {
	if err := d.checkRoomToReplace(v, files.SizeOf(d.fileSystem(v, v.launch.ID)), own); err != nil {
		return fmt.Errorf("the parameters need an initial restart: %w", err)
	}
	return nil
}

// checkRedoLog fails if the disk of a new cluster's node is smaller than its redo log. The files
// are sparse, so the start would succeed, and later all nodes would fill their disks together. An
// existing cluster gets only a warning, because doing without the node would be worse.
func (d *dataNode) checkRedoLog(v snapshot, own configini.Params) error {
	if v.topology != nil && v.topology.Created || v.running() || v.launch.ID != 0 {
		return nil
	}
	dir := d.cfg.Dir
	if path, _ := own.Get("FileSystemPath"); filepath.IsAbs(path) {
		dir = path
	}
	diskless, _ := own.Get("Diskless")
	if disk := diskOf(dir); disk != nil && disk.Free < d.redoSize(own) && !configini.SameValue(diskless, "true") {
		return fmt.Errorf("the redo log will grow to %s, but %s has %s of free space; lower "+
			"NoOfFragmentLogFiles or FragmentLogFileSize, or use a larger disk", d.redoSize(own).Human(), dir, disk.Free.Human())
	}
	return nil
}

// unwrittenSize returns how much more disk space the sparse redo log of a node will take.
func unwrittenSize(dir string) (size model.Bytes) {
	files, _ := glob.In(dir, "D*/DBLQH/*.FragLog")
	for _, file := range files {
		var stat syscall.Stat_t
		if syscall.Stat(file, &stat) == nil {
			size += model.Bytes(max(0, stat.Size-stat.Blocks*512))
		}
	}
	return size
}

// diskWarnings reports a redo log that will outgrow the disk.
func (d *dataNode) diskWarnings(disk *model.Disk) []string {
	if disk == nil || d.seen.Load().unwritten <= disk.Free+minFreeSpace { // Free is rounded down
		return nil
	}
	return []string{"the redo log's files are sparse and will outgrow the free space of " + disk.Path +
		", which stops the data node; lower NoOfFragmentLogFiles, or enlarge the disk"}
}

// redoSize returns the size of a data node's redo log.
func (d *dataNode) redoSize(own configini.Params) model.Bytes {
	file := model.Bytes(16 << 20)
	if d.product.rondb {
		file = 1 << 30
	}
	// The limits prevent an overflow. NDB's own are lower.
	return min(sizeParameter(own, "NoOfFragmentLogParts", 4), 1<<6) *
		min(sizeParameter(own, "NoOfFragmentLogFiles", 16), 1<<20) *
		min(sizeParameter(own, "FragmentLogFileSize", file), 1<<32)
}
