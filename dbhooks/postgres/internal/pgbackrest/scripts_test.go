package pgbackrest

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/testing/testflag"
	"ferryman/model"
)

const segmentSize, gibibyte = 100 << 20, 1 << 30

// The behaviors of a fake repository, as the script that replaces pgBackRest.
const (
	works = `case "$*" in *repo-get*) echo '"cluster": ""';; *:async*) exit 1;; *) echo "$*" >>"$0.pushed";; esac`
	fails = "echo unreachable >&2; exit 49"
	// rejects simulates a repository that already has different content under every name.
	rejects = `case "$*" in *repo-get*) echo '"cluster": ""';; *) echo with a different checksum >&2; exit 45;; esac`
)

const freeVariable = "FERRYMAN_TEST_FREE"

// Variables are initialized before init runs a script's command in this executable.
var _ = func() bool {
	measureDisk = func(string) (free, size uint64, err error) {
		free, err = strconv.ParseUint(os.Getenv(freeVariable), 10, 64)
		return free, 100 * gibibyte, err
	}
	return true
}()

// fakeServer is a data directory with queued segments, on a disk of 100 GiB.
type fakeServer struct {
	t             *testing.T
	data          string
	first, second Tool
}

func segmentName(n int) string { return fmt.Sprintf("00000001%016X", n) }

func newFakeServer(t *testing.T, waiting, free int) *fakeServer {
	s := &fakeServer{t: t, data: t.TempDir()}
	t.Setenv(freeVariable, fmt.Sprint(free))
	s.write("bin/pgbackrest", "#!/bin/sh\nconfig=${1#*=}\nexec /bin/sh \"${config%/*}/fake\" \"$@\"")
	s.write("postmaster.pid", fmt.Sprintln(os.Getpid(), "\n\n1"))
	s.write("pg_wal/pgsql_tmp.ferryman-probe", "") // the disk probe's name is as long as a segment's
	for i := range waiting {
		s.write("pg_wal/archive_status/"+segmentName(i)+".ready", "")
		s.write("pg_wal/"+segmentName(i), "")
		s.must(os.Truncate(s.data+"/pg_wal/"+segmentName(i), segmentSize))
	}
	t.Setenv("PATH", s.data+"/bin:"+os.Getenv("PATH"))
	s.first = Tool{Dir: s.data + "/tool", Repository: dbhooks.Repository{Repository: model.Repository{Name: "shop"}}}
	s.second = s.first
	s.second.Dir, s.second.Second = SecondDir(s.first.Dir), true
	s.second.Repository.S3 = &model.S3Repository{}
	t.Cleanup(s.awaitWorkers)
	return s
}

func (s *fakeServer) must(errs ...error) {
	s.t.Helper()
	if err := errors.Join(errs...); err != nil {
		s.t.Fatal(err)
	}
}

func (s *fakeServer) write(name, text string) {
	path := filepath.Join(s.data, name)
	s.must(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o700))
}

func (s *fakeServer) configure(tool Tool, behavior string, backlog Backlog) {
	s.must(tool.WriteScripts(backlog), os.WriteFile(tool.Dir+"/fake", []byte(behavior), 0o600))
}

func (s *fakeServer) awaitWorkers() {
	for _, dir := range []string{s.first.Dir, s.second.Dir} {
		if _, err := os.Stat(dir + "/push.lock"); err == nil {
			s.must(exec.Command("flock", "-w", "20", dir+"/push.lock", "true").Run())
		}
	}
}

// expand returns a command as the server runs it for the oldest segment and a file in pg_wal.
func expand(command, file string) string {
	return strings.NewReplacer("%%", "%", "%f", segmentName(0), "%p", "pg_wal/"+file).Replace(command)
}

// push calls the script for the oldest segment, and reports whether the server may remove it.
func (s *fakeServer) push() bool {
	ctx, cancel := context.WithTimeout(s.t.Context(), 30*time.Second)
	defer cancel()
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", expand(ArchiveCommand(s.first.Dir), segmentName(0)))
	cmd.Dir = s.data
	output, err := cmd.CombinedOutput()
	s.t.Logf("the script said %q", output)
	s.must(ctx.Err())
	s.awaitWorkers()
	return err == nil
}

// pushes returns how many files a repository that works has received.
func pushes(tool Tool) int {
	text, _ := os.ReadFile(tool.Dir + "/fake.pushed")
	return strings.Count(string(text), "\n")
}

const archived, retried, discarded = "archived", "retried", "discarded"

func outcome(succeeded bool, tool Tool) string {
	switch {
	case !succeeded:
		return retried
	case !LastDrop(tool.Dir).IsZero():
		return discarded
	}
	return archived
}

func TestPushScriptDiscardsWALOnlyAtBacklogOrDiskLimit(t *testing.T) {
	for name, tt := range map[string]struct {
		tool    string
		backlog Backlog
		waiting int
		free    int
		want    string
	}{
		"repository outage with enough free space retries":                  {fails, DiskBacklog, 3, 5 * gibibyte, retried},
		"repository outage with low disk space discards WAL":                {fails, DiskBacklog, 2, gibibyte, discarded},
		"repository outage with half of the reserve left retries":           {fails, DiskBacklog, 2, 3 * gibibyte, retried},
		"repository outage with a limit keeps the whole reserve free":       {fails, 9 * segmentSize, 2, 3 * gibibyte, discarded},
		"working repository with half of the reserve left archives":         {works, DiskBacklog, 3, 3 * gibibyte, archived},
		"repository outage with low disk space but no backlog retries":      {fails, DiskBacklog, 1, gibibyte, retried},
		"repository outage with the backlog above its limit discards WAL":   {fails, 2 * segmentSize, 3, 5 * gibibyte, discarded},
		"repository outage with an unlimited backlog retries":               {fails, UnlimitedBacklog, 3, 0, retried},
		"working repository with the backlog above its limit archives":      {works, 2 * segmentSize, 3, 5 * gibibyte, archived},
		"working repository with a backlog and low disk space discards WAL": {works, DiskBacklog, 3, gibibyte, discarded},
		"working repository with low disk space but no backlog archives":    {works, DiskBacklog, 1, gibibyte, archived},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFakeServer(t, tt.waiting, tt.free)
			s.configure(s.first, tt.tool, tt.backlog)
			got := outcome(s.push(), s.first)
			if failure := LastFailure(s.first.Dir); got != tt.want || (failure == "unreachable") != (tt.tool == fails) {
				t.Errorf("the segment was %s, want %s; failure %q", got, tt.want, failure)
			}
		})
	}
}

func TestPushScriptKeepsRepositoriesIndependent(t *testing.T) {
	const waiting, reserve = 3, 4 * gibibyte
	for name, tt := range map[string]struct {
		first, second string
		backlog       Backlog
		free          int
		want          string // for the second repository
	}{
		"both repositories work":                                         {works, works, DiskBacklog, 9 * gibibyte, archived},
		"first repository is down":                                       {fails, works, DiskBacklog, 9 * gibibyte, retried},
		"second repository is down":                                      {works, fails, DiskBacklog, reserve + 4*segmentSize, retried},
		"second repository's backlog is above the limit":                 {works, fails, 2 * segmentSize, 9 * gibibyte, discarded},
		"second repository's backlog takes half of the spare disk space": {works, fails, UnlimitedBacklog, reserve + 2*segmentSize, discarded},
		"second repository rejects the segment":                          {works, rejects, DiskBacklog, 9 * gibibyte, retried},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFakeServer(t, waiting, tt.free)
			s.configure(s.first, tt.first, tt.backlog)
			s.configure(s.second, tt.second, tt.backlog)
			if got := outcome(s.push(), s.second); got != tt.want || !LastDrop(s.first.Dir).IsZero() {
				t.Errorf("the segment was %s, want %s and nothing discarded for the first repository", got, tt.want)
			}
			if tt.first == works && pushes(s.first) != waiting || tt.second == works && pushes(s.second) != waiting {
				t.Errorf("got %d and %d segments, want all in a working repository", pushes(s.first), pushes(s.second))
			}
		})
	}
}

func TestPushScriptKeepsAFileIfSettingsAreUnreadable(t *testing.T) {
	for _, second := range []bool{false, true} {
		s := newFakeServer(t, 1, 9*gibibyte)
		s.configure(s.first, works, DiskBacklog)
		s.configure(s.second, works, DiskBacklog)
		path := filepath.Join(map[bool]Tool{false: s.first, true: s.second}[second].Dir, settingsName)
		s.must(os.Remove(path), os.Mkdir(path, 0o700))
		if s.push() {
			t.Errorf("the server may remove the segment although %s cannot be read", path)
		}
	}
}

func TestPushScriptProtectsTheDiskWhenBothRepositoriesFail(t *testing.T) {
	s := newFakeServer(t, 3, gibibyte)
	s.configure(s.first, fails, DiskBacklog)
	s.configure(s.second, fails, DiskBacklog)
	s.push() // it may only find that the repositories fail
	if !s.push() || LastDrop(s.first.Dir).IsZero() || LastDrop(s.second.Dir).IsZero() {
		t.Error("the segment was not discarded for both repositories")
	}
}

func TestSlowSecondRepositoryDoesNotHoldUpAShutdown(t *testing.T) {
	s := newFakeServer(t, 3, 9*gibibyte)
	s.configure(s.first, works, DiskBacklog)
	s.configure(s.second, "sleep 3\n"+works, DiskBacklog)
	s.write("postmaster.pid", fmt.Sprintln(os.Getpid(), "\n\n1\n\n\n\n\nstopping"))
	s.must(os.Chtimes(s.data+"/postmaster.pid", time.Time{}, time.Now().Add(-time.Minute)))
	if got := outcome(s.push(), s.second); got != retried || pushes(s.first) != 3 {
		t.Errorf("the segment was %s and the first has %d, want it to stay queued for the second", got, pushes(s.first))
	}
}

func TestPushScriptPassesOverRejectedSegmentsOfEarlierTimelines(t *testing.T) {
	for name, tt := range map[string]struct {
		history, want string // the history file of timeline 3, if the server is on it
		free          int
		second, saved bool
	}{
		"the current timeline":          {"", retried, 9, false, false},
		"the fork is in the segment":    {"1\t0/63FFFFF\treason\n\n2\t1/0\treason\n", archived, 9, false, false},
		"the same in the second":        {"1\t0/28\treason\n", archived, 9, true, false},
		"the fork is after the segment": {"1\t0/6400000\treason\n", archived, 9, true, true},
		"no space to save it":           {"1\t1/0\treason\n", retried, 1, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFakeServer(t, 1, tt.free*gibibyte)
			tool := s.first
			if tt.second {
				tool = s.second
				s.must(UseOnlySecond(s.first.Dir))
			}
			s.configure(tool, rejects, DiskBacklog)
			if tt.history != "" {
				s.write("pg_wal/00000003.history", tt.history)
				s.write("pg_wal/000000030000000100000005", "")
			}
			got := outcome(s.push(), tool)
			_, err := os.Stat(filepath.Join(s.data, RejectedDir, segmentName(0)))
			if got != tt.want || (err == nil) != tt.saved {
				t.Errorf("the segment was %s, want %s; its copy: %v", got, tt.want, err)
			}
		})
	}
}

func TestPushScriptForgetsMarksOfAnotherServerOrRepository(t *testing.T) {
	for name, change := range map[string]func(*fakeServer){
		"another server":     func(s *fakeServer) { s.write("postmaster.pid", fmt.Sprintln(os.Getpid(), "\n\n2")) },
		"another repository": func(s *fakeServer) { s.first.Repository.Path = "/elsewhere" },
	} {
		t.Run(name, func(t *testing.T) {
			s := newFakeServer(t, 1, 9*gibibyte)
			s.configure(s.first, works, DiskBacklog)
			if !s.push() || !ReadMarks(s.first.Dir).Has(segmentName(0)) {
				t.Fatal("the segment was not archived")
			}
			change(s)
			s.configure(s.first, fails, DiskBacklog)
			if s.push() || ReadMarks(s.first.Dir).Has(segmentName(0)) {
				t.Error("the segment still counts as archived")
			}
		})
	}
}

// A regular file in place of the spool directory simulates a full disk.
func TestPushScriptWorksWithoutSpool(t *testing.T) {
	s := newFakeServer(t, 2, 9*gibibyte)
	s.configure(s.first, works, DiskBacklog)
	s.write("tool/"+pushSpool, "")
	s.write("tool/"+failedName, "an earlier failure")
	if !s.push() || pushes(s.first) != 1 {
		t.Error("the segment was not archived")
	}
}

func TestPushWorkerStopsWhenTheRepositoryIsLost(t *testing.T) {
	testflag.Slow(t)
	s := newFakeServer(t, 2, 9*gibibyte)
	s.configure(s.first, `case "$*" in
		*repo-get*) [ -e "$0.lost" ] || echo '"cluster": ""';;
		*:async*) true >"$0.lost"; sleep 600;;
	esac`, DiskBacklog)
	if s.push() || !strings.Contains(LastFailure(s.first.Dir), "belongs to another cluster") {
		t.Errorf("got failure %q, want the loss of the repository", LastFailure(s.first.Dir))
	}
}

func TestPushScriptSkipsArchivingOnlyOnReplicas(t *testing.T) {
	const shutDown, inArchiveRecovery = 1, 5
	for name, tt := range map[string]struct {
		follower, signal bool
		state            uint32
		want             int
	}{
		"replica":            {true, true, inArchiveRecovery, 0},
		"being promoted":     {true, false, inArchiveRecovery, 1},
		"fenced primary":     {true, true, shutDown, 1},
		"restarting primary": {false, true, inArchiveRecovery, 1},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFakeServer(t, 1, 9*gibibyte)
			s.first.Follower = tt.follower
			s.configure(s.first, works, DiskBacklog)
			control := make([]byte, 8192)
			binary.NativeEndian.PutUint32(control[8:], 1800) // the version
			binary.NativeEndian.PutUint32(control[16:], tt.state)
			s.write("global/pg_control", string(control))
			if tt.signal {
				s.write("standby.signal", "")
			}
			if !s.push() || pushes(s.first) != tt.want {
				t.Errorf("got %d pushes, want success and %d", pushes(s.first), tt.want)
			}
		})
	}
}

func TestPushScriptReadsALongOwnerRecord(t *testing.T) {
	s := newFakeServer(t, 1, 9*gibibyte)
	s.configure(s.first, works+"; seq 100000", DiskBacklog)
	if !s.push() {
		t.Error("the segment was not archived")
	}
}

// fetch calls the script as the server does for a segment, and returns the exit status.
func (s *fakeServer) fetch() int {
	cmd := exec.CommandContext(s.t.Context(), "/bin/sh", "-c", expand(RestoreCommand(s.first.Dir), "RECOVERYXLOG"))
	cmd.Dir = s.data
	output, _ := cmd.CombinedOutput()
	s.t.Logf("the script said %q", output)
	return cmd.ProcessState.ExitCode()
}

// replaceOriginal makes the scripts name a file that does not exist, as after a package's removal.
func (s *fakeServer) replaceOriginal() {
	original, err := os.Executable()
	s.must(err)
	for _, name := range []string{pushName, getName} {
		s.write("tool/"+name, strings.ReplaceAll(readText(s.first.Dir, name), original, s.data+"/removed"))
	}
}

func (s *fakeServer) emptyPrograms() {
	s.replaceOriginal()
	s.write("removed", "")
	s.write("tool/"+ProgramName, "")
}

func TestEmptyProgramsArchiveNothing(t *testing.T) {
	s := newFakeServer(t, 1, 9*gibibyte)
	s.configure(s.first, works, DiskBacklog)
	if s.emptyPrograms(); s.push() {
		t.Error("the script succeeded without storing the segment")
	}
}

func TestEmptyLauncherArchivesNothing(t *testing.T) {
	for _, text := range []string{"", strings.Repeat("\x00", 400)} {
		s := newFakeServer(t, 1, 9*gibibyte)
		s.configure(s.first, works, DiskBacklog)
		if s.write("tool/"+pushName, text); s.push() {
			t.Errorf("a script of %d zero bytes succeeded without storing the segment", len(text))
		}
	}
}

func TestOnlyAMissingFileEndsARestore(t *testing.T) {
	defer func(delays string) { RetryDelays = delays }(RetryDelays)
	RetryDelays = "0.01"
	const missing, aborts = `case "$*" in *repo-get*) echo '"cluster": ""';; *) exit 1;; esac`, 126
	program := func(text string) func(*fakeServer) {
		return func(s *fakeServer) { s.write("tool/"+ProgramName, "#!/bin/sh\n"+text) }
	}
	remove := func(name string) func(*fakeServer) {
		return func(s *fakeServer) { s.must(os.Remove(filepath.Join(s.data, name))) }
	}
	for name, tt := range map[string]struct {
		tool             string
		change           func(*fakeServer)
		restore, standby int
	}{
		"the file is there":         {works, nil, 0, 0},
		"the file is missing":       {missing, nil, 1, 1},
		"the repository is down":    {fails, nil, aborts, 1},
		"it is down only once":      {`[ -e "$0.tried" ] || { true >"$0.tried"; exit 49; }`, nil, 0, 1},
		"it has another owner":      {"true", nil, 0, 1},
		"pgBackRest is killed":      {"kill -s KILL $$", nil, aborts, 1},
		"pgBackRest is uninstalled": {works, remove("bin/pgbackrest"), aborts, 1},
		"the settings are missing":  {works, remove("tool/" + settingsName), aborts, 1},
		"the program panics":        {works, program("exit 2"), aborts, 1},
		"the program is killed":     {works, program("kill -s KILL $$"), aborts, 1},
		"the program is missing":    {works, (*fakeServer).replaceOriginal, aborts, 1},
		"the launcher is empty":     {works, func(s *fakeServer) { s.write("tool/"+getName, "") }, aborts, 1},
		"both programs are empty":   {works, (*fakeServer).emptyPrograms, aborts, 1},
	} {
		for signal, want := range map[string]int{"recovery.signal": tt.restore, "standby.signal": tt.standby} {
			t.Run(name+" with "+signal, func(t *testing.T) {
				s := newFakeServer(t, 0, 9*gibibyte)
				s.configure(s.first, tt.tool, DiskBacklog)
				s.write(signal, "")
				if tt.change != nil {
					tt.change(s)
				}
				if got := s.fetch(); got != want {
					t.Errorf("got exit status %d, want %d", got, want)
				}
			})
		}
	}
}

func TestScriptsNeedOnlyOneOfTheExecutables(t *testing.T) {
	for name, change := range map[string]func(*fakeServer){
		"the copy is empty":           func(s *fakeServer) { s.write("tool/"+ProgramName, "") },
		"the copy has only zeros":     func(s *fakeServer) { s.write("tool/"+ProgramName, string(make([]byte, 4096))) },
		"the original is gone":        (*fakeServer).replaceOriginal,
		"the copy cannot be executed": func(s *fakeServer) { s.must(os.Chmod(s.first.Dir+"/"+ProgramName, 0o600)) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newFakeServer(t, 2, 9*gibibyte)
			s.configure(s.first, works, DiskBacklog)
			s.write("tool/"+ProgramName, "#!/bin/sh\nexit 1 # of another release")
			s.must(CopyProgram(s.first.Dir))
			change(s)
			if !s.push() || pushes(s.first) != 2 || s.fetch() != 0 {
				t.Error("the scripts do not work")
			}
		})
	}
}

func TestProgramIsNotCopiedToAFullDisk(t *testing.T) {
	s := newFakeServer(t, 1, int(minReserve))
	s.configure(s.first, works, DiskBacklog)
	s.must(CopyProgram(s.first.Dir))
	if _, err := os.Stat(s.first.Dir + "/" + ProgramName); err == nil || !s.push() || pushes(s.first) != 1 {
		t.Errorf("want no copy, and a push by the original; the copy: %v", err)
	}
}

func TestSettingsKeepQuotes(t *testing.T) {
	tool := Tool{Dir: t.TempDir(), Server: Server{Data: "/it's\nstanza='x'\n"}}
	if err := tool.WriteScripts(DiskBacklog); err != nil {
		t.Fatal(err)
	}
	if got := readSettings(tool.Dir); got["data"] != tool.Server.Data || got["stanza"] != "" || got["retry_delays"] != RetryDelays {
		t.Errorf("got %q", got)
	}
}
