// Package datadir interprets the data directory: the stored state and parameters, the data that a
// start would load, and preserved data.
package datadir

import (
	"bufio"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/redis/internal/aof"
	"ferryman/dbhooks/redis/internal/binaries"
	"ferryman/dbhooks/redis/internal/conf"
	"ferryman/dbhooks/redis/internal/info"
	"ferryman/dbhooks/redis/internal/rdb"
	"ferryman/internal/host/hostfs"
	"ferryman/model"
)

// Dir is the data directory.
type Dir struct {
	path string
	AOF  *aof.Log
}

// New returns the Dir at path, which need not exist.
func New(path string) *Dir { return &Dir{path, aof.New(path)} }

// Parameters returns the saved parameters, or nil if none were saved.
func (d *Dir) Parameters() (map[string]string, error) { return files.ReadParameters(d.path) }

// WantsAOF reports whether the saved parameters leave the AOF enabled.
func (d *Dir) WantsAOF() bool {
	parameters, err := d.Parameters()
	return err != nil || aof.Wanted(parameters)
}

// HasFiles reports whether a start would find data files to load.
func (d *Dir) HasFiles() bool {
	log, err := d.AOF.Files()
	if err != nil || len(log) > 0 {
		return true
	}
	_, err = os.Stat(filepath.Join(d.path, conf.RDBName))
	return err == nil
}

// Snapshot returns the replication ID and offset in the RDB file. They are missing if the server
// never had a replica.
func (d *Dir) Snapshot() (model.Place, error) {
	f, err := os.Open(filepath.Join(d.path, conf.RDBName))
	if err != nil {
		return model.Place{}, err
	}
	defer f.Close()
	return rdb.ReadPlace(bufio.NewReader(f))
}

// snapshotTime returns the RDB file's ctime field, in whole seconds. Unlike the modification time,
// it survives copying the file.
func (d *Dir) snapshotTime() (time.Time, error) {
	header, err := rdb.ReadFileHeader(filepath.Join(d.path, conf.RDBName))
	if err != nil {
		return time.Time{}, err
	}
	at, err := strconv.ParseInt(header["ctime"], 10, 64)
	if err != nil {
		return time.Time{}, errors.New("the RDB header has no valid creation time")
	}
	return time.Unix(at, 0), nil
}

// SavedNothing reports whether the only data file is an empty snapshot, as left by a server that
// was stopped before any write.
func (d *Dir) SavedNothing() bool {
	if log, err := d.AOF.Files(); err != nil || len(log) > 0 {
		return false
	}
	f, err := os.Open(filepath.Join(d.path, conf.RDBName))
	if err != nil {
		return false
	}
	defer f.Close()
	r := bufio.NewReader(f)
	if _, err := rdb.ReadHeader(r); err != nil || r.UnreadByte() != nil {
		return false
	}
	next, err := r.ReadByte()
	return err == nil && next == rdb.OpcodeEnd
}

// StartsFromAOF reports whether the next start loads the AOF rather than the RDB snapshot. The AOF
// is safer, because it is synced every second. But loading it loses the replication ID and offset
// and forces a full resync, which the snapshot of a clean shutdown avoids. The snapshot is
// therefore used if it is proven to be as complete as the AOF.
func (d *Dir) StartsFromAOF(parameters map[string]string) (bool, error) {
	log, err := d.AOF.Files()
	if err != nil {
		return true, nil // let Redis report the problem
	}
	if len(log) == 0 {
		return false, nil
	}
	at, err := d.Snapshot()
	if errors.Is(err, fs.ErrNotExist) {
		return true, nil
	}
	if err == nil && d.AOF.Covers(at, log) {
		return false, nil
	}
	// An AOF disabled by a parameter, an operator or a previous manager stays on disk. Only in
	// those cases do timestamps decide, since the clock may be wrong.
	marked, closed := d.AOF.Marked(log)
	disabled := closed || !aof.Wanted(parameters)
	if marked && !disabled {
		return true, nil
	}
	saved, err := d.snapshotTime()
	if err != nil {
		return false, fmt.Errorf("cannot determine whether %s is newer than the AOF: %w; if the file is "+
			"damaged, move it away to start from the AOF, which may lack recent writes; otherwise upgrade Ferryman",
			filepath.Join(d.path, conf.RDBName), err)
	}
	if disabled {
		return saved.Before(log.LastWrite().Truncate(time.Second)), nil
	}
	return !saved.After(log.LastWrite()), nil
}

// BuildOnDisk returns the build that saved the RDB file which the next start would load. It is
// unknown if there is no such file, as with an AOF without RDB preamble.
func (d *Dir) BuildOnDisk(parameters map[string]string) (binaries.Build, error) {
	log, err := d.AOF.Files()
	if err != nil {
		return binaries.Build{}, err
	}
	name := conf.RDBName
	if fromAOF, err := d.StartsFromAOF(parameters); err != nil {
		return binaries.Build{}, err
	} else if fromAOF && len(log) > 0 {
		name = log[0].Name
	}
	header, err := rdb.ReadFileHeader(filepath.Join(d.path, name))
	if errors.Is(err, fs.ErrNotExist) || filepath.Ext(name) != ".rdb" {
		return binaries.Build{}, nil
	}
	writer := binaries.NewBuild(header["redis-ver"], header["valkey-ver"])
	if err == nil && writer.Version == "" {
		err = errors.New("the RDB header names no server version")
	}
	if err != nil {
		return binaries.Build{}, fmt.Errorf("%s: %w", name, err)
	}
	return writer, nil
}

// RestorePosition restores in INFO the replication ID and offset that the data had before they were
// loaded, as far as those are certain. A server that loads its AOF gets a new ID, which is
// comparable with no other. The claim lasts until the server takes writes or replicates.
func (d *Dir) RestorePosition(in info.Fields) {
	if !in.Untouched() {
		return
	}
	var at model.Place
	if in["aof_enabled"] == "1" {
		if log, err := d.AOF.Files(); err == nil && len(log) > 0 {
			m, _ := d.AOF.Reached(log)
			at = m.Place
			if last := log[len(log)-1]; at.History != "" && (m.File != last.Name || m.Size != last.Size) {
				in[info.Beyond] = strconv.FormatInt(max(1, d.AOF.ReplicatedAfter(log, m)), 10)
			}
		}
	} else if in.Loading() {
		at, _ = d.Snapshot()
	}
	if at.History != "" {
		in[info.Claimed], in["master_replid"], in["master_repl_offset"] = "1", at.History, strconv.FormatUint(at.Position, 10)
	}
}

// SnapshotFits reports whether a snapshot is likely to fit on the disk, assuming that it is no
// larger than the AOF.
func (d *Dir) SnapshotFits() bool {
	log, err := d.AOF.Files()
	free, _, err1 := hostfs.Space(d.path)
	if err != nil || err1 != nil {
		return true
	}
	size := int64(0)
	for _, f := range log {
		size += f.Size
	}
	return free > uint64(size)
}

// SizeOf returns the size of the newest file that matches pattern. A crash can leave older ones.
func (d *Dir) SizeOf(pattern string) model.Bytes {
	names, err := hostfs.Glob(d.path, pattern)
	if err != nil {
		return 0
	}
	var newest os.FileInfo
	for _, name := range names {
		if f, err := os.Stat(name); err == nil && (newest == nil || f.ModTime().After(newest.ModTime())) {
			newest = f
		}
	}
	if newest == nil {
		return 0
	}
	return model.Bytes(newest.Size())
}
