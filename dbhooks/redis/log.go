package redis

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"ferryman/model"
)

// stopsWithin is how soon a server is expected to stop after its AOF was closed.
const stopsWithin = time.Minute

// saveOrNot makes a server save a snapshot at shutdown and exit even if that fails. Without force,
// Redis would keep running.
const saveOrNot = "save force"

const (
	logName      = "appendonlydir"
	manifestName = "appendonly.aof.manifest"
	oldLogName   = "appendonly.aof"           // the single AOF file before Redis 7
	firstLogName = "temp-appendonly.aof.incr" // used until a new AOF has its first base file
)

// logFile is one file of a multi-part AOF.
type logFile struct {
	name    string // relative to the data directory
	size    int64
	changed time.Time
}

// aofFiles lists the AOF files in load order. It is empty if there is no AOF.
type aofFiles []logFile

// readAOF lists the AOF files on disk. See
// https://redis.io/docs/latest/operate/oss_and_stack/management/persistence/#how-it-works.
func (e *Engine) readAOF() (aofFiles, error) {
	names, err := e.logNames()
	if err != nil {
		return nil, fmt.Errorf("read the AOF: %w", err)
	}
	var log aofFiles
	for _, name := range names {
		info, err := os.Stat(filepath.Join(e.cfg.Dir, name))
		if err != nil {
			return nil, fmt.Errorf("read the AOF: %w", err)
		}
		log = append(log, logFile{name, info.Size(), info.ModTime()})
	}
	return log, nil
}

// changed returns the time of the last write to the AOF.
func (l aofFiles) changed() time.Time {
	return slices.MaxFunc(l, func(a, b logFile) int { return a.changed.Compare(b.changed) }).changed
}

func (e *Engine) logNames() ([]string, error) {
	raw, err := os.ReadFile(filepath.Join(e.cfg.Dir, logName, manifestName))
	if err == nil {
		return parseManifest(string(raw))
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if _, err := os.Stat(filepath.Join(e.cfg.Dir, oldLogName)); err == nil {
		return []string{oldLogName}, nil
	}
	return nil, nil
}

// parseManifest returns the base file and the incremental files. Files of type h are obsolete.
func parseManifest(text string) ([]string, error) {
	var base, more []string
	for line := range strings.Lines(text) {
		fields := map[string]string{}
		words := strings.Fields(line)
		if len(words) == 0 || strings.HasPrefix(line, "#") {
			continue
		}
		for i := 0; i+1 < len(words); i += 2 {
			fields[words[i]] = strings.Trim(words[i+1], `"`)
		}
		name := filepath.Join(logName, filepath.Base(fields["file"]))
		switch fields["type"] {
		case "b":
			base = append(base, name)
		case "i":
			more = append(more, name)
		case "h":
		default:
			return nil, fmt.Errorf("%s has a line in an unknown format: %.80q", manifestName, line)
		}
	}
	if len(base)+len(more) == 0 {
		return nil, fmt.Errorf("%s lists no files", manifestName)
	}
	return append(base, more...), nil
}

// sequenceNumber returns the sequence number of an incremental file (12 for
// appendonly.aof.12.incr.aof), or 0 for any other file.
func sequenceNumber(name string) int {
	parts := strings.Split(filepath.Base(name), ".")
	if len(parts) != 5 || parts[3] != "incr" {
		return 0
	}
	n, err := strconv.Atoi(parts[2])
	if err != nil {
		return 0
	}
	return n
}

// sumBefore returns the checksum of up to 4 KiB before offset end in an AOF file.
func (e *Engine) sumBefore(name string, end int64) (uint32, error) {
	const length = 4 << 10
	f, err := os.Open(filepath.Join(e.cfg.Dir, name))
	if err != nil {
		return 0, err
	}
	defer f.Close()
	begin := max(0, end-length)
	var b bytes.Buffer
	n, err := io.Copy(&b, io.NewSectionReader(f, begin, end-begin))
	if err == nil && n < end-begin {
		err = io.ErrUnexpectedEOF
	}
	return crc32.ChecksumIEEE(b.Bytes()), err
}

// hasCompleteAOF reports whether the AOF is enabled and contains the whole dataset.
func (e *Engine) hasCompleteAOF(in info) bool {
	return in["aof_enabled"] == "1" && !in.loading() && !e.writesInitialAOF(in)
}

// writesLog describes an instance after its AOF was enabled or a full resync replaced its data.
const writesLog = "is writing its initial AOF"

// writesInitialAOF reports whether the server is writing its initial AOF, after the AOF was enabled
// or after a full resync. The AOF is unusable until then. INFO alone does not distinguish this from
// a normal rewrite.
func (e *Engine) writesInitialAOF(in info) bool {
	if in["aof_enabled"] != "1" || in["aof_rewrite_in_progress"] != "1" && in["aof_rewrite_scheduled"] != "1" {
		return false
	}
	log, err := e.readAOF()
	_, first := os.Stat(filepath.Join(e.cfg.Dir, logName, firstLogName))
	return in["aof_rewrite_in_progress"] != "1" || err != nil || len(log) < 2 || !errors.Is(first, fs.ErrNotExist)
}

// writesAreInAOF reports whether all acknowledged writes are in the AOF, or soon will be.
func (e *Engine) writesAreInAOF(in info) bool {
	return !e.writesInitialAOF(in) && (in["aof_enabled"] != "1" || in["aof_last_write_status"] != "err")
}

// mostUnwritten limits the AOF buffer of a replica that cannot write to disk. A primary would
// reject writes, but a replica keeps receiving them.
const mostUnwritten = 64 << 20

func overflows(in info) bool {
	return !in.master() && in["aof_last_write_status"] == "err" && in.number("aof_buffer_length") > mostUnwritten
}

// wantsAOF reports whether the AOF should be enabled. Data need it to survive a power failure, so
// only a parameter can disable it.
func wantsAOF(parameters map[string]string) bool {
	for name, value := range parameters {
		if d := parameter(name, value); d.name == "appendonly" {
			return !strings.EqualFold(d.value(), "no")
		}
	}
	return true
}

func (e *Engine) wantsAOF() bool {
	parameters, err := e.parameters()
	return err != nil || wantsAOF(parameters)
}

// turnLogOn enables the AOF at run time, which writes the whole dataset to it. A server started
// with appendonly and no AOF would come up empty.
func (e *server) turnLogOn(ctx context.Context, in info) error {
	e.preset(ctx)
	again := overflows(in) // a restarted AOF buffers nothing until there is disk space
	if in["aof_enabled"] == "1" && !again || in.loading() || !e.wantsAOF() {
		return nil
	}
	if again {
		if err := e.client.ConfigSet(ctx, "appendonly", "no").Err(); err != nil {
			return fmt.Errorf("restart the AOF: %w", err)
		}
	}
	if err := e.client.ConfigSet(ctx, "appendonly", "yes").Err(); err != nil {
		return fmt.Errorf("cannot enable the AOF: %w; see the Redis log", err)
	}
	return nil
}

// applyAOFSetting enables the AOF or, if the parameters disable it, saves a snapshot and turns it
// off.
func (e *server) applyAOFSetting(ctx context.Context, in info) error {
	if in["aof_enabled"] != "1" || in.loading() || e.wantsAOF() {
		return e.turnLogOn(ctx, in)
	}
	if err := e.saveSnapshot(ctx); err != nil { // so far the data are only in the AOF
		return err
	}
	return e.client.ConfigSet(ctx, "appendonly", "no").Err()
}

// reconfigure wraps configure so that the data stay on disk when appendonly changes.
func (e *Engine) reconfigure(ctx context.Context, args model.Args) (model.Result, error) {
	if !wantsAOF(args.Parameters) {
		err := e.whileRunning(ctx, func(db *server, in info) error {
			if in["aof_enabled"] != "1" {
				return nil
			}
			return db.saveSnapshot(ctx)
		})
		if err != nil {
			return model.Result{}, err
		}
	}
	result, err := e.configure(ctx, args)
	e.mu.Lock()
	e.drift.overridden.at = time.Time{} // the warnings concern the previous parameters
	e.mu.Unlock()
	if err == nil {
		err = e.whileRunning(ctx, func(db *server, in info) error { return db.turnLogOn(ctx, in) })
	}
	return result, err
}

// whileRunning calls f if the server is running and initialised, and has not lost its data.
func (e *Engine) whileRunning(ctx context.Context, f func(*server, info) error) error {
	db, err := e.session(ctx)
	if isNotListening(err) {
		return nil
	}
	if err != nil {
		return err
	}
	defer db.client.Close()
	st, err := e.load()
	if err != nil {
		return err
	}
	in, err := db.readInfo(ctx)
	if err != nil {
		return err
	}
	if st = st.with(in.hasData()); !st.Initialised || e.cameUpEmpty(st, in) {
		return nil
	}
	return f(db, in)
}

// unsaved returns why acknowledged writes may not be on disk a second later, or "".
func (e *Engine) unsaved(in info) string {
	if !in.loading() && e.writesInitialAOF(in) {
		if in["aof_last_bgrewrite_status"] == "err" {
			return "the initial AOF could not be written, possibly because the disk is full; free up " +
				"space in " + e.cfg.Dir + "; until then Redis cannot shut down, and `systemctl stop` will wait"
		}
		return "the initial AOF is not complete yet"
	}
	if overflows(in) {
		return "the AOF cannot be written, and its buffer is filling up memory; free up space in " + e.cfg.Dir
	}
	if in["aof_enabled"] == "1" || in.loading() || e.stops(in) || !e.wantsAOF() {
		return ""
	}
	return "the AOF is disabled, so a crash would lose all writes since the last RDB snapshot"
}

// startsFromAOF reports whether the next start loads the AOF rather than the RDB snapshot. The AOF
// is safer, because it is synced every second. But loading it loses the replication ID and offset
// and forces a full resync, which the snapshot of a clean shutdown avoids. The snapshot is
// therefore used if it is proven to be as complete as the AOF.
func (e *Engine) startsFromAOF(parameters map[string]string) (bool, error) {
	log, err := e.readAOF()
	if err != nil {
		return true, nil // let Redis report the problem
	}
	if len(log) == 0 {
		return false, nil
	}
	at, err := e.snapshot()
	if errors.Is(err, fs.ErrNotExist) {
		return true, nil
	}
	if err == nil && e.covers(at, log) {
		return false, nil
	}
	// An AOF disabled by a parameter, an operator or a previous manager stays on disk. Only in
	// those cases do timestamps decide, since the clock may be wrong.
	marked, closed := e.marked(log)
	disabled := closed || !wantsAOF(parameters)
	if marked && !disabled {
		return true, nil
	}
	saved, err := e.snapshotTime()
	if err != nil {
		return false, fmt.Errorf("cannot determine whether %s is newer than the AOF: %w; if the file is "+
			"damaged, move it away to start from the AOF, which may lack recent writes; otherwise upgrade Ferryman",
			filepath.Join(e.cfg.Dir, snapshotName), err)
	}
	if disabled {
		return saved.Before(log.changed().Truncate(time.Second)), nil
	}
	return !saved.After(log.changed()), nil
}

// closeAOF disables the AOF before a stop, so that the shutdown snapshot covers it and the next
// start can use that snapshot (see startsFromAOF). Redis would also refuse to stop while writing
// its initial AOF. safe means that all data are in the AOF or on the primary, in which case a full
// disk does not prevent the shutdown.
func (e *server) closeAOF(ctx context.Context, in info, safe bool) error {
	if in["aof_enabled"] != "1" {
		return nil
	}
	end := "save"
	if safe {
		end = saveOrNot
		if e.hasCompleteAOF(in) && !e.snapshotFits() {
			return e.client.ConfigSet(ctx, "shutdown-on-sigterm", "nosave").Err()
		}
	}
	if err := e.client.ConfigSet(ctx, "shutdown-on-sigterm", end).Err(); err != nil {
		return err
	}
	if err := e.client.ConfigSet(ctx, "appendonly", "no").Err(); err != nil {
		return fmt.Errorf("disable the AOF: %w", err)
	}
	e.stopsSoon(in)
	log, err := e.readAOF()
	if err != nil || len(log) == 0 {
		return err
	}
	if in, err = queryInfo(ctx, e.client); err != nil {
		return err
	}
	return e.markClosed(log, place{in.history(), in.position()})
}

// markClosed records that the AOF, which must exist, has nothing beyond at and will not grow.
func (e *Engine) markClosed(log aofFiles, at place) error {
	last := log[len(log)-1]
	e.marker.mu.Lock()
	defer e.marker.mu.Unlock()
	return e.write(mark{place: at, File: last.name, Seen: last.size, Size: last.size, Most: true})
}

// stopsSoon records that the server is being prepared for a stop.
func (e *Engine) stopsSoon(in info) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.closed, e.closedAt = in["run_id"], time.Now()
}

// stops reports whether stopsSoon was recently called for this process.
func (e *Engine) stops(in info) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.closed == in["run_id"] && time.Since(e.closedAt) < stopsWithin
}

// snapshotFits reports whether a snapshot is likely to fit on the disk, assuming that it is no
// larger than the AOF.
func (e *Engine) snapshotFits() bool {
	log, err := e.readAOF()
	free, err1 := e.freeBytes()
	if err != nil || err1 != nil {
		return true
	}
	size := int64(0)
	for _, f := range log {
		size += f.size
	}
	return free > uint64(size)
}

// freeBytes returns the available bytes on the data directory's file system.
func (e *Engine) freeBytes() (uint64, error) {
	var disk syscall.Statfs_t
	err := syscall.Statfs(e.cfg.Dir, &disk)
	return disk.Bavail * uint64(disk.Bsize), err
}
