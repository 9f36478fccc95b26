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

	"ferryman"
)

// stopsWithin is how soon a server is expected to stop once its log was closed for that.
const stopsWithin = time.Minute

// saveOrNot has a server save a snapshot as it stops, and end also where that fails. Without it
// Redis runs on.
const saveOrNot = "save force"

const (
	logName      = "appendonlydir"
	manifestName = "appendonly.aof.manifest"
	oldLogName   = "appendonly.aof"           // before Redis 7 the log is this one file
	firstLogName = "temp-appendonly.aof.incr" // where Redis keeps what comes until a log that was turned on has its first base
)

// logFile is one of the files that a log of commands consists of.
type logFile struct {
	name    string // below the data directory
	size    int64
	changed time.Time
}

// commandLog is the log of commands as it is on disk: files in the order in which a start loads
// them. It is empty where there is none.
type commandLog []logFile

// readLog reads which files those are:
// https://redis.io/docs/latest/operate/oss_and_stack/management/persistence/#how-it-works.
func (e *Engine) readLog() (commandLog, error) {
	names, err := e.logNames()
	if err != nil {
		return nil, fmt.Errorf("read the AOF: %w", err)
	}
	var log commandLog
	for _, name := range names {
		info, err := os.Stat(filepath.Join(e.cfg.Dir, name))
		if err != nil {
			return nil, fmt.Errorf("read the AOF: %w", err)
		}
		log = append(log, logFile{name, info.Size(), info.ModTime()})
	}
	return log, nil
}

// changed is when something was written to it last.
func (l commandLog) changed() time.Time {
	return slices.MaxFunc(l, func(a, b logFile) int { return a.changed.Compare(b.changed) }).changed
}

func (e *Engine) logNames() ([]string, error) {
	raw, err := os.ReadFile(filepath.Join(e.cfg.Dir, logName, manifestName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if names := parseManifest(string(raw)); len(names) > 0 {
		return names, nil
	}
	if _, err := os.Stat(filepath.Join(e.cfg.Dir, oldLogName)); err == nil {
		return []string{oldLogName}, nil
	}
	return nil, nil
}

// parseManifest returns the files that make up the data: the base, and what came after it. Those of
// type h are left over.
func parseManifest(text string) []string {
	var base, more []string
	for line := range strings.Lines(text) {
		fields := map[string]string{}
		words := strings.Fields(line)
		for i := 0; i+1 < len(words); i += 2 {
			fields[words[i]] = strings.Trim(words[i+1], `"`)
		}
		name := filepath.Join(logName, filepath.Base(fields["file"]))
		switch fields["type"] {
		case "b":
			base = append(base, name)
		case "i":
			more = append(more, name)
		}
	}
	return append(base, more...)
}

// number is that of a file of commands, which grow: appendonly.aof.12.incr.aof.
func number(name string) int {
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

// sumBefore is a sum of what a file of the log says just before a place in it.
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

// logs says whether the server's log of commands holds all that it holds itself.
func (e *Engine) logs(in info) bool {
	return in["aof_enabled"] == "1" && !in.loading() && !e.beginsLog(in)
}

// writesLog is what an instance does after its log was turned on, or a copy replaced its data.
const writesLog = "is writing its initial AOF"

// beginsLog says whether the server writes its log for the first time since it was turned on, or
// began anew after a copy: it is of no use until then. To INFO that is the same as a log that is
// written anew while it goes on.
func (e *Engine) beginsLog(in info) bool {
	if in["aof_enabled"] != "1" || in["aof_rewrite_in_progress"] != "1" && in["aof_rewrite_scheduled"] != "1" {
		return false
	}
	log, err := e.readLog()
	_, first := os.Stat(filepath.Join(e.cfg.Dir, logName, firstLogName))
	return in["aof_rewrite_in_progress"] != "1" || err != nil || len(log) < 2 || !errors.Is(first, fs.ErrNotExist)
}

// inLog says whether all that the server acknowledged is in its log of commands, or soon will be.
func (e *Engine) inLog(in info) bool {
	return !e.beginsLog(in) && (in["aof_enabled"] != "1" || in["aof_last_write_status"] != "err")
}

// mostUnwritten is how much a replica may keep in its memory of a log that it cannot write. A
// primary refuses writes then, and a replica gets more and more.
const mostUnwritten = 64 << 20

func overflows(in info) bool {
	return !in.master() && in["aof_last_write_status"] == "err" && in.number("aof_buffer_length") > mostUnwritten
}

// wantsLog: a log of commands is what makes data outlive a loss of power, so that only the
// parameters can say no.
func wantsLog(parameters map[string]string) bool {
	for name, value := range parameters {
		if d := parameter(name, value); d.name == "appendonly" {
			return !strings.EqualFold(d.value(), "no")
		}
	}
	return true
}

func (e *Engine) wantsLog() bool {
	parameters, err := e.parameters()
	return err != nil || wantsLog(parameters)
}

// turnLogOn has the running server keep a log of commands, which begins with all that it holds. A
// start with appendonly would come up empty where there is none yet.
func (e *server) turnLogOn(ctx context.Context, in info) error {
	e.preset(ctx)
	again := overflows(in) // one that begins anew keeps nothing in memory until it has room
	if in["aof_enabled"] == "1" && !again || in.loading() || !e.wantsLog() {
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

// keepLog has the running server keep a log of commands or, where the parameters want none, go on
// without the one that it started from.
func (e *server) keepLog(ctx context.Context, in info) error {
	if in["aof_enabled"] != "1" || in.loading() || e.wantsLog() {
		return e.turnLogOn(ctx, in)
	}
	if err := e.snap(ctx); err != nil { // what is on disk is only that log
		return err
	}
	return e.client.ConfigSet(ctx, "appendonly", "no").Err()
}

// reconfigure is configure that leaves the data on disk, whatever the parameters say of the log.
func (e *Engine) reconfigure(ctx context.Context, args ferryman.Args) (ferryman.Result, error) {
	if !wantsLog(args.Parameters) {
		err := e.whileRunning(ctx, func(db *server, in info) error {
			if in["aof_enabled"] != "1" {
				return nil
			}
			return db.snap(ctx)
		})
		if err != nil {
			return ferryman.Result{}, err
		}
	}
	result, err := e.configure(ctx, args)
	if err == nil {
		err = e.whileRunning(ctx, func(db *server, in info) error { return db.turnLogOn(ctx, in) })
	}
	return result, err
}

// whileRunning calls f if there is a server that holds a database.
func (e *Engine) whileRunning(ctx context.Context, f func(*server, info) error) error {
	db, err := e.dial(ctx)
	if absent(err) {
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
	in, err := db.look(ctx)
	if err != nil {
		return err
	}
	if st = st.with(in.hasData()); !st.Initialised || e.cameUpEmpty(st, in) {
		return nil
	}
	return f(db, in)
}

// unsaved says why what is acknowledged may not be on disk a second later.
func (e *Engine) unsaved(in info) string {
	if !in.loading() && e.beginsLog(in) {
		if in["aof_last_bgrewrite_status"] == "err" {
			return "the initial AOF could not be written, possibly because the disk is full; free up " +
				"space in " + e.cfg.Dir + "; until then Redis cannot shut down, and `systemctl stop` will wait"
		}
		return "the initial AOF is not complete yet"
	}
	if overflows(in) {
		return "the AOF cannot be written, and its buffer is filling up memory; free up space in " + e.cfg.Dir
	}
	if in["aof_enabled"] == "1" || in.loading() || e.stops(in) || !e.wantsLog() {
		return ""
	}
	return "the AOF is disabled, so a crash would lose all writes since the last RDB snapshot"
}

// startsFromLog says whether the next start loads the log of commands, and not the snapshot. The
// log is what to trust: it is on disk a second after each write. But a server that loads it forgets
// history and position, so that it needs a full copy from its primary; one that loads the snapshot
// of a clean stop goes on where it was. So it is the snapshot when that is proven to hold all that
// the log does.
func (e *Engine) startsFromLog(parameters map[string]string) bool {
	log, err := e.readLog()
	if err != nil {
		return true // and Redis says what is wrong with it
	}
	if len(log) == 0 {
		return false
	}
	at, err := e.snapshot()
	if errors.Is(err, fs.ErrNotExist) {
		return true
	}
	if err == nil && e.covers(at, log) {
		return false
	}
	// A log that was given up stays on disk: by the parameters, by a person, or by who ran the
	// server before. Only for those does the clock decide, which may be wrong.
	began, changed := e.began(), log.changed()
	marked, closed := e.marked(log)
	if closed || !wantsLog(parameters) {
		return began.Before(changed.Truncate(time.Second))
	}
	return marked || !began.After(changed)
}

// closeLog makes the end of the data on disk one that the next start can go on from, see
// startsFromLog: the log ends here, and the snapshot that the server saves as it stops holds all
// that is in it. Without that the server would also not stop while its log is written for the first
// time. Safe says that what the server holds is in its log, or with its primary: then a full disk
// does not keep it from its end.
func (e *server) closeLog(ctx context.Context, in info, safe bool) error {
	if in["aof_enabled"] != "1" {
		return nil
	}
	end := "save"
	if safe {
		end = saveOrNot
		if e.logs(in) && !e.hasRoom() {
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
	log, err := e.readLog()
	if err != nil || len(log) == 0 {
		return err
	}
	if in, err = ask(ctx, e.client); err != nil {
		return err
	}
	last := log[len(log)-1]
	e.marker.mu.Lock()
	defer e.marker.mu.Unlock()
	return e.write(mark{place: place{in.history(), in.position()}, File: last.name, Seen: last.size, Size: last.size, Most: true})
}

// stopsSoon notes that the server is made ready for its stop.
func (e *Engine) stopsSoon(in info) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.closed, e.closedAt = in["run_id"], time.Now()
}

// stops says whether it was, a moment ago.
func (e *Engine) stops(in info) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.closed == in["run_id"] && time.Since(e.closedAt) < stopsWithin
}

// hasRoom says whether a snapshot of the data has room on the disk, as far as that can be known: it
// is no longer than the log is.
func (e *Engine) hasRoom() bool {
	log, err := e.readLog()
	free, err1 := e.free()
	if err != nil || err1 != nil {
		return true
	}
	size := int64(0)
	for _, f := range log {
		size += f.size
	}
	return free > uint64(size)
}

// free is how much room the disk with the data has.
func (e *Engine) free() (uint64, error) {
	var disk syscall.Statfs_t
	err := syscall.Statfs(e.cfg.Dir, &disk)
	return disk.Bavail * uint64(disk.Bsize), err
}
