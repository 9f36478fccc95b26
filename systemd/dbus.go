package systemd

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"
)

// Bus controls the units of the host's systemd. A job's result proves little: "done" means ready
// only for notify and forking units, and the result is lost when the bus restarts. Every method
// therefore checks the unit itself before it reports success.
type Bus struct {
	log     *slog.Logger
	ctx     context.Context // cancelled by Close; owns the connection and its reader
	end     context.CancelFunc
	reader  sync.WaitGroup
	updates chan *dbus.PropertiesUpdate
	lost    chan error
	changed chan struct{}

	connect func(context.Context) (manager, error)
	conn    chan manager // holds the connection, or nil; only the holder may dial

	unordered atomic.Bool
}

// IgnoreOrder makes pending and future jobs run at once, without their units' dependencies. Call it
// while the caller's own unit is being stopped on a host that stays up: systemd holds back every
// job of a unit that is ordered before the caller's until the caller has exited.
func (b *Bus) IgnoreOrder() { b.unordered.Store(true) }

// NewBus connects to the system bus, waiting for it if the host is still booting. The caller must
// call Close.
func NewBus(ctx context.Context, log *slog.Logger) (*Bus, error) {
	b := newBus(log)
	b.connect = b.dial
	return b.open(ctx)
}

func (b *Bus) open(ctx context.Context) (*Bus, error) {
	err := retryWhileUnavailable(ctx, func() error {
		_, err := b.connection(ctx)
		return err
	})
	if err != nil {
		b.end()
		return nil, err
	}
	b.reader.Go(b.read)
	return b, nil
}

func newBus(log *slog.Logger) *Bus {
	b := &Bus{
		log: log, updates: make(chan *dbus.PropertiesUpdate, 64), lost: make(chan error, 1),
		changed: make(chan struct{}, 1), conn: make(chan manager, 1),
	}
	b.ctx, b.end = context.WithCancel(context.Background())
	b.conn <- nil
	return b
}

// Close closes the connection.
func (b *Bus) Close() error {
	b.end()
	b.reader.Wait()
	conn := <-b.conn
	if conn != nil {
		conn.Close()
	}
	b.conn <- nil
	return nil
}

// Changed implements [Units]. It signals a change to any unit of the host.
func (b *Bus) Changed() <-chan struct{} { return b.changed }

func (b *Bus) read() {
	for {
		select {
		case <-b.ctx.Done():
			return
		case <-b.updates:
		case <-b.lost: // the update channel overflowed; one wake-up covers all lost updates
		}
		select {
		case b.changed <- struct{}{}:
		default:
		}
	}
}

// service appends ".service" to a unit name that has no suffix, as systemctl does.
func service(name string) string {
	switch filepath.Ext(name) {
	case ".service", ".target", ".socket", ".slice", ".scope", ".timer", ".mount", ".path":
		return name
	}
	return name + ".service"
}

func explain(err error) error {
	text := err.Error()
	switch {
	case strings.Contains(text, "nteractive authentication required"),
		strings.Contains(text, "Access denied"), strings.Contains(text, "Permission denied"):
		return fmt.Errorf("%w; a polkit rule must allow this user to manage this unit (`ferryman setup` installs one)", err)
	case strings.Contains(text, "not loaded"), strings.Contains(text, "not found"):
		return fmt.Errorf("%w: %w", ErrNoUnit, err)
	}
	return err
}

// Start implements [Units].
func (b *Bus) Start(ctx context.Context, u Unit) error {
	before, _, err := b.readStatusRetrying(ctx, u.Name)
	if err != nil || before.State == StateRunning {
		return err
	}
	return b.run(ctx, starts, u.Name, before)
}

// Restart implements [Units].
func (b *Bus) Restart(ctx context.Context, u Unit) error {
	before, _, err := b.readStatusRetrying(ctx, u.Name)
	if err != nil {
		return err
	}
	return b.run(ctx, restarts, u.Name, before)
}

// run starts or restarts the unit and verifies the result. It does not stop a unit that systemd
// could not start again.
func (b *Bus) run(ctx context.Context, v verb, name string, before UnitStatus) error {
	if before.Missing != "" {
		return fmt.Errorf("%s unit %s: %w: %s", v.name, name, ErrNoUnit, before.Missing)
	}
	result, err := b.do(ctx, v, v.name, name, before)
	if err != nil {
		return err
	}
	return b.started(ctx, v, name, result, before)
}

// readStatusRetrying is like readStatus, but waits for a bus that is restarting.
func (b *Bus) readStatusRetrying(ctx context.Context, name string) (st UnitStatus, group string, err error) {
	err = retryWhileUnavailable(ctx, func() error {
		st, group, err = b.readStatus(ctx, name)
		return err
	})
	return st, group, err
}

// Once starts a Type=oneshot unit, or joins a run in progress, and waits for it to finish. An error
// means that the unit failed or that the outcome is unknown; the unit must report the cause itself.
func (b *Bus) Once(ctx context.Context, name string) error {
	before, _, err := b.readStatusRetrying(ctx, name)
	if err != nil {
		return err
	}
	if before.Missing != "" {
		return fmt.Errorf("start unit %s: %w: %s", name, ErrNoUnit, before.Missing)
	}
	result, err := b.do(ctx, starts, "start", name, before)
	if err == nil && result != "done" {
		err = fmt.Errorf("start unit %s: the systemd job finished with result %q", name, result)
	}
	return err
}

// started verifies that the unit is running and, after a restart, that this is a new invocation.
func (b *Bus) started(ctx context.Context, v verb, name, result string, before UnitStatus) error {
	now, _, err := b.readStatusRetrying(ctx, name)
	if err != nil {
		return err
	}
	if (result == "done" || result == unsaid) && now.State == StateRunning && v.done(before, now) {
		return nil
	}
	hint := "see journalctl -u " + service(name)
	// If the unit was already starting, the job joined that start and the ID is unchanged.
	if result == "failed" && now.StartID == before.StartID && before.State != StateStarting {
		hint = fmt.Sprintf("systemd did not launch it, probably because the unit failed too often "+
			"(StartLimitBurst=); fix the cause (journalctl -u %[1]s), then run systemctl reset-failed %[1]s",
			service(name))
	}
	return fmt.Errorf("%s unit %s: the systemd job finished with result %q and the unit is %s (result %q, "+
		"exit code %d); %s", v.name, name, result, now.State, now.Result, now.ExitCode, hint)
}

// Stop implements [Units].
func (b *Bus) Stop(ctx context.Context, name string) error {
	before, group, err := b.readStatusRetrying(ctx, name)
	if err != nil {
		return err
	}
	// Stop an inactive unit too: the job cancels a pending automatic restart.
	return b.down(ctx, "stop", name, before, group)
}

// Kill implements [Units].
func (b *Bus) Kill(ctx context.Context, name string) error {
	before, group, err := b.readStatusRetrying(ctx, name)
	if err != nil {
		return err
	}
	if before.Active {
		conn, err := b.connection(ctx)
		if err == nil {
			err = conn.KillUnitWithTarget(ctx, service(name), dbus.All, int32(syscall.SIGKILL))
		}
		if err != nil {
			// The unit may have just exited. The stop job and the control group check below decide.
			b.log.Warn("could not kill the unit; stopping it instead", "unit", name, "err", explain(err))
		}
	}
	return b.down(ctx, "kill", name, before, group)
}

// down stops the unit, even one that systemd cannot start, and verifies that the unit is inactive
// and that its control group, which no process can leave by itself, is empty.
func (b *Bus) down(ctx context.Context, what, name string, before UnitStatus, group string) error {
	result, err := b.do(ctx, stops, what, name, before)
	if errors.Is(err, ErrNoUnit) { // systemd does not know the unit; the program may run under another name
		return fmt.Errorf("%w: %s", err, before.Missing)
	}
	if err != nil {
		return err
	}
	now, _, err := b.readStatusRetrying(ctx, name)
	if err != nil {
		return err
	}
	left, err := cgroupProcs(group)
	if err != nil {
		return fmt.Errorf("%s unit %s: cannot list its processes: %w", what, name, err)
	}
	if now.Active || len(left) > 0 {
		return fmt.Errorf("%s unit %s: %w: the systemd job finished with result %q, the unit is %s, remaining PIDs: %v",
			what, name, ErrNotEmpty, result, now.State, left)
	}
	return nil
}

// Status implements [Units].
func (b *Bus) Status(ctx context.Context, name string) (UnitStatus, error) {
	st, _, err := b.readStatus(ctx, name)
	return st, err
}

// HostStaysUp reports whether systemd says that the host is not shutting down.
func (b *Bus) HostStaysUp(ctx context.Context) bool {
	conn, _ := b.connection(ctx) // after an error, it is nil
	system, ok := conn.(*dbus.Conn)
	if !ok {
		return false
	}
	state, err := system.SystemStateContext(ctx)
	return err == nil && state.Value.Value() != "stopping"
}

// Target implements [Units].
func (b *Bus) Target(ctx context.Context, name string) (Target, error) {
	unit, svc, err := b.properties(ctx, name)
	if err != nil {
		return Target{}, err
	}
	if st := unitStatus(unit, svc); st.Missing != "" && !st.Active { // the slice is unknown without the unit file
		return Target{}, fmt.Errorf("cannot find the control group of unit %s: %w: %s", name, ErrNoUnit, st.Missing)
	}
	group, err := unitCgroup(service(name), svc)
	if err != nil {
		return Target{}, err
	}
	dir, err := cgroupDir(group)
	return Target{Cgroup: dir}, err
}

func (b *Bus) readStatus(ctx context.Context, name string) (UnitStatus, string, error) {
	unit, svc, err := b.properties(ctx, name)
	if err != nil {
		return UnitStatus{}, "", err
	}
	group, _ := svc["ControlGroup"].(string)
	return unitStatus(unit, svc), group, nil
}

// properties returns the Unit and Service properties; see org.freedesktop.systemd1(5).
func (b *Bus) properties(ctx context.Context, name string) (unit, svc map[string]any, err error) {
	if err := checkName(name); err != nil {
		return nil, nil, err
	}
	conn, err := b.connection(ctx)
	if err != nil {
		return nil, nil, err
	}
	unit, err = conn.GetUnitPropertiesContext(ctx, service(name))
	if err != nil {
		return nil, nil, fmt.Errorf("status of unit %s: %w", name, explain(err))
	}
	svc, err = conn.GetUnitTypePropertiesContext(ctx, service(name), "Service")
	if err != nil {
		return nil, nil, fmt.Errorf("status of unit %s: %w", name, explain(err))
	}
	return unit, svc, nil
}

// unloaded returns why systemd cannot start a unit and how to fix that, or "" if it can.
func unloaded(unit map[string]any) string {
	load, _ := unit["LoadState"].(string)
	id, _ := unit["Id"].(string)
	switch load {
	case "loaded":
		return ""
	case "not-found":
		return "systemd has no unit file with this name; check that its package is installed and the name is " +
			"correct (systemctl list-unit-files)"
	case "masked":
		return "the unit is masked and cannot be started; run systemctl unmask " + id
	}
	return fmt.Sprintf("the unit's load state is %q; see systemctl status %s", load, id)
}

func unitStatus(unit, svc map[string]any) UnitStatus {
	st := UnitStatus{Active: true, ExitCode: -1, Missing: unloaded(unit)}
	active, _ := unit["ActiveState"].(string)
	since := "ActiveEnterTimestamp"
	switch active {
	case "activating":
		st.State, since = StateStarting, "InactiveExitTimestamp"
	case "deactivating":
		st.State = StateStopping
	case "inactive":
		st.State, st.Active, since = StateStopped, false, "InactiveEnterTimestamp"
	case "failed":
		st.State, st.Active, since = StateFailed, false, "InactiveEnterTimestamp"
	default: // active, reloading, refreshing
		st.State = StateRunning
	}
	if usec, _ := unit[since].(uint64); usec > 0 {
		st.Since = time.UnixMicro(int64(usec))
	}
	if id, _ := unit["InvocationID"].([]byte); len(id) > 0 {
		st.StartID = hex.EncodeToString(id)
	}
	if pid, _ := svc["MainPID"].(uint32); pid > 0 {
		st.PID = int(pid)
	}
	st.Command = command(svc["ExecStart"])
	st.Restart, _ = svc["Restart"].(string)
	if forced := exits(svc["RestartForceExitStatus"]); forced != "" {
		st.Restart += " RestartForceExitStatus=" + forced
	}
	if st.Active {
		return st
	}
	st.Result, _ = svc["Result"].(string)
	status, _ := svc["ExecMainStatus"].(int32)
	switch code, _ := svc["ExecMainCode"].(int32); code { // waitid(2): 1 CLD_EXITED, 2 CLD_KILLED, 3 CLD_DUMPED
	case 1:
		st.ExitCode = int(status)
	case 2, 3:
		st.ExitCode = 128 + int(status)
	}
	return st
}

// command formats a property such as ExecStart, which lists the path, arguments and status of each
// command.
func command(property any) string {
	commands, _ := property.([][]any)
	var all []string
	for _, c := range commands {
		if len(c) > 1 {
			args, _ := c[1].([]string)
			all = append(all, strings.Join(args, " "))
		}
	}
	return strings.Join(all, "; ")
}

// exits formats a property such as RestartForceExitStatus, which lists exit codes and signals.
func exits(property any) string {
	sets, _ := property.([]any)
	var all []string
	for _, set := range sets {
		numbers, _ := set.([]int32)
		for _, n := range numbers {
			all = append(all, fmt.Sprint(n))
		}
	}
	return strings.Join(all, " ")
}

// cgroupProcs lists the processes of a unit's control group and its subgroups. A missing group has
// none.
func cgroupProcs(group string) ([]int, error) {
	if group == "" || group == "/" {
		return nil, nil
	}
	var all []int
	for _, mount := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified", "/sys/fs/cgroup/systemd"} { // v2, hybrid, v1
		pids, err := cgroupPids(filepath.Join(mount, group))
		if err != nil {
			return nil, err
		}
		all = append(all, pids...)
	}
	return all, nil
}
