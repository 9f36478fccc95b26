package redis

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

const (
	checksBackup = "is loading the backup"
	// progressEvery is how often a check reports its progress.
	progressEvery = 50 * time.Millisecond
)

// CheckSnapshot loads the RDB file in a scratch server with the real one's configuration. If the
// host has no memory for a second copy of the data, it runs redis-check-rdb instead, which decodes
// every value but keeps none.
func (e *Engine) CheckSnapshot(ctx context.Context, job dbhooks.BackupJob) error {
	program, err := e.program(job.Home)
	if err != nil {
		return err
	}
	path := filepath.Join(job.Dir, snapshotName)
	saved, err := memoryWhenSaved(path)
	if _, local := errors.AsType[*fs.PathError](err); local && !errors.Is(err, fs.ErrNotExist) {
		return err
	} else if err != nil {
		return fmt.Errorf("%w: %w", dbhooks.ErrDamagedBackup, err)
	}
	lines, _, err := e.configuration(job.Parameters)
	if err != nil {
		return err
	}
	if need, spare := saved+saved/4, spareMemory(); need > spare {
		job.Notef("checked backup %s with redis-check-rdb instead of loading it, because "+
			"loading needs %s of memory and only %s is available", job.Backup.ID, model.Bytes(need).Human(), model.Bytes(spare).Human())
		if err := scanSnapshot(ctx, job, program, path); err != nil {
			return err
		}
		return checkMaxmemory(job, lines, saved, true)
	}
	loaded, err := e.loadSnapshot(ctx, job, program, lines)
	if err != nil {
		return err
	}
	return checkMaxmemory(job, lines, loaded.number("used_memory"), loaded.hasExpiringKeys())
}

// memoryWhenSaved returns the memory use of the server that saved the RDB file.
func memoryWhenSaved(path string) (uint64, error) {
	header, err := readFileHeader(path)
	if err != nil {
		return 0, err
	}
	used, err := strconv.ParseUint(header["used-mem"], 10, 64)
	if err != nil {
		return 0, errors.New("the RDB header has no valid used-mem field")
	}
	return used, nil
}

// spareMemory returns how much memory a scratch server may use. /proc/meminfo does not show a
// container's limit, of which the real server needs the other half.
func spareMemory() uint64 {
	_, available := proc.Memory()
	return min(available, hostMemory()/2)
}

// loadSnapshot returns the INFO of a scratch server that has loaded the RDB file.
func (e *Engine) loadSnapshot(ctx context.Context, job dbhooks.BackupJob, program string, lines []directive) (in info, err error) {
	lines = slices.Clone(lines)
	for _, d := range [][2]string{{"save", ""}, {"maxmemory", "0"}, {"oom-score-adj", "no"}} {
		lines = append(lines, directive{name: d[0], args: d[1:]})
	}
	s, err := e.startScratch(ctx, program, lines, job.Dir)
	if err != nil {
		return nil, fmt.Errorf("cannot start a temporary server: %w", err)
	}
	defer s.stop()
	c, err := s.connect(ctx, e.cfg)
	if err == nil {
		defer c.Close()
		in, err = awaitLoad(ctx, job, c)
	}
	if err == nil || ctx.Err() != nil || isServerReply(err) {
		return in, err
	}
	// The server is exiting. After a failed load it first scans the file to describe the damage.
	select {
	case <-s.exited:
		return nil, explainLoad(job, s.lines, s.output.String())
	case <-ctx.Done():
		return nil, errors.Join(err, ctx.Err())
	}
}

func awaitLoad(ctx context.Context, job dbhooks.BackupJob, c *client) (info, error) {
	ticker := time.NewTicker(progressEvery)
	defer ticker.Stop()
	for {
		in, err := queryInfo(ctx, c)
		if err != nil || !in.loading() {
			return in, err
		}
		job.Report(model.Work{
			What: checksBackup, Done: size(in, "loading_loaded_bytes"), Total: size(in, "loading_total_bytes"),
		})
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// scanSnapshot runs the server program under the name that makes it check a file.
func scanSnapshot(ctx context.Context, job dbhooks.BackupJob, program, path string) error {
	var output bytes.Buffer
	cmd := scratchCommand(ctx, program, path)
	cmd.Args[0], cmd.Dir, cmd.Stdout, cmd.Stderr = "redis-check-rdb", job.Dir, &output, &output
	if err := cmd.StartExpendable(); err != nil {
		return err
	}
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	ticker := time.NewTicker(progressEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			counters, _ := proc.IO(cmd.Process.Pid) // zero if the process has just exited
			job.Report(model.Work{What: checksBackup, Done: model.Bytes(counters.RChar), Total: job.Backup.Size})
		case err := <-exited:
			if err == nil || ctx.Err() != nil {
				return ctx.Err()
			}
			return explainLoad(job, nil, output.String())
		}
	}
}

// What servers and redis-check-rdb print about an RDB file that they cannot load.
var (
	unsuitedSnapshot = regexp.MustCompile(`Can't handle RDB format version \d+|` +
		`(Data file was created with|The RDB file contains (AUX )?module data)[^\n]*`)
	damagedSnapshot = regexp.MustCompile(`(Wrong signature|Wrong RDB checksum|RDB CRC error|Short read|` +
		`Unexpected EOF|Internal error in RDB|RDB ERROR DETECTED)[^\n]*`)
)

// explainLoad returns why a program that printed output could not load an RDB file.
func explainLoad(job dbhooks.BackupJob, lines []directive, output string) error {
	why := unsuitedSnapshot.FindString(output)
	header, err := readFileHeader(filepath.Join(job.Dir, snapshotName))
	if err == nil && strings.Contains(output, "Wrong signature") { // a valid signature of another product
		why = "it was saved by " + newBuild(header["redis-ver"], header["valkey-ver"]).String()
	}
	if why != "" {
		return fmt.Errorf("%w: this server cannot load the backup (%s); use the version, modules and number "+
			"of databases that the backup was taken with", model.ErrInvalid, why)
	}
	if why := damagedSnapshot.FindString(output); why != "" {
		return fmt.Errorf("%w: Redis cannot load the backup: %s", dbhooks.ErrDamagedBackup, why)
	}
	return fmt.Errorf("the temporary server exited while loading the backup: %s",
		cmp.Or(exitReason(lines, output), "the server printed no error, and may have run out of memory"))
}
