package turn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"ferryman/agent/installer"
	"ferryman/internal/host/osinfo"
	"ferryman/internal/wait"
	"ferryman/model"
)

// Host is the machine that a turn is for.
type Host interface {
	// WhyReboot returns why the host needs a reboot, or "".
	WhyReboot() string
	// Obstacle returns what a reboot would interrupt now, or "".
	Obstacle(context.Context) string
	// IsStopping reports whether a shutdown has begun or is scheduled.
	IsStopping(context.Context) bool
	// Reboot begins a reboot, and returns early enough for the caller to report that.
	Reboot(context.Context) error
}

// partingTime limits the last request of a holder that was interrupted, or whose host is going
// down.
const partingTime = 5 * time.Second

// Run does work in the host's turn, reboots as mode says, and gives the turn back. work may be nil.
// If rebooting is true, the turn ends after the next boot.
func (h *Holder) Run(ctx context.Context, host Host, mode model.RebootMode, work func() error) (rebooting bool, err error) {
	giveBack := func(turn model.TurnRequest, failure string) error {
		limit := patience
		if ctx.Err() != nil || turn.Reboot || turn.Withdrawn {
			limit = partingTime // the agent notices an abandoned turn, too
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
		defer cancel()
		return h.GiveBack(ctx, turn, failure)
	}
	whyReboot := func() string {
		switch mode {
		case model.RebootAlways:
			return "a reboot was asked for"
		case model.RebootNever:
			return ""
		}
		return host.WhyReboot()
	}
	if h.Turn.Reboot = work == nil && whyReboot() != ""; h.Turn.Reboot {
		h.awaitHost(ctx, host)
	}
	if err := h.Acquire(ctx); err != nil {
		var refusal string
		if h.Turn.Pass > 0 && errors.Is(err, model.ErrRefused) { // the pass would only ask again
			refusal = model.TrimRefusal(err).Error()
		}
		_ = giveBack(model.TurnRequest{Withdrawn: true}, refusal) // there may be nothing to give back
		return false, err
	}
	if work != nil {
		wasStopping := host.IsStopping(ctx) // as for a shutdown that is scheduled for tonight
		failed := work()
		// An operator's command may end by starting a reboot.
		if failed == nil && !wasStopping && host.IsStopping(context.WithoutCancel(ctx)) {
			_ = giveBack(model.TurnRequest{Reboot: true}, "") // the new boot ends the turn in any case
			return true, nil
		}
		if failed != nil {
			return false, errors.Join(failed, giveBack(model.TurnRequest{}, failed.Error()))
		}
	}
	if why := whyReboot(); why != "" && !h.Turn.Reboot {
		h.Say("the host will reboot: %s", why)
		if err := h.AcquireReboot(ctx); err != nil {
			_ = giveBack(model.TurnRequest{Withdrawn: true}, "")
			return false, fmt.Errorf("the command has succeeded, but the host was not rebooted: %w", err)
		}
	}
	if !h.Turn.Reboot {
		return false, giveBack(model.TurnRequest{}, "")
	}
	h.awaitHost(ctx, host)
	if err := cmp.Or(context.Cause(ctx), h.checkStillStopped(ctx)); err != nil {
		return false, errors.Join(err, giveBack(model.TurnRequest{Withdrawn: true}, ""))
	}
	if err := host.Reboot(ctx); err != nil {
		return false, errors.Join(err, giveBack(model.TurnRequest{}, err.Error()))
	}
	return true, nil
}

// awaitHost keeps a reboot from interrupting other work, such as the installation of a kernel.
func (h *Holder) awaitHost(ctx context.Context, host Host) {
	var said string
	for what := host.Obstacle(ctx); what != "" && ctx.Err() == nil; what = host.Obstacle(ctx) {
		h.sayOnce(&said, "the reboot is waiting for "+what)
		wait.Sleep(ctx, time.Second)
	}
}

// ThisHost is the Host on which this process runs.
type ThisHost struct{}

// WhyReboot implements Host.
func (ThisHost) WhyReboot() string { return osinfo.Root("/").WhyReboot() }

// Obstacle implements Host.
func (ThisHost) Obstacle(ctx context.Context) string {
	if installer.ManagerIsBusy() {
		return "the package manager"
	}
	ctx, cancel := context.WithTimeout(ctx, partingTime)
	defer cancel()
	blocked, _ := exec.CommandContext(ctx, "busctl", "get-property", "org.freedesktop.login1", "/org/freedesktop/login1",
		"org.freedesktop.login1.Manager", "BlockInhibited").Output() // without logind, nothing inhibits
	if strings.Contains(string(blocked), "shutdown") {
		return "a program that inhibits it; see `systemd-inhibit --list`"
	}
	return ""
}

// IsStopping implements Host.
func (ThisHost) IsStopping(ctx context.Context) bool {
	if _, err := os.Stat("/run/systemd/shutdown/scheduled"); err == nil {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, partingTime)
	defer cancel()
	state, _ := exec.CommandContext(ctx, "systemctl", "is-system-running").Output() // fails unless running
	return strings.TrimSpace(string(state)) == "stopping"
}

// Reboot implements Host. The delay lets an SSH session deliver the exit status.
func (ThisHost) Reboot(ctx context.Context) error {
	out, err := exec.CommandContext(ctx, "systemd-run", "--quiet", "--on-active=2s", "--timer-property=AccuracySec=100ms",
		"--description=Ferryman reboots this host in its turn", "systemctl", "reboot").CombinedOutput()
	if err != nil {
		return fmt.Errorf("cannot schedule the reboot: %w: %s", err, strings.TrimSpace(string(out)))
	}
	return nil
}
