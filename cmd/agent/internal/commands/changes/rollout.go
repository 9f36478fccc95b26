package changes

import (
	"slices"
	"time"

	"ferryman/agent/plan/effect"
	"ferryman/apiserver/fleet"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/view"
	"ferryman/model"
	"ferryman/render"

	"github.com/spf13/cobra"
)

func rolloutCommand() *cobra.Command {
	return cli.Parent("rollout", "Monitor and control rollouts",
		rolloutStatusCommand(),
		cli.RequestCommand{Kind: model.RequestPause, Use: "pause",
			Short: "Pause the rollout before the next node; repairs continue", Expires: true,
			Message: "the rollout is paused; run `ferryman rollout resume` to continue"}.Command(),
		cli.RequestCommand{Kind: model.RequestResume, Deferrable: true, Use: "resume", Short: "Resume a paused rollout",
			Message: "the rollout is resumed"}.Command(),
		cli.RequestCommand{Kind: model.RequestContinue, Deferrable: true, Use: "continue",
			Short: "Continue a waiting rollout: skip the canary's observation time, give confirmation, " +
				"approve a major upgrade, or retry after a halt",
			Message: "the rollout continues; see `ferryman rollout status --watch`"}.Command(),
		cli.RequestCommand{Kind: model.RequestAbort, Deferrable: true, Use: "abort",
			Short:   "Abort the rollout and roll back to the last fully deployed version",
			Message: "the rollout is being rolled back; see `ferryman rollout status --watch`"}.Command(),
		undoCommand(),
		releaseReserveCommand(),
		historyCommand(),
		cli.RequestCommand{Kind: model.RequestLift, Use: "lift RELEASE",
			Short: "Take a release, such as redis/7.0.15, out of quarantine", Args: cobra.ExactArgs(1),
			Fill:    func(r *model.Request, args []string) { r.Release = args[0] },
			Message: "the release is no longer quarantined"}.Command(),
	)
}

// rolloutStatusCommand returns `rollout status`. Its watch waits for keys, if there are any.
func rolloutStatusCommand(keys ...string) *cobra.Command {
	var v view.Viewer
	w := watchedRollout{effect: effectWatch{keys: keys}}
	var file string
	c := &cobra.Command{Use: "status", Short: "Show the progress of the rollout", Args: cobra.NoArgs,
		Long: `Show the progress of the rollout, its current step, and what it is waiting for.

With --watch, the command exits with 0 when the rollout is complete and the nodes
report its changes in effect. It exits with 1 if the rollout is rolled back,
superseded or halted, or if a changed key cannot take effect without an operator.
It exits with 5 once a major upgrade is rehearsed and needs approval.

Just after you publish a desired state, the latest rollout is still the previous
one. Use --generation or --file to wait for the new rollout and its result. The
command exits with 4 if the desired state is rejected, or if the published file
is invalid or has other content than the cluster accepted under that generation.
With --api-server, this needs no access to the nodes; the command then exits with
3 if the cluster stops reporting.`,
		RunE: func(c *cobra.Command, _ []string) error {
			if c.Flags().Changed("generation") && w.generation == 0 {
				return cli.Usage("--generation: must be at least 1")
			}
			if c.Flags().Changed("file") {
				if err := w.expectFile(c, file); err != nil {
					return err
				}
			}
			v.Watch = v.Watch || w.generation > 0
			p := view.Page{Table: render.Rollout, Data: rolloutData, Done: w.done, Unfinished: w.unfinished}
			if !c.Flags().Changed("timeout") || v.Timeout > 2*settleTime {
				w.settled = time.Now().Add(settleTime)
			}
			w.published = func() fleet.Desired { return w.localFile(&v.Console) }
			if v.ReadsStored(c) {
				w.published = v.API.PublishedFile
				w.began, w.invalid = time.Now(), v.API.InvalidFile // the first report may be older
				p.Hopeless = func() error { return w.invalid(w.generation) }
			}
			return v.Show(c, p)
		}}
	v.AddFlags(c, true)
	c.Flags().Uint64Var(&w.generation, "generation", 0, "watch the rollout of this desired state "+
		"generation, waiting for it to begin")
	c.Flags().StringVarP(&file, "file", "f", "", "like --generation, for the generation and the content of "+
		"this desired state (- is the standard input)")
	return c
}

func historyCommand() *cobra.Command {
	var v view.Viewer
	c := &cobra.Command{Use: "history", Short: "List finished rollouts, newest first", Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			return v.Show(c, view.Page{Table: render.History, Data: func(r model.Report) any {
				return append([]model.Rollout{}, render.Ended(r.State)...)
			}})
		}}
	v.AddFlags(c, false)
	return c
}

// rolloutData returns the output of `rollout status -o json`.
func rolloutData(r model.Report) any {
	return struct {
		Rollout     *model.Rollout              `json:"rollout"`
		Stale       bool                        `json:"stale,omitempty"` // a new rollout is imminent
		Paused      *model.Hold                 `json:"paused,omitempty"`
		Frozen      *model.Hold                 `json:"frozen,omitempty"`
		Quarantined map[string]model.Quarantine `json:"quarantined,omitempty"`
		Steps       []model.Step                `json:"steps"`
		Waits       []model.Wait                `json:"waits"`
		Major       *model.MajorUpgrade         `json:"major,omitempty"`
		WayBack     *model.WayBack              `json:"wayBack,omitempty"`
		NotInEffect []effect.Gap                `json:"notInEffect,omitempty"`
	}{r.State.Rollout, r.State.Stale(), r.State.Paused, r.State.Frozen, r.State.Quarantined,
		slices.DeleteFunc(append([]model.Step{}, r.State.Steps...), func(s model.Step) bool { return !s.Open() }),
		append([]model.Wait{}, r.Decision.Waits...), r.State.Major, r.WayBack(), effect.Gaps(r)}
}
