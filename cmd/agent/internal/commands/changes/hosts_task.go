package changes

import (
	"context"
	"errors"
	"fmt"
	"os"

	"ferryman/agent/installer"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/turn"
	"ferryman/internal/host/proc"
	"ferryman/model"
	"ferryman/systemd"
	"ferryman/upgrade/install"

	"github.com/spf13/cobra"
)

// hostTaskCommand is what ferryman-host@.service runs, as root.
func hostTaskCommand() *cobra.Command {
	var unitInstance string
	c := &cobra.Command{Use: "host-task", Short: "Update, reboot or relocate this host for the agent",
		Hidden: true, Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if os.Geteuid() != 0 {
				return errors.New("host-task is an internal command that only ferryman-host@.service may run")
			}
			i, name, err := installer.SplitRequest(unitInstance)
			if err != nil {
				return err
			}
			op, err := installer.ParseHostTask(name)
			if err != nil {
				return err
			}
			task := hostTask{
				cmd: c, op: op, program: installer.UpdateProgram(i),
				console: cli.Console{ConfigFile: i.ConfigFile(), Timeout: cli.DefaultTimeout},
				root:    installer.Root{Run: i.RunDir(), State: installer.StateDirOf(i), Config: i.ConfigFile(), Environ: cli.Environment()},
			}
			switch err := task.run(); {
			case errors.Is(err, errHostBusy):
				return task.root.RefuseHostTask(op, install.NotReady{Err: err})
			case err != nil && !task.started:
				return task.root.RefuseHostTask(op, err)
			default:
				return err
			}
		}}
	c.Flags().StringVar(&unitInstance, "instance", "", "name of the systemd unit instance, which identifies the task")
	_ = c.MarkFlagRequired("instance") // fails only for an undefined flag
	return c
}

// hostTask is one run of ferryman-host@.service.
type hostTask struct {
	cmd     *cobra.Command
	console cli.Console
	root    installer.Root
	op      model.Op
	program string
	started bool // the agent has been told that the task is under way
}

func (t *hostTask) reportStart() {
	t.started = true
	if err := systemd.Ready(); err != nil {
		cli.Say(t.cmd, "cannot notify systemd: %v", err)
	}
}

func (t *hostTask) run() error {
	policy, err := t.root.AuthorizeHostTask(t.op)
	if err != nil {
		return err
	}
	h := &turn.Holder{Turn: model.TurnRequest{Task: t.op}, Requested: t.reportStart}
	mode, work := model.RebootAuto, (func() error)(nil)
	switch t.op {
	case model.OpHostCheck:
		t.reportStart()
		return nil
	case model.OpHostRelocate:
		r := relocator{Console: t.console, cmd: t.cmd, yes: true, holder: *h}
		if err := r.run(); err != nil || t.started {
			return err
		}
		return errors.New("the database needs no relocation")
	case model.OpHostReboot:
		if h.Reason = (turn.ThisHost{}).WhyReboot(); h.Reason == "" {
			return errors.New("the host needs no reboot")
		}
	case model.OpHostUpdate:
		h.Turn.Pass, h.Reason, mode = policy.Generation, fmt.Sprint("pass ", policy.Generation), policy.Reboot
		boot, err := proc.BootID()
		if err != nil {
			return err
		}
		updatedIn := t.root.BootOfUpdate(policy.Generation)
		if updatedIn != "" && updatedIn != boot && mode == model.RebootAlways {
			mode = model.RebootAuto // one generation allows one reboot, however often the agent asks
		}
		work = func() error {
			if updatedIn != "" {
				return nil
			}
			return t.update(policy.Generation, boot)
		}
	}
	return withTurnLock(t.cmd, &t.console, false, func() error {
		return withAllAgents(t.cmd, &t.console, h, func() error {
			_, err := h.Run(t.cmd.Context(), turn.ThisHost{}, mode, work)
			return err
		})
	})
}

func (t *hostTask) update(generation uint64, boot string) error {
	// A stop of the unit waits for the program: an interrupted dpkg needs repair by hand.
	if err := runProgram(context.WithoutCancel(t.cmd.Context()), t.cmd, t.program); err != nil {
		return fmt.Errorf("%w (see `journalctl -u 'ferryman-host@*'` there)", err)
	}
	return t.root.RecordUpdate(generation, boot)
}
