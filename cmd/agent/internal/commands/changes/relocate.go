package changes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/installer"
	"ferryman/agent/plan"
	"ferryman/agent/rpc"
	"ferryman/agent/setup"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/host"
	"ferryman/cmd/agent/internal/support/quickstart"
	"ferryman/cmd/agent/internal/support/turn"
	"ferryman/dbhooks/engine"
	"ferryman/model"

	"github.com/spf13/cobra"
)

// relocationTime is how long the cluster expects a relocating node to be away.
const relocationTime = 10 * time.Minute

// relocator is one run of `ferryman relocate`.
type relocator struct {
	cli.Console
	cmd             *cobra.Command
	dry, yes, force bool
	node            string // this host's name
	holder          turn.Holder
	report          model.Report // the cluster when the relocation was planned
}

func relocateCommand() *cobra.Command {
	var r relocator
	c := &cobra.Command{Use: "relocate", Short: "Give the database the unit and paths of its new major version (as root)",
		Args: cobra.NoArgs,
		Long: `After a major upgrade, PostgreSQL runs in the unit and the directories of the old version.
This command renames them, without copying data. Ferryman runs it on each host once the reserve
is released. Run it yourself to retry at once after a refusal.

It waits until the cluster can do without the node, switches over if that is the primary,
restarts the database and returns when it replicates again. Several hosts may run it at once;
they take turns. If it is interrupted, repeat it; the next start of the agent also does that.`,
		RunE: func(c *cobra.Command, _ []string) error {
			if os.Geteuid() != 0 {
				return errors.New("relocate: root is required to change systemd units; run it with sudo")
			}
			syscall.Umask(0o022)
			r.cmd = c
			return r.run()
		}}
	r.AddLocalFlags(c)
	c.Flags().BoolVar(&r.dry, "dry-run", false, "only show what would be done")
	c.Flags().BoolVarP(&r.yes, "yes", "y", false, "do not ask for confirmation")
	c.Flags().BoolVar(&r.force, "force", false, "restart the database even if that blocks writes, or other nodes are down")
	return c
}

// run holds the host's lock from the start, or it could take another run for an interrupted one.
// The lock also keeps a restarted agent from reporting that run's turn as abandoned.
func (r *relocator) run() error {
	if r.dry {
		return r.relocate()
	}
	return withTurnLock(r.cmd, &r.Console, r.holder.Turn.Task == "", r.relocate)
}

func (r *relocator) relocate() error {
	c, out := r.cmd, r.cmd.OutOrStdout()
	path, err := filepath.Abs(r.ConfigFile)
	if err != nil {
		return err
	}
	cfg, err := cli.LoadConfig(path)
	if err != nil {
		return cli.InvalidInput(err)
	}
	r.node = cfg.Node.Name
	m := &setup.Relocation{
		Host:       setup.Host{Out: out, Instance: cfg.Instance, Engines: host.Engines(c.Context(), cfg, "", out)},
		ConfigPath: path,
		Load:       func() (config.Config, error) { return cli.LoadConfig(path) },
		AsUser:     r.renameAs,
		ResumeUnit: installer.HostTaskUnit(cfg.Instance, model.OpHostRelocate),
	}
	m.Unhold = func(major string) error { return unholdMajor(c.Context(), m.Host, major) }
	resumed, err := m.Resume()
	needed := resumed
	if err == nil && !resumed {
		needed, err = r.plan(m)
	}
	if err != nil {
		return fmt.Errorf("cannot relocate the database: %w", err)
	}
	if !needed {
		cli.Say(c, "the database has the unit and the paths of its version; no changes made")
		return nil
	}
	if m.Print(); r.dry {
		return nil
	}
	if !r.yes && !cli.Agreed(c, "Continue?") {
		return cli.ErrDeclined
	}
	work := func() error {
		if err := m.Run(); err != nil {
			return fmt.Errorf("the relocation is incomplete: %w; correct this and repeat the command", err)
		}
		return nil
	}
	if !m.StopsDatabase() {
		return r.finishInterrupted(work)
	}
	h := &r.holder
	h.Turn.Force, h.Reason, h.For = r.force, "relocate", model.Duration(relocationTime)
	return withAgents(c, &r.Console, h, nil, func() error { // other instances keep running
		return runInTurn(c, &r.Console, h, model.RebootNever, func() error {
			if !resumed { // the wait may have outlasted the plan
				r.force = true // the turn has dealt with outages
				if needed, err := r.plan(m); err != nil || !needed {
					return err
				}
			}
			return work()
		})
	})
}

// finishInterrupted completes a relocation whose node is already out of service, and gives back the
// turn that the interrupted run has left behind.
func (r *relocator) finishInterrupted(work func() error) error {
	if r.holder.Requested != nil { // the node may need longer than the unit's start may take
		r.holder.Requested()
	}
	if err := work(); err != nil {
		return err
	}
	return r.awaitHealthy(func(client *rpc.ControlClient, report model.Report, self model.Member) error {
		if t := report.State.Turns[self.ID]; t.Phase == model.TurnGranted {
			return r.Submit(r.cmd, client, model.Request{Kind: model.RequestEndTurn, Node: r.node, Turn: model.TurnRequest{Token: t.Token}})
		}
		return nil
	})
}

// awaitHealthy waits until the node serves again, and calls each for every report until then.
func (r *relocator) awaitHealthy(each func(*rpc.ControlClient, model.Report, model.Member) error) error {
	return r.With(r.cmd, func(client *rpc.ControlClient) error {
		var said string
		_, err := r.Await(r.cmd, client, relocationTime, func(report model.Report) (bool, error) {
			self, _ := report.State.Member(r.node)
			if err := each(client, report, self); err != nil || self.Want != model.WantActive {
				return err != nil, err // the report may be from before the restart
			}
			text, done := quickstart.Progress(report, r.node)
			if text != said {
				said = text
				cli.Say(r.cmd, "%s", text)
			}
			return done, nil
		})
		return err
	})
}

// plan reports whether the relocation is needed. It fails on obstacles that waiting cannot remove.
func (r *relocator) plan(m *setup.Relocation) (needed bool, err error) {
	if err := m.Host.CheckConfig(m.ConfigPath); err != nil {
		return false, err
	}
	err = r.With(r.cmd, func(client *rpc.ControlClient) (err error) {
		if r.report, err = r.Report(r.cmd, client); err == nil && isStillUpgrading(r.report.State, r.node) {
			cli.Say(r.cmd, "waiting for the major upgrade to finish on this node")
			r.report, err = r.Await(r.cmd, client, 0, func(report model.Report) (bool, error) {
				return !isStillUpgrading(report.State, r.node), nil
			})
		}
		return err
	})
	if err != nil {
		return false, err
	}
	desired, err := json.Marshal(r.report.State.Accepted)
	if err != nil {
		return false, err
	}
	self, _ := r.report.State.Member(r.node)
	if needed, err = m.Plan(string(desired)); err != nil || !needed && !r.report.State.Major.IsReserve(self.ID) {
		return false, err
	}
	return true, checkRelocation(r.report, r.node, r.force || r.holder.Turn.Task != "")
}

// isStillUpgrading reports whether a major upgrade that needs no operator any more has yet to
// finish on a node. Until then a former reserve has the old version, and seems to be in the right
// place.
func isStillUpgrading(s model.State, node string) bool {
	m := s.Major
	self, _ := s.Member(node)
	return m != nil && m.Reserve == "" && (m.In(model.MajorFinishing) || m.In(model.MajorComplete) && m.Nodes[self.ID] != "")
}

// checkRelocation returns an error if stopping the node is unsafe and waiting would not help.
func checkRelocation(r model.Report, node string, mayBlockWrites bool) error {
	s := r.State
	self, _ := s.Member(node)
	var why string
	switch outage := plan.TurnOutage(r, self.ID); {
	case s.Accepted == nil:
		why = "the cluster has no desired state"
	case s.Major.Open():
		why = "the major upgrade is not complete; finish it first, with `ferryman rollout release-reserve` if it has a reserve"
	case s.Unmanaged != nil || s.Shutdown.KeepsStopped():
		why = "Ferryman is paused or the cluster is stopped, so the database would not start again; end that first"
	case outage != "" && !mayBlockWrites:
		why = "the cluster cannot do without this node: " + outage + "; pass --force to accept that"
	default:
		return nil
	}
	return fmt.Errorf("%w: %s", model.ErrRefused, why)
}

// unholdMajor releases the held packages whose names have the major version.
func unholdMajor(ctx context.Context, h setup.Host, major string) error {
	held, unhold, err := host.FindHolds(ctx, h)
	hasMajor := regexp.MustCompile(`\D` + regexp.QuoteMeta(major) + `(\D|$)`)
	held = slices.DeleteFunc(held, func(name string) bool { return !hasMajor.MatchString(name) })
	if err != nil || len(held) == 0 {
		return err
	}
	return unhold(held)
}

// renameAs runs relocateFilesCommand as a user.
func (r *relocator) renameAs(user string, plan engine.Relocation, apply bool) error {
	input, err := json.Marshal(plan)
	if err != nil {
		return err
	}
	argv := []string{"/proc/self/exe", "relocate-files", "--apply=" + strconv.FormatBool(apply)}
	out, err := quickstart.Local{}.Run(r.cmd.Context(), user, string(input), argv...)
	if err != nil || out == "" {
		return err
	}
	quoted := strconv.Quote(strings.ReplaceAll(out, "\n", "; ")) // it may hold terminal escapes
	if err = errors.New(quoted[1 : len(quoted)-1]); !apply {
		err = fmt.Errorf("%w: %w", model.ErrRefused, err)
	}
	return err
}

// relocateFilesCommand is the part of relocate that runs as the database's user. Its only output is
// the reason for a failure.
func relocateFilesCommand() *cobra.Command {
	var apply bool
	c := &cobra.Command{Use: "relocate-files", Short: "Rename the database's directories for relocate",
		Hidden: true, Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			var plan engine.Relocation
			if err := json.NewDecoder(c.InOrStdin()).Decode(&plan); err != nil {
				return err
			}
			do := setup.CheckRenames
			if apply {
				do = setup.RenameFiles
			}
			if err := do("", plan); err != nil {
				fmt.Fprint(c.OutOrStdout(), err)
			}
			return nil
		}}
	c.Flags().BoolVar(&apply, "apply", false, "make the changes instead of checking them")
	return c
}
