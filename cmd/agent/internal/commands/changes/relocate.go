package changes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"ferryman/agent"
	"ferryman/agent/config"
	"ferryman/agent/rpc"
	"ferryman/agent/setup"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/host"
	"ferryman/cmd/agent/internal/support/quickstart"
	"ferryman/cmd/agent/internal/support/switchover"
	"ferryman/internal/engines/engine"
	"ferryman/internal/wait"
	"ferryman/model"

	"github.com/spf13/cobra"
)

const (
	// relocationTime is how long the cluster expects a relocating node to be away.
	relocationTime = 10 * time.Minute
	// announcementTime is how long a host waits after entering maintenance, so that it notices a
	// switchover that another host was about to request.
	announcementTime = time.Second
)

// relocator is one run of `ferryman relocate`.
type relocator struct {
	cli.Console
	cmd             *cobra.Command
	dry, yes, force bool
	node            string // this host's name
	said            string // the last reason for waiting
}

func relocateCommand() *cobra.Command {
	var r relocator
	c := &cobra.Command{Use: "relocate", Short: "Give the database the unit and paths of its new major version (as root)",
		Args: cobra.NoArgs,
		Long: `After a major upgrade, PostgreSQL runs in the unit and the directories of the old version,
and removing that version's packages would stop or delete it. This command renames them,
without copying data. Run it on every host, replicas first, once the reserve is released.

It waits until the cluster can do without the node, switches over if that is the primary,
restarts the database and returns when it replicates again. Several hosts may run it at once;
they take turns. If it is interrupted, the node may stay down until you repeat it.`,
		RunE: func(c *cobra.Command, _ []string) error {
			if os.Geteuid() != 0 {
				return errors.New("relocate: root is required to change systemd units; run it with sudo")
			}
			syscall.Umask(0o022)
			r.cmd = c
			return r.run()
		}}
	r.AddFlags(c)
	c.Flags().BoolVar(&r.dry, "dry-run", false, "only show what would be done")
	c.Flags().BoolVarP(&r.yes, "yes", "y", false, "do not ask for confirmation")
	c.Flags().BoolVar(&r.force, "force", false, "restart the database even if that blocks writes, or other nodes are down")
	return c
}

func (r *relocator) run() error {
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
	}
	m.Unhold = func(major string) error { return unholdMajor(c.Context(), m.Host, major) }
	needed, err := m.Resume()
	if err == nil && !needed {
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
	if m.StopsDatabase() {
		if err := r.With(c, r.takeTurn); err != nil {
			return err
		}
	}
	if err := m.Run(); err != nil {
		return fmt.Errorf("the relocation is incomplete: %w; correct this and repeat the command", err)
	}
	return r.With(c, func(client *rpc.ControlClient) error {
		_, err := r.Await(c, client, relocationTime, func(report model.Report) (bool, error) {
			text, done := quickstart.Progress(report, r.node)
			if self, _ := report.State.Member(r.node); self.Want != model.WantActive {
				return false, nil // the report may be from before the restart
			}
			r.sayOnce(text)
			return done, nil
		})
		return err
	})
}

func (r *relocator) sayOnce(text string) {
	if text != r.said {
		r.said = text
		cli.Say(r.cmd, "%s", text)
	}
}

// plan reports whether the relocation is needed. It fails on obstacles that waiting cannot remove.
func (r *relocator) plan(m *setup.Relocation) (needed bool, err error) {
	if err := m.Host.CheckConfig(m.ConfigPath); err != nil {
		return false, err
	}
	err = r.WithReport(r.cmd, func(_ context.Context, _ *rpc.ControlClient, report model.Report) error {
		desired, err := json.Marshal(report.State.Accepted)
		if err != nil {
			return err
		}
		if needed, err = m.Plan(string(desired)); err != nil || !needed {
			return err
		}
		return checkRelocation(report, r.node, r.force)
	})
	return needed, err
}

// takeTurn waits until this node is a replica and the only node in maintenance. Each host enters
// maintenance first and only then checks the others, so two hosts cannot both proceed.
func (r *relocator) takeTurn(client *rpc.ControlClient) error {
	c := r.cmd
	for aborted := 0; ; {
		report, err := r.Await(c, client, 0, func(report model.Report) (bool, error) {
			err, why := checkRelocation(report, r.node, r.force), whyRelocationWaits(report, r.node, r.force)
			if err == nil && why != "" {
				r.sayOnce("waiting: " + why)
			}
			return err != nil || why == "", err
		})
		if err != nil {
			return err
		}
		self, _ := report.State.Member(r.node)
		if _, none := switchover.Candidate(report, nil); report.State.Primary.Node == self.ID && (none == nil || !r.force) {
			// Retry a failed switchover: the candidate may have just begun its own relocation.
			if err := switchover.Run(c, &r.Console, nil, r.yes, false); err != nil {
				if aborted++; aborted >= len(report.State.Members) || errors.Is(err, cli.ErrDeclined) || c.Context().Err() != nil {
					return err
				}
				cli.Say(c, "%v; trying again", err)
			}
			continue
		}
		away := model.Request{Kind: model.RequestMaintain, Node: r.node, Reason: "its database is being relocated",
			For: model.Duration(relocationTime), BootID: report.View.Nodes[self.ID].Status.BootID}
		if err := r.Submit(c, client, away); err != nil {
			return err
		}
		now, err := r.Await(c, client, time.Minute, func(now model.Report) (bool, error) {
			m := now.State.Members[self.ID].Maintenance
			return m != nil && m.Until.After(now.Time) && m.Until.Sub(now.Time) < relocationTime-announcementTime, nil
		})
		if err == nil && now.State.Primary.Epoch == report.State.Primary.Epoch && (r.force || isOnlyChange(now.State, self.ID)) {
			return nil
		}
		away.For = model.Duration(time.Millisecond)
		if err := errors.Join(err, r.Submit(c, client, away)); err != nil {
			return err
		}
		if !wait.Sleep(c.Context(), rand.N(4*announcementTime)) { // so that two hosts do not collide again
			return c.Context().Err()
		}
	}
}

// isOnlyChange reports whether no change of primary is under way, and no node but self is in
// maintenance or leaving.
func isOnlyChange(s model.State, self model.NodeID) bool {
	for id, m := range s.Members {
		if id != self && m.Want != model.WantActive {
			return false
		}
	}
	return s.Switchover == nil && s.Failover == nil
}

// checkRelocation returns an error if stopping the node is unsafe and waiting would not help.
func checkRelocation(r model.Report, node string, force bool) error {
	s := r.State
	self, _ := s.Member(node)
	svc, _ := r.View.Nodes[self.ID].Status.Service(s.Primary.Slot)
	_, noCandidate := switchover.Candidate(r, nil)
	var why string
	switch lost := svc.Instance.Unreplicated; {
	case s.Accepted == nil:
		why = "the cluster has no desired state"
	case s.Major.Open():
		why = "the major upgrade is not complete; finish it first, with `ferryman rollout release-reserve` if it has a reserve"
	case s.Unmanaged != nil:
		why = "Ferryman is paused, and would not start the database again; run `ferryman resume`"
	case self.ID == s.Primary.Node && len(lost) > 0 && (noCandidate == nil || !force):
		why = "this is the primary, and a switchover would lose " + strings.Join(lost, ", ") + "; run `ferryman switchover` " +
			"first to accept that"
	case force:
	case len(s.Members) < 3 || countConfirming(s, self.ID) < 1+neededConfirmations(r):
		why = "the cluster cannot do without this node, so writes may be blocked while it restarts; pass --force to accept that"
	}
	if why == "" {
		return nil
	}
	return fmt.Errorf("%w: %s", model.ErrRefused, why)
}

// countConfirming returns the number of other nodes that can be the primary or confirm its commits.
func countConfirming(s model.State, self model.NodeID) (n int) {
	for id, m := range s.Members {
		if id != self && !m.Witness && (id == s.Primary.Node || s.Settings(id).Synchronous()) {
			n++
		}
	}
	return n
}

func neededConfirmations(r model.Report) int {
	p := r.State.Primary
	svc, _ := r.View.Nodes[p.Node].Status.Service(p.Slot)
	return max(r.State.Accepted.Document.Database.Confirms(), svc.Instance.SyncReplicas)
}

// whyRelocationWaits returns why the named node should not be stopped now, or "".
func whyRelocationWaits(r model.Report, node string, force bool) string {
	s := r.State
	self, _ := s.Member(node)
	switch {
	case s.Switchover != nil || s.Failover != nil:
		return "the primary is changing"
	case s.Major != nil && s.Major.Nodes[self.ID] != "":
		return "the major upgrade has not finished on this node"
	case force:
		return ""
	case s.Rollout.Open():
		return "a rollout is in progress"
	}
	if i := slices.IndexFunc(s.Ledger, model.Step.Open); i >= 0 {
		return fmt.Sprintf("%s is running operation %s", s.NodeName(s.Ledger[i].Node), s.Ledger[i].Op)
	}
	var reasons []string
	for id, m := range s.Members {
		switch text, healthy := quickstart.Progress(r, m.Name); {
		case id == self.ID:
		case m.Want != model.WantActive || !r.View.Nodes[id].Reachable:
			reasons = append(reasons, m.Name+" is away")
		case !healthy:
			reasons = append(reasons, text)
		}
	}
	if len(reasons) > 0 {
		return slices.Min(reasons)
	}
	return agent.QuorumWarning(s, r.View, self.ID)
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
