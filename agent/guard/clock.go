package guard

import (
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Boottime returns the time since boot, including time in suspend (CLOCK_BOOTTIME).
func Boottime() time.Duration {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
		panic(fmt.Sprintf("fencing watchdog: this kernel has no CLOCK_BOOTTIME: %v", err)) // Linux 2.6.39+
	}
	return time.Duration(now.Nano())
}

// alarm is a timer on Boottime. It fires on resume if its time passed while the host was suspended,
// unlike a time.Timer, whose clock stops during suspend.
type alarm struct{ file *os.File }

func newAlarm() (*alarm, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("fencing watchdog: cannot create a timer: %w", err)
	}
	return &alarm{os.NewFile(uintptr(fd), "timerfd")}, nil
}

// set replaces the alarm's time. A time in the past fires immediately.
func (a *alarm) set(at time.Duration) error {
	conn, err := a.file.SyscallConn()
	if err != nil {
		return err
	}
	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(max(at, 1)))} // zero would mean never
	var setErr error
	err = conn.Control(func(fd uintptr) { setErr = unix.TimerfdSettime(int(fd), unix.TFD_TIMER_ABSTIME, &spec, nil) })
	if err == nil {
		err = setErr
	}
	if err != nil {
		return fmt.Errorf("fencing watchdog: cannot set a timer: %w", err)
	}
	return nil
}

// wait blocks until the alarm fires or ctx is done.
func (a *alarm) wait(ctx context.Context) error {
	defer context.AfterFunc(ctx, func() { _ = a.file.SetReadDeadline(time.Unix(1, 0)) })()
	_, err := a.file.Read(make([]byte, 8))
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

func (a *alarm) close() error { return a.file.Close() }
