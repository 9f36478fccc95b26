package changes

import (
	"errors"
	"fmt"
	"strings"

	"ferryman/agent/plan/effect"
	"ferryman/agent/source"
	"ferryman/apiserver/fleet"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/edit"
	"ferryman/cmd/agent/internal/support/preview"
	"ferryman/model"

	"github.com/spf13/cobra"
)

func desiredSetCommand() *cobra.Command {
	var e desiredEditor
	var unset []string
	var expected uint64
	var wait bool
	c := &cobra.Command{Use: "set [KEY=VALUE...]", Short: "Change keys of the desired state without an editor",
		Long: `Set or remove keys of the desired state, like "ferryman desired edit". A key is a path such as
database.failover.mode. A value is YAML, except that text needs no quotes. Comments are kept.
For backups, TLS, access rules and other protections, --unset writes the value that means off.

The command exits with 4 and changes nothing if a preflight check fails, if someone else
changes the desired state meanwhile, or if --if-generation is not the active generation.
With --wait, it exits with 0 once the nodes report these keys in effect, and with 1 if that needs
an operator. It withdraws stopped=true if the cluster refuses to stop.`,
		Example: `ferryman desired set database.durability=required database.parameters.work_mem=64MB --wait
ferryman desired set 'backups={repository: {path: /mnt/backups}}' --if-generation 7
ferryman desired set --unset nodeSettings.n3`,
		RunE: func(c *cobra.Command, args []string) error {
			var changes []edit.Assignment
			for _, key := range unset {
				changes = append(changes, edit.Assignment{Key: key, Remove: true})
			}
			for _, arg := range args {
				key, value, ok := strings.Cut(arg, "=")
				if !ok {
					return cli.Usage("%q: expected KEY=VALUE; to remove a key, use --unset", arg)
				}
				changes = append(changes, edit.Assignment{Key: key, Value: value})
			}
			switch {
			case len(changes) == 0:
				return cli.Usage("nothing to change; pass KEY=VALUE or --unset KEY")
			case wait && (e.dry || e.out != ""):
				return cli.Usage("--wait cannot be combined with --dry-run or --out")
			}
			return e.open(c, func() error {
				if active := e.before.State.Accepted; c.Flags().Changed("if-generation") &&
					(active == nil || active.Document.Generation != expected) {
					return fmt.Errorf("%w: generation %d is not the active one; see `ferryman desired show`",
						model.ErrConflict, expected)
				}
				if err := e.assign(changes); err != nil || !wait {
					return err
				}
				return e.awaitEffect()
			})
		}}
	e.addFlags(c)
	c.Flags().StringArrayVar(&unset, "unset", nil, "remove this `key` (repeatable)")
	c.Flags().Uint64Var(&expected, "if-generation", 0, "change nothing unless this generation is the active one")
	c.Flags().BoolVar(&e.dry, "dry-run", false, "show the changes and their effects without making them")
	c.Flags().BoolVar(&wait, "wait", false, "follow the rollout, and wait until the keys are in effect")
	return c
}

// awaitEffect implements --wait.
func (e *desiredEditor) awaitEffect() error {
	if stopped, err := e.followShutdown(); err != nil {
		return err
	} else if stopped {
		return e.checkNothingAwaitsStart()
	}
	return e.followRollout()
}

// assign reviews and publishes the desired state with the given changes.
func (e *desiredEditor) assign(changes []edit.Assignment) error {
	original, err := e.startingText()
	if err != nil {
		return err
	}
	for _, change := range changes {
		e.keys = append(e.keys, change.Key)
	}
	active := e.before.State.Accepted
	if draft, err := source.Parse(original, e.path); err == nil && active != nil && !active.Implicit &&
		draft.Generation > active.Document.Generation {
		return fmt.Errorf("%w: %s has generation %d, which the cluster has not accepted; if another command is "+
			"publishing it, try again; otherwise correct it with `ferryman desired edit`, or remove the file", model.ErrConflict, e.path, draft.Generation)
	}
	edited, err := edit.AssignIn(e.before.State, original, changes)
	if err != nil {
		return err
	}
	edited, doc, err := e.review(edited, "the changed desired state")
	switch e.stops = doc.Stopped; {
	case err != nil:
		return err
	case e.blocked:
		return fmt.Errorf("%w: a preflight check has failed, so nothing was changed; fix its cause, or publish "+
			"the change anyway with `ferryman desired edit`", model.ErrRefused)
	case e.dry:
		return nil
	case e.out == "" && active != nil && source.IsAccepted(doc, *active):
		cli.Say(e.cmd, "nothing was changed")
		e.published = active.Document.Generation
		return nil
	case e.incidental && preview.HasFailedChange(e.before.State):
		return fmt.Errorf("%w: the desired state has a change that failed, and a new generation would roll it out again; "+
			"see `ferryman rollout status`, and correct or remove it with `ferryman desired edit`", model.ErrRefused)
	}
	return e.publish(edited, doc)
}

// assignAsMessages is assign for commands that have results of their own on standard output.
func (e *desiredEditor) assignAsMessages(changes ...edit.Assignment) error {
	out := e.cmd.OutOrStdout()
	e.cmd.SetOut(e.cmd.ErrOrStderr())
	defer e.cmd.SetOut(out)
	return e.assign(changes)
}

// watch returns a watch for the keys that the command has published.
func (e *desiredEditor) watch() watchedRollout {
	return watchedRollout{generation: e.published, effect: effectWatch{keys: e.keys}}
}

// awaitRollout is followRollout with one message for each event, instead of the whole status.
// It returns early if enough, which may be nil, accepts a report.
func (e *desiredEditor) awaitRollout(enough func(model.Report) bool) error {
	w := e.watch()
	w.published = func() fleet.Desired { return w.localFile(&e.Console) }
	return follow(e.cmd, &e.Console, e.client, e.before.State.LastEvent, model.RuleUpgrade, func(r model.Report) (bool, error) {
		if enough != nil && enough(r) {
			return true, nil
		}
		return w.done(r)
	})
}

// followShutdown follows the stop or the start of the cluster, if the published desired state
// causes one, and reports whether the cluster is meant to be stopped.
func (e *desiredEditor) followShutdown() (stopped bool, err error) {
	if stopped = e.stops; !stopped && e.before.State.Shutdown == nil {
		return false, nil
	}
	err = follow(e.cmd, &e.Console, e.client, e.before.State.LastEvent, model.RuleShutdown, shutdownResult(e.published, stopped))
	switch _, refused := errors.AsType[stopRefusal](err); {
	case refused && e.before.State.WantsStop(): // this command has not asked for the stop
		err = fmt.Errorf("%w; until then, the stop remains pending", err)
	case refused:
		err = e.withdrawStop(err)
	case err == nil && stopped && e.before.State.WantsStop():
		cli.Say(e.cmd, "the cluster is stopped; changes are rolled out after it has started")
	}
	return stopped, err
}

// checkNothingAwaitsStart returns an error if the command has set keys that cannot take effect
// while the cluster is stopped.
func (e *desiredEditor) checkNothingAwaitsStart() error {
	r, err := e.Report(e.cmd, e.client)
	for _, g := range effect.Gaps(r) {
		if g.Concerns(e.keys) {
			err = errors.Join(err, errors.New(g.String()))
		}
	}
	return err
}

// withdrawStop removes a refused `stopped: true`, which would stop the cluster whenever the cause
// goes away. The command's other changes stay. It returns the refusal with the outcome.
func (e *desiredEditor) withdrawStop(refusal error) error {
	err := e.withdraw(func(s model.State, text []byte) ([]byte, error) {
		if s.Shutdown.KeepsStopped() {
			return nil, errors.New("the stop has begun meanwhile")
		}
		return edit.Assign(text, []edit.Assignment{{Key: "stopped", Remove: true}})
	})
	if err != nil {
		return fmt.Errorf("%w\ncannot withdraw `stopped: true`: %w; see `ferryman status`", refusal, err)
	}
	return fmt.Errorf("%w\n`stopped: true` has been withdrawn (generation %d), and the cluster keeps running", refusal, e.published)
}

// followRollout is `ferryman rollout status --generation` for the published desired state.
func (e *desiredEditor) followRollout() error {
	target, err := e.TargetFlags(e.cmd)
	if err != nil {
		return err
	}
	status := rolloutStatusCommand(e.keys...)
	status.SilenceErrors, status.SilenceUsage = true, true
	status.SetOut(e.cmd.OutOrStdout())
	status.SetErr(e.cmd.ErrOrStderr())
	status.SetArgs(append(target, "--generation", fmt.Sprint(e.published)))
	return status.ExecuteContext(e.cmd.Context())
}
