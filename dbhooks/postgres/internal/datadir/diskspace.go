package datadir

import (
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/host/hostfs"
	"ferryman/model"
)

// DescribeFullDisk returns why writes fail or are about to, or "". A server that has no space for
// its next WAL segment crashes.
func DescribeFullDisk(data string) string {
	for _, dir := range []string{filepath.Join(data, "pg_wal"), data} {
		var stat syscall.Statfs_t
		if err := syscall.Statfs(dir, &stat); err != nil {
			continue
		}
		if free := model.Bytes(stat.Bavail) * model.Bytes(stat.Bsize); free < model.FullDisk {
			return fmt.Sprintf("the disk is full (%s free); free up space in %s", free.Human(), dir)
		}
		if stat.Files > 0 && stat.Ffree == 0 {
			return "the disk is full (no free inodes); delete files on the file system of " + dir
		}
	}
	return ""
}

// IsOutOfSpace reports whether the data directory has no space even for the small files that each
// checkpoint creates. A checkpoint then makes the server PANIC, and crash recovery cannot finish.
func IsOutOfSpace(data string) bool {
	var stat syscall.Statfs_t
	return syscall.Statfs(data, &stat) == nil &&
		(stat.Blocks > 0 && stat.Bavail == 0 || stat.Files > 0 && stat.Ffree == 0)
}

// BallastName is the agent's ballast in the data directory, and in pg_wal if that is another disk.
const BallastName = inScratch + ".ballast"

// IsBallastReleased reports whether a disk has free space only because the agent has released its
// ballast.
func IsBallastReleased(data string) bool {
	return hostfs.Ballast{Dir: data, Name: BallastName}.IsReleased() ||
		hostfs.Ballast{Dir: walVolume(data).Dir, Name: BallastName}.IsReleased()
}

// archiveHoldName is an empty file that exists while writes wait for the WAL archive.
const archiveHoldName = "ferryman-awaits-archive"

// AwaitsArchive reports whether writes are stopped until the archive has the pending WAL.
func (d *Dir) AwaitsArchive() bool { return fsutil.HasAny(d.cfg.Dir, archiveHoldName) }

// SetAwaitsArchive sets the result of AwaitsArchive.
func (d *Dir) SetAwaitsArchive(waits bool) error { return d.setFlag(archiveHoldName, waits) }

// StopsWrites reports whether the server must be read-only by default, to save disk space.
func (d *Dir) StopsWrites(data string) bool { return IsBallastReleased(data) || d.AwaitsArchive() }

// UsableSpace returns how much more a copy of the database may take on disk, or a negative number.
// The ballast counts toward the Reserve, so that it prevents no restore or verification.
func (d *Dir) UsableSpace(disk model.Disk) model.Bytes {
	data, _ := d.Path() // without it, there is no ballast
	reserve := d.Reserve(disk.Size)
	return disk.Free - reserve + min(reserve/2, model.Bytes(hostfs.Ballast{Dir: data, Name: BallastName}.Size()))
}

// MinCloneWAL is the minimum WAL space that a clone and its first start need.
const MinCloneWAL = 48 << 20

// ShortOfWALName is an empty file that exists while pg_wal has less than MinCloneWAL free. The
// agents of other nodes cannot ask the server for that.
const ShortOfWALName = "ferryman-short-of-wal-space"

// RecordWALSpace creates or removes the file ShortOfWALName.
func (d *Dir) RecordWALSpace(data string) error {
	free, _, err := hostfs.Space(filepath.Join(data, wal.DirName))
	return d.setFlag(ShortOfWALName, err == nil && free < MinCloneWAL)
}

// setFlag creates or removes an empty file in Config.Dir.
func (d *Dir) setFlag(name string, set bool) error {
	path := filepath.Join(d.cfg.Dir, name)
	switch {
	case set == fsutil.Exists(path):
		return nil
	case set:
		return atomicfile.Write(path, nil, 0o600)
	}
	return atomicfile.Remove(path)
}

// DiskUsage returns the usage of the file system of pg_wal or of the data directory, whichever has
// less free space.
func DiskUsage(data string) *model.Disk {
	var least *model.Disk
	for _, dir := range []string{data, filepath.Join(data, "pg_wal")} {
		free, size, err := hostfs.Space(dir)
		if err == nil && (least == nil || model.Bytes(free) < least.Free) {
			least = &model.Disk{Path: dir, Free: model.Bytes(free), Size: model.Bytes(size)}
		}
	}
	return least
}

// CheckFreeSpace returns an error if the sizes, summed per file system, exceed the free space.
func CheckFreeSpace(sizes map[string]model.Bytes) error {
	sums := map[uint64]model.Bytes{}
	for dir, size := range sizes {
		device, free, known := FreeSpace(dir)
		if !known {
			continue
		}
		sums[device] += size
		if need := sums[device]; need > free {
			return fmt.Errorf("%w: a base backup needs %s on the file system of %s, but only %s "+
				"is free; free disk space (`ferryman set-aside` lists preserved data directories), or turn backups on, "+
				"with which a clone can overwrite the old data", dbhooks.ErrNoRoom, need.Human(), dir, free.Human())
		}
	}
	return nil
}

// FreeSpace returns the device of dir and its free space. known is false if that cannot be read, or
// if compression may make it an underestimate.
func FreeSpace(dir string) (device uint64, free model.Bytes, known bool) {
	const zfs, btrfs = 0x2fc12fc1, 0x9123683e
	var file syscall.Stat_t
	var disk syscall.Statfs_t
	if syscall.Stat(dir, &file) != nil || syscall.Statfs(dir, &disk) != nil {
		return 0, 0, false
	}
	return uint64(file.Dev), model.Bytes(disk.Bavail) * model.Bytes(disk.Bsize),
		uint32(disk.Type) != zfs && uint32(disk.Type) != btrfs
}

// CopyRoom returns the room for a second copy, or nil if that is unknown. It includes the file
// systems of former tablespaces, which a restore may bring back.
func (d *Dir) CopyRoom(data string) *model.CopyRoom {
	dirs := slices.DeleteFunc(d.UsedVolumes(), func(dir string) bool {
		return !fsutil.Exists(dir) || files.Same(dir, filepath.Join(data, wal.DirName))
	})
	for _, v := range tablespaces(data) {
		dirs = append(dirs, v.Dir)
	}
	beside, known := d.RoomIn(append(dirs, data), true)
	if !known {
		return nil
	}
	room := &model.CopyRoom{Beside: max(0, beside), InPlace: d.size.Load().inPlace}
	if dir := d.cfg.Extra[conf.OptionVerifyDir]; dir != "" && unix.Access(dir, unix.W_OK) == nil {
		scratch, _ := d.RoomIn([]string{dir}, true) // if that is unknown, a verification finds out
		room.Scratch = max(0, scratch)
	}
	return room
}

// measuredSize is the last result of MeasureSize.
type measuredSize struct {
	inPlace model.Bytes
	next    time.Time
}

// MeasureSize updates model.CopyRoom.InPlace when that is due. It lists every file, so it spends at
// most a two-hundredth of the time on that.
func (d *Dir) MeasureSize(data string) {
	began := time.Now()
	if began.Before(d.size.Load().next) {
		return
	}
	var inPlace model.Bytes
	if own, _, err := d.KnownVolumes(data); err == nil {
		// Rounding keeps the status from changing with every write.
		if room, fits := d.Fits(own, slices.Concat(own.Database(), own.Spare(DeltaSuffix)), math.MaxInt64, false); !fits {
			inPlace = max(1, room&^(1<<20-1))
		}
	}
	d.size.Store(measuredSize{inPlace, time.Now().Add(max(5*time.Second, 200*time.Since(began)))})
}

// RoomIn returns how large a copy could be on the file systems of dirs together, apart from its
// WAL. With reserve, it leaves each of them the space that a running server needs.
func (d *Dir) RoomIn(dirs []string, reserve bool) (room model.Bytes, known bool) {
	seen := map[uint64]bool{}
	for _, dir := range dirs {
		device, free, known := FreeSpace(dir)
		if !known {
			return 0, false
		}
		if _, size, err := hostfs.Space(dir); err == nil && reserve {
			free = max(0, d.UsableSpace(model.Disk{Free: free, Size: model.Bytes(size)}))
		}
		if !seen[device] {
			room, seen[device] = room+free, true
		}
	}
	return room - MinCloneWAL, true
}

// Fits reports whether a copy of the given size fits on the file systems of the volumes, and how
// much room there is. It replaces the files in present. pgBackRest reports no size for each
// tablespace, so their file systems count together.
func (d *Dir) Fits(on, present Volumes, size model.Bytes, reserve bool) (room model.Bytes, fits bool) {
	var dirs []string
	for _, v := range on.withoutWAL() {
		dirs = append(dirs, v.Dir)
	}
	free, known := d.RoomIn(dirs, reserve)
	if known && size > free { // measuring takes time
		free += present.withoutWAL().Size()
	}
	return max(0, free), !known || size <= free
}

// FitsEach reports whether each file system of the database in data has room for its part of a
// copy of the given size, which replaces the files in present. Fits cannot tell that if a
// tablespace is on a disk of its own.
func (d *Dir) FitsEach(data string, present Volumes, size model.Bytes) bool {
	live, _ := VolumesOf(data) // without a database, nothing is known
	byDevice := func(vs Volumes) map[uint64]Volumes {
		groups := map[uint64]Volumes{}
		for _, v := range vs.withoutWAL() {
			device, _, _ := FreeSpace(v.Dir)
			groups[device] = append(groups[device], v)
		}
		return groups
	}
	if len(byDevice(live)) < 2 {
		return true
	}
	copied := byDevice(present)
	for device, part := range byDevice(live.Database()) {
		if _, fits := d.Fits(part[:1], copied[device], min(size, part.Size()), true); !fits {
			return false
		}
	}
	return true
}
