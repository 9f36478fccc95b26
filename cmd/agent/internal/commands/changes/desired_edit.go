package changes

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/rpc"
	"ferryman/agent/source"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/edit"
	"ferryman/cmd/agent/internal/support/onhost"
	"ferryman/cmd/agent/internal/support/preview"
	"ferryman/internal/text"
	"ferryman/model"
	"ferryman/render"

	"github.com/spf13/cobra"
)

// desiredEditor is one run of a command that changes the desired state.
type desiredEditor struct {
	cli.Console
	yes bool
	dry bool
	out string // --out; if set, the result is saved there and not published
	// incidental marks a command whose user does not expect it to roll out other changes.
	incidental bool

	cmd    *cobra.Command
	client *rpc.ControlClient
	path   string       // of source.file, or the name of the api-server's file
	onDisk []byte       // its content when editing began
	before model.Report // the cluster when editing began

	keys      []string // those that the command has set
	blocked   bool     // a preflight check has failed for the text that was last reviewed
	stops     bool     // that text has `stopped: true`
	published uint64   // the generation that the cluster has accepted from this command
}

func desiredEditCommand() *cobra.Command {
	var e desiredEditor
	var wait bool
	c := &cobra.Command{
		Use:   "edit",
		Short: "Edit the desired state, review the changes and publish them",
		Long: `Open the desired state in $VISUAL or $EDITOR. The result is validated against the cluster,
its generation is raised, and the changes are shown for confirmation. It then replaces
source.file on this host or, from outside, the api-server's file. Comments are kept.

If the desired state is signed or kept in git, pass --out and publish that file.`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if wait && (e.dry || e.out != "") {
				return cli.Usage("--wait cannot be combined with --dry-run or --out")
			}
			return e.open(c, func() error {
				if err := e.run(); err != nil || !wait || e.published == 0 {
					return err
				}
				return e.awaitEffect()
			})
		},
	}
	e.addFlags(c)
	c.Flags().BoolVar(&wait, "wait", false, "follow the rollout, and wait until the changes are in effect")
	return c
}

// addFlags adds the flags of every command that changes the desired state.
func (e *desiredEditor) addFlags(c *cobra.Command) {
	e.AddFlags(c)
	c.Flags().BoolVarP(&e.yes, "yes", "y", false, "do not ask for confirmation")
	c.Flags().StringVar(&e.out, "out", "", "save the result to this file instead of publishing it")
}

// open calls change once it has read the cluster's state.
func (e *desiredEditor) open(c *cobra.Command, change func() error) error {
	e.cmd = c
	var how string
	to, err := e.Remote(c)
	if to == nil && err == nil {
		var cfg config.Config
		cfg, err = cli.LoadConfig(e.ConfigFile)
		e.path, how = cfg.Source.File, howToPublish(cfg.Source)
	}
	if err = cmp.Or(err, e.checkPublishable(how)); err != nil {
		return err
	}
	return e.WithReport(c, func(ctx context.Context, client *rpc.ControlClient, r model.Report) error {
		e.client, e.before = client, r
		if e.Tunnel != nil {
			file, err := e.Tunnel.DesiredFile(ctx)
			if err = cmp.Or(cli.ExplainServer(err), e.checkPublishable(file.ReadOnly)); err != nil {
				return err
			}
			e.path = file.Name
		}
		if err := change(); err != nil {
			// The error has its own advice, and must not be explained as a failure to reach the
			// agent.
			return cli.Exit(cli.ExitCode(err), err)
		}
		return nil
	})
}

// checkPublishable refuses to publish if the operator must do that in another way.
func (e *desiredEditor) checkPublishable(how string) error {
	if how == "" || e.out != "" || e.dry {
		return nil
	}
	return cli.Usage("the desired state cannot be published from here; run `%s --out FILE`, then %s", e.cmd.CommandPath(), how)
}

// readFile returns the content of the file that the command replaces, or nil if there is none.
func (e *desiredEditor) readFile() ([]byte, error) {
	if e.Tunnel != nil {
		file, err := e.Tunnel.DesiredFile(e.cmd.Context())
		return file.Text, cli.ExplainServer(err)
	}
	raw, err := os.ReadFile(e.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return raw, err
}

// replaceFile returns errOvertaken unless the file still has the old text. A nil text removes it.
func (e *desiredEditor) replaceFile(old, text []byte) error {
	if e.Tunnel != nil {
		err := e.Tunnel.Publish(e.cmd.Context(), old, text)
		if errors.Is(err, model.ErrConflict) {
			return errOvertaken
		}
		return cli.ExplainServer(err)
	}
	switch current, err := e.readFile(); {
	case err != nil:
		return err
	case !bytes.Equal(current, old):
		return errOvertaken
	case text == nil:
		return os.Remove(e.path)
	}
	return edit.Save(e.path, text)
}

// howToPublish returns what an operator must do with an edited file, or "" if saving it suffices.
func howToPublish(src config.Source) string {
	switch {
	case len(src.TrustedKeys) > 0:
		return "sign it with `ferryman desired sign` and publish the signed file"
	case src.File == "":
		return "publish it on the server that source.url names"
	}
	return ""
}

func (e *desiredEditor) run() error {
	original, err := e.startingText()
	if err != nil {
		return err
	}
	draft, err := edit.NewDraft(original)
	if err != nil {
		return err
	}
	if err := e.editDraft(draft, original); err != nil {
		return fmt.Errorf("%w\nyour draft is kept in %s", err, draft)
	}
	return os.Remove(string(draft))
}

// startingText returns the text to edit. It prefers the local file, which has the comments, unless
// that file is outdated: publishing it would undo changes that were made on another node.
func (e *desiredEditor) startingText() (_ []byte, err error) {
	if e.onDisk, err = e.readFile(); err != nil {
		return nil, err
	}
	active := e.before.State.Accepted
	if active == nil {
		return text.Decode(e.onDisk)
	}
	if envelope, err := source.ParseEnvelope(active.Envelope); err == nil {
		return text.Decode(envelope.Payload)
	}
	doc, err := source.Parse(e.onDisk, e.path)
	if err == nil && (source.Digest(doc) == active.Digest || doc.Generation > active.Document.Generation) {
		return text.Decode(e.onDisk)
	}
	if len(e.onDisk) > 0 {
		cli.Say(e.cmd, "warning: file %s differs from the active desired state (generation %d); you are "+
			"editing the active desired state, not that file",
			e.path, active.Document.Generation)
	}
	var out bytes.Buffer
	if err := cli.WriteYAML(&out, activeDocument(e.before.State)); err != nil {
		return nil, err
	}
	return edit.CopyComments(out.Bytes(), e.onDisk), nil
}

// editDraft runs the editor until the draft is acceptable or the operator gives up.
func (e *desiredEditor) editDraft(draft edit.Draft, original []byte) error {
	c := e.cmd
	for {
		edited, err := draft.Edit(c.InOrStdin(), c.OutOrStdout(), c.ErrOrStderr())
		if err != nil {
			return err
		}
		if bytes.Equal(edited, original) {
			cli.Say(c, "nothing was changed")
			return nil
		}
		edited, doc, err := e.review(edited, string(draft))
		interactive := cli.IsTerminal(c.InOrStdin())
		switch {
		case err == nil && e.blocked && !interactive && !e.yes && e.out == "":
			return fmt.Errorf("%w: a preflight check has failed, so nothing was changed; fix its cause, or pass "+
				"--yes to publish the change anyway", model.ErrRefused)
		case err == nil:
			return e.publish(edited, doc)
		case !interactive:
			return err
		}
		cli.PrintError(c.ErrOrStderr(), err)
		if !cli.Agreed(c, "Edit again?") {
			return cli.ErrDeclined
		}
	}
}

// renumber validates the edited text, and raises its generation if needed.
func (e *desiredEditor) renumber(edited []byte, name string) ([]byte, model.Document, error) {
	doc, err := source.Parse(edited, name)
	if err != nil {
		return nil, doc, err
	}
	if active := e.before.State.Accepted; active != nil {
		changed := !source.IsAccepted(doc, *active)
		numbered := doc.Generation > 0 || !active.Implicit
		if changed && numbered && doc.Generation <= active.Document.Generation {
			doc.Generation = active.Document.Generation + 1
			if edited, err = edit.SetGeneration(edited, doc.Generation); err != nil {
				return nil, doc, err
			}
		}
	}
	return edited, doc, nil
}

// review calls renumber and prints the changes.
func (e *desiredEditor) review(edited []byte, name string) ([]byte, model.Document, error) {
	edited, doc, err := e.renumber(edited, name)
	if err != nil {
		return nil, doc, err
	}
	p, err := preview.New(e.before, doc, nil)
	if err != nil {
		return nil, doc, err
	}
	ctx, cancel := context.WithTimeout(e.cmd.Context(), e.Timeout)
	defer cancel()
	p.Check(ctx, e.client)
	e.blocked = len(p.Blockers) > 0
	return edited, doc, p.Print(e.cmd.OutOrStdout())
}

var errOvertaken = fmt.Errorf("%w: the desired state changed while you were editing; run the command again",
	model.ErrConflict)

// publish writes the edited text to --out, or has it confirmed and saves it.
func (e *desiredEditor) publish(edited []byte, doc model.Document) error {
	if e.out != "" {
		err := edit.Save(e.out, edited)
		if err == nil {
			cli.Say(e.cmd, "saved to %s; the cluster is unchanged until you publish that file", e.out)
		}
		return err
	}
	if !e.yes && !cli.Agreed(e.cmd, "Apply these changes?") {
		return cli.ErrDeclined
	}
	if err := e.save(edited, doc); err != nil {
		return err
	}
	cli.Say(e.cmd, "desired state generation %d is active; `ferryman rollout status --watch` shows the "+
		"progress of its rollout", e.published)
	return nil
}

// save replaces the file with the edited text, and waits until the cluster has accepted it.
func (e *desiredEditor) save(edited []byte, doc model.Document) error {
	now, err := e.Report(e.cmd, e.client)
	if err != nil {
		return err
	}
	if acceptedDigest(now) != acceptedDigest(e.before) {
		return errOvertaken
	}
	if e.Tunnel != nil {
		if err := e.Within(e.cmd, func(ctx context.Context) error {
			_, err := onhost.AnnouncePublication.Call(ctx, &e.Console, e.client, doc.Generation)
			return err
		}); err != nil {
			return err
		}
	}
	if err := e.replaceFile(e.onDisk, edited); err != nil {
		return err
	}
	digest := source.Digest(doc)
	after, err := e.Await(e.cmd, e.client, 30*time.Second, func(r model.Report) (bool, error) {
		if f := render.Refused(r.State); f != nil && f.Digest == digest && f.At.After(now.Time) {
			return true, fmt.Errorf("%w: %s", model.ErrRefused, f.Reason)
		}
		if active := acceptedDigest(r); active != digest && active != acceptedDigest(now) {
			return true, errOvertaken
		}
		return acceptedDigest(r) == digest, nil
	})
	if errors.Is(err, errOvertaken) || errors.Is(err, model.ErrRefused) {
		return errors.Join(err, e.restoreFile(edited))
	}
	if err != nil {
		return fmt.Errorf("file %s was saved, but the cluster has not accepted it and keeps the previous desired state: %w; see `ferryman status`", e.path, err)
	}
	e.published = after.State.Accepted.Document.Generation
	return nil
}

// restoreFile takes back the text that save has written, unless someone has changed it since. The
// cluster could otherwise accept it later, as when a new leader reads the file.
func (e *desiredEditor) restoreFile(written []byte) error {
	if err := e.replaceFile(written, e.onDisk); !errors.Is(err, errOvertaken) {
		return err
	}
	return nil
}

// withdraw takes back the change that this command has published. revert gets the state and the
// published text, and returns the text to publish, or why that is too late. withdraw also runs
// after an interrupt.
func (e *desiredEditor) withdraw(revert func(model.State, []byte) ([]byte, error)) (err error) {
	ctx := e.cmd.Context()
	e.cmd.SetContext(context.WithoutCancel(ctx))
	defer e.cmd.SetContext(ctx)
	if e.before, err = e.Report(e.cmd, e.client); err != nil {
		return err
	}
	text, err := e.startingText()
	if err != nil {
		return err
	}
	generation := e.before.State.Accepted.Document.Generation
	if draft, _ := source.Parse(text, e.path); generation != e.published || draft.Generation > generation {
		return errors.New("someone else has changed the desired state")
	}
	if text, err = revert(e.before.State, text); err != nil {
		return err
	}
	text, doc, err := e.renumber(text, e.path)
	if err != nil {
		return err
	}
	return e.save(text, doc)
}

func acceptedDigest(r model.Report) string {
	if r.State.Accepted == nil {
		return ""
	}
	return r.State.Accepted.Digest
}
