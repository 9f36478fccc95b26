package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"ferryman/internal/host/atomicfile"
)

// A history is what earlier runs of CI on this machine have found.
type history struct {
	// Start is the commit at which the history began. It orders the jobs that have not run yet, so
	// that machines without a history do not all choose the same ones.
	Start string             `json:"start"`
	Runs  int                `json:"runs"`
	Jobs  map[string]lastRun `json:"jobs"`
}

type lastRun struct {
	Run    int    `json:"run"` // counted from 1
	Commit string `json:"commit"`
	Failed bool   `json:"failed,omitempty"`
}

func historyFile() (string, error) {
	dir, err := os.UserCacheDir()
	return filepath.Join(dir, "ferryman", "ci-history.json"), err
}

// loadHistory reads the history, or begins one at head.
func loadHistory(file, head string) (*history, error) {
	h := &history{Start: head, Jobs: map[string]lastRun{}}
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return h, h.save(file)
	} else if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, h); err != nil {
		return nil, fmt.Errorf("%s: %w; delete it to begin a new history", file, err)
	}
	return h, nil
}

// add records a run on head.
func (h *history) add(results []*result, head string) {
	h.Runs++
	for _, r := range results {
		h.Jobs[r.job.name] = lastRun{Run: h.Runs, Commit: head, Failed: !r.passed()}
	}
}

func (h *history) save(file string) error {
	text, err := json.MarshalIndent(h, "", "\t")
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}
	return atomicfile.Write(file, text, 0o644)
}

// changedFiles returns, for each job, the files that have changed since it last ran. For a job that
// has not run on this branch, it returns those that changed within a day before HEAD.
func (h *history) changedFiles(jobs []job) (map[string][]string, error) {
	date, err := git("log", "-1", "--format=%ct")
	if err != nil {
		return nil, err
	}
	seconds, err := strconv.Atoi(date)
	if err != nil {
		return nil, err
	}
	dayBefore, err := git("rev-list", "-1", fmt.Sprint("--min-age=", seconds-24*60*60), "HEAD")
	if err != nil {
		return nil, err
	}
	byJob, byCommit := map[string][]string{}, map[string][]string{}
	for _, j := range jobs {
		commit := h.Jobs[j.name].Commit
		if _, ok := byCommit[commit]; !ok {
			base := commit
			if _, err := git("merge-base", "--is-ancestor", base, "HEAD"); err != nil {
				base = cmp.Or(dayBefore, "HEAD")
			}
			names, err := git("diff", "--name-only", base, "--")
			if err != nil {
				return nil, err
			}
			byCommit[commit] = strings.Fields(names)
		}
		byJob[j.name] = byCommit[commit]
	}
	return byJob, nil
}

func git(args ...string) (string, error) {
	cmd := exec.Command("git", args...)
	out, err := cmd.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("%s: %w: %s; --ci needs a clone with its history", cmd, err, exit.Stderr)
	}
	return strings.TrimSpace(string(out)), err
}
