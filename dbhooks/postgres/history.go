package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"ferryman"
)

// Timelines returns the promotions that led to this node's data, oldest first, from the timeline
// history files.
func (e *Engine) Timelines(ctx context.Context) ([]ferryman.Branch, error) {
	data, err := e.data(ctx)
	if err != nil {
		return nil, err
	}
	dir := filepath.Join(data, "pg_wal")
	names, err := filepath.Glob(filepath.Join(dir, "????????.history"))
	if err != nil || len(names) == 0 {
		return nil, err
	}
	raw, err := os.ReadFile(names[len(names)-1]) // the newest file lists all earlier timelines
	if err != nil {
		return nil, ignore(err, fs.ErrNotExist)
	}
	number := strings.TrimSuffix(filepath.Base(names[len(names)-1]), ".history")
	next, err := strconv.ParseUint(number, 16, 32)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", names[len(names)-1], err)
	}
	var all []ferryman.Branch
	for line := range strings.Lines(string(raw)) {
		words := strings.SplitN(strings.TrimSpace(line), "\t", 3)
		before := parseBranches(line)
		if len(before) != 1 {
			continue
		}
		b := ferryman.Branch{Timeline: before[0].timeline, End: uint64(before[0].end)}
		if len(words) == 3 {
			b.Reason = words[2]
		}
		all = append(all, b)
	}
	for i := range all {
		began := next
		if i+1 < len(all) {
			began = uint64(all[i+1].Timeline)
		}
		all[i].At, err = changed(filepath.Join(dir, fmt.Sprintf("%08X.history", began)))
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}

// changed returns a file's modification time, or the zero time if the file does not exist.
func changed(path string) (time.Time, error) {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return time.Time{}, nil
	}
	if err != nil {
		return time.Time{}, err
	}
	return info.ModTime(), nil
}
