package guard

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/atomicfile"
	"ferryman/systemd"
)

var (
	// ErrArmed means that the guard has a deadline and must be disarmed first.
	ErrArmed = errors.New("guard is armed")
	// ErrFencing means that the deadline has passed and the database is being fenced.
	ErrFencing = errors.New("the guard is fencing the database")
)

// state is what the next guard goes on with. Its methods are the rules; each returns the changed
// state and leaves the receiver as it was.
type state struct {
	Boot     string        `json:"boot"`     // of which host's boot; void under another one
	Epoch    uint64        `json:"epoch"`    // the newest that was heard of
	Armed    bool          `json:"armed"`    // at the Deadline the database is fenced at Epoch
	Deadline time.Duration `json:"deadline"` // nanoseconds of Boottime
	// Fence is from when on the database is to be fenced in place. Zero: whoever armed the guard
	// does not say when it gives the database writes, so that no fence proves anything that leaves
	// the process alive.
	Fence    time.Duration `json:"fence,omitempty"`
	Giving   bool          `json:"giving,omitempty"` // a command that gives writes is under way, or how far it came is not known
	Fenced   uint64        `json:"fenced"`           // the epoch that was fenced last
	Enforced bool          `json:"enforced"`         // it was armed, and not released since
	// Killed says why the database was killed last instead of fenced in place, and KilledAt when,
	// in seconds since 1970.
	Killed   string `json:"killed,omitempty"`
	KilledAt int64  `json:"killedAt,omitempty"`
}

// due says that the database is to be killed now.
func (s state) due(now time.Duration) bool { return s.Armed && now >= s.Deadline }

// closing says that the database is to be fenced in place by now.
func (s state) closing(now time.Duration) bool { return s.Armed && s.Fence > 0 && now >= s.Fence }

// known refuses an epoch that is too old, and anything once the deadline has come.
func (s state) known(what string, epoch uint64, now time.Duration) error {
	switch {
	case epoch == 0:
		return fmt.Errorf("%s: %w: the epoch must be at least 1", what, dbhooks.ErrEpoch)
	case epoch < s.Epoch:
		return fmt.Errorf("%s at epoch %d: %w: the fencing watchdog has already seen the newer epoch %d", what, epoch, dbhooks.ErrEpoch, s.Epoch)
	case s.due(now):
		return fmt.Errorf("%s at epoch %d: %w: the lease of epoch %d has expired", what, epoch, ErrFencing, s.Epoch)
	}
	return nil
}

// arm moves the deadline on. Within an epoch it never goes back. A renewal that comes after the
// fence is refused, so that nobody takes it for one that came in time; who wants the same epoch
// again says so by disarm first. Tells says that its agent announces what gives writes.
func (s state) arm(epoch uint64, deadline, now time.Duration, tells bool) (state, error) {
	if err := s.known("arm the guard", epoch, now); err != nil {
		return s, err
	}
	if epoch == s.Fenced {
		return s, fmt.Errorf("cannot enforce the primary lease of epoch %d: the database was %w at "+
			"this epoch; the agent must disarm the fencing watchdog before writes resume", epoch, dbhooks.ErrFenced)
	}
	if deadline <= now {
		return s, fmt.Errorf("the fencing watchdog cannot accept the primary lease of epoch %d: the "+
			"lease expired %v ago and must be renewed", epoch, now-deadline)
	}
	if !s.Armed || epoch != s.Epoch || deadline > s.Deadline {
		s.Deadline, s.Fence = deadline, deadline-fenceTime(deadline-now)
	}
	if !tells {
		s.Fence = 0
	}
	s.Epoch, s.Armed, s.Enforced = epoch, true, true
	return s, nil
}

// fenceTime is how long before a deadline the database is fenced in place: the last eighth of what
// was left when it was set, and no more than a second.
func fenceTime(left time.Duration) time.Duration { return min(left/8, time.Second) }

// give notes that a command begins which may give the database writes. Where the fence has begun it
// is refused: what the fence saw must stay true.
func (s state) give(epoch uint64, now time.Duration) (state, error) {
	const what = "enable writes"
	if err := s.known(what, epoch, now); err != nil {
		return s, err
	}
	switch {
	case s.closing(now):
		return s, fmt.Errorf("%s at epoch %d: %w: the primary lease is about to expire", what, epoch, ErrFencing)
	case epoch == s.Fenced:
		return s, fmt.Errorf("%s at epoch %d: the database was %w at this epoch, and the primary "+
			"lease has not been renewed since", what, epoch, dbhooks.ErrFenced)
	}
	s.Giving = true
	return s, nil
}

// given notes that the command came to its end, and does nothing any more.
func (s state) given() (state, error) {
	s.Giving = false
	return s, nil
}

// disarm ends the deadline: the database was fenced by the engine, or is to go on after the fence
// of this epoch.
func (s state) disarm(epoch uint64, now time.Duration) (state, error) {
	if err := s.known("disarm the guard", epoch, now); err != nil {
		return s, err
	}
	if s.Fenced == epoch {
		s.Fenced = 0
	}
	s.Epoch, s.Armed, s.Deadline, s.Fence = epoch, false, 0, 0
	return s, nil
}

// done notes that the epoch is fenced. Whatever a command was under way for has ended, or is not
// done by it any more.
func (s state) done() state {
	s.Armed, s.Deadline, s.Fence, s.Giving, s.Fenced = false, 0, 0, false, s.Epoch
	return s
}

// release forgets that there ever was a lease: failover is a person's matter from now on.
func (s state) release() (state, error) {
	if s.Armed {
		return s, fmt.Errorf("cannot turn off lease enforcement in the fencing watchdog: %w (it is "+
			"enforcing the primary lease of epoch %d); the agent must disarm it first", ErrArmed, s.Epoch)
	}
	s.Enforced = false
	return s, nil
}

func statePath(dir string) string { return filepath.Join(dir, "state.json") }

// save replaces the file in one step. Nothing is synced: only the end of a process must not lose
// it, and after a boot it is void.
func (s state) save(dir string) error {
	if err := replaceFile(statePath(dir), s); err != nil {
		return fmt.Errorf("cannot save the fencing watchdog's state file: %w", err)
	}
	return nil
}

// replaceFile writes content to path as JSON. On a full disk it overwrites the file in place, which
// needs no free space. Otherwise the primary would lose its lease and could not be switched over.
func replaceFile(path string, content any) error {
	return replaceFileWith(atomicfile.Write, path, content)
}

type writeFunc func(string, []byte, fs.FileMode, ...atomicfile.Option) error

func replaceFileWith(write writeFunc, path string, content any) error {
	raw, err := json.Marshal(content)
	if err != nil {
		return err
	}
	err = write(path, raw, 0o600, atomicfile.NoSync())
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		if over := overwrite(path, raw); over != nil {
			return errors.Join(err, over)
		}
		return nil
	}
	return err
}

// overwrite writes once, so that the end of this process leaves the old content or the new. Spaces
// cover what is longer of the old.
func overwrite(path string, raw []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	info, err := f.Stat()
	if err == nil {
		raw = append(raw, bytes.Repeat([]byte{' '}, max(0, int(info.Size())-len(raw)))...)
		_, err = f.WriteAt(raw, 0)
	}
	return errors.Join(err, f.Close())
}

// load reads the state of this boot. The error says that there was one that cannot be read, which
// only a crash of the host leaves behind.
func load(dir, boot string) (state, error) {
	fresh, s := state{Boot: boot}, state{}
	raw, err := os.ReadFile(statePath(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return fresh, nil
	}
	if err == nil {
		err = json.Unmarshal(raw, &s)
	}
	if err != nil {
		return fresh, fmt.Errorf("cannot read the fencing watchdog's state file: %w", err)
	}
	if s.Boot != boot {
		return fresh, nil
	}
	return s, nil
}

// Killed returns why the guard with the state in dir killed a database that exited at the given
// time, or "" if it did not.
func Killed(dir string, ended time.Time) string {
	boot, err := systemd.BootID()
	if err != nil {
		return ""
	}
	// The service manager notes an end a moment later, to the second perhaps.
	s, err := load(dir, boot)
	if err != nil || ended.Sub(time.Unix(s.KilledAt, 0)).Abs() > killedLately {
		return ""
	}
	return s.Killed
}

const killedLately = 5 * time.Second

// Fenced reports whether the guard with the state in dir has fenced the database since the lease of
// the epoch expired. The guard need not be running.
func Fenced(dir string, epoch uint64) bool {
	boot, err := systemd.BootID()
	if err != nil {
		return false
	}
	s, err := load(dir, boot)
	return err == nil && !s.Armed && s.Fenced == epoch
}
