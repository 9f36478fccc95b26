package main

import (
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

const (
	budgetSeconds   = 50 * 60 // for the estimates of all stages that CI selects
	rotationSeconds = 6 * 60  // of the budget, reserved for the rotation
	secondsPerDay   = 24 * 60 * 60

	// cutoff keeps a run under an hour on a machine that is slower than the estimates.
	cutoff = 56 * time.Minute

	deferred = "deferred" // the reason of a job that does not run
)

// A job is a stage together with the reason why it was selected.
type job struct {
	stage
	reason  string
	subtest string // pattern; empty selects all
}

// mayStart reports whether CI has time left for j, even if j exceeds its estimate by a quarter.
func (j job) mayStart(elapsed time.Duration) bool {
	return j.tier == core || elapsed+time.Duration(j.seconds)*time.Second*5/4 <= cutoff
}

// schedule returns CI's jobs: the core stages, the stages that the changed files touch, and the
// day's share of the rotation. Touched stages that exceed the budget are deferred.
func schedule(stages []stage, changed []string, day int) []job {
	reasons, left := map[string]string{}, budgetSeconds
	pick := func(s stage, reason string) {
		reasons[s.name] = reason
		left -= s.seconds
	}
	for _, s := range stages {
		if s.tier == core {
			pick(s, "core")
		}
	}
	// The rotation is picked before the touched stages, so that these cannot starve it.
	shares := rotation(stages)
	for _, s := range shares[day%len(shares)] {
		pick(s, "rotation")
	}
	for _, s := range stages {
		switch {
		case s.tier != rotating || reasons[s.name] != "":
		case s.touchedBy(changed) && s.seconds <= left:
			pick(s, "touched")
		default:
			reasons[s.name] = deferred
		}
	}

	var jobs []job
	for _, reason := range []string{"core", "touched", "rotation", deferred} {
		for _, s := range stages {
			if reasons[s.name] == reason {
				jobs = append(jobs, job{stage: s, reason: reason})
			}
		}
	}
	return jobs
}

// rotation divides the rotating stages into daily shares of at most rotationSeconds. A longer stage
// gets a day to itself.
func rotation(stages []stage) [][]stage {
	var shares [][]stage
	var used []int
	for _, s := range stages {
		if s.tier != rotating {
			continue
		}
		i := 0
		for i < len(used) && used[i]+s.seconds > rotationSeconds {
			i++
		}
		if i == len(used) {
			shares, used = append(shares, nil), append(used, 0)
		}
		shares[i] = append(shares[i], s)
		used[i] += s.seconds
	}
	return shares
}

// recentChanges returns the files changed by unreleased commits in the 24 hours up to HEAD, and
// HEAD's day since the Unix epoch. It ignores the clock, so a commit always gets the same stages.
func recentChanges() (files []string, day int, err error) {
	head, err := git("log", "-1", "--format=%ct")
	if err != nil {
		return nil, 0, err
	}
	committed, err := strconv.Atoi(head)
	if err != nil {
		return nil, 0, fmt.Errorf("parse the time of HEAD: %w", err)
	}
	raw, err := os.ReadFile("scripts/releases")
	if err != nil {
		return nil, 0, err
	}
	releases := strings.Split(strings.TrimSpace(string(raw)), "\n")
	names, err := git("log", "--format=", "--name-only", "--no-renames",
		fmt.Sprint("--max-age=", committed-secondsPerDay), releases[len(releases)-1]+"..HEAD")
	return strings.Split(names, "\n"), committed / secondsPerDay, err
}

func git(args ...string) (string, error) {
	cmd := exec.Command("git", args...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w; --ci needs a clone with its full history", cmd, err)
	}
	return strings.TrimSpace(string(out)), nil
}
