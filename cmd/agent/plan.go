package main

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/agent/source"
	"ferryman/cmd/agent/internal/preview"
	"ferryman/internal/text/render"
	"ferryman/model"
)

func planCommand() *cobra.Command {
	var v viewer
	var file string
	c := &cobra.Command{
		Use:   "plan",
		Short: "Show the next planned operations, or what a new desired state would do (changes nothing)",
		Args:  cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if c.Flags().Changed("file") {
				return planFile(c, &v, file)
			}
			return v.show(c, page{table: render.Plan, data: func(r model.Report) any { return r.Decision }})
		},
	}
	v.flags(c, false)
	c.Flags().StringVarP(&file, "file", "f", "", "preview this desired state (- is the standard input)")
	return c
}

func planFile(c *cobra.Command, v *viewer, name string) error {
	raw, err := readDocument(c, name)
	if err != nil {
		return err
	}
	doc, err := source.Read(raw, name)
	if err != nil {
		return invalidInput(err)
	}
	var envelope []byte
	if source.Signed(raw) {
		envelope = raw
	}
	return v.withReport(c, func(ctx context.Context, client *rpc.ControlClient, r model.Report) error {
		p, err := preview.New(r, doc, envelope)
		if err != nil {
			return err
		}
		p.Check(ctx, client)
		if err := printPreview(c.OutOrStdout(), v, r, p); err != nil || len(p.Blockers) == 0 {
			return err
		}
		return fmt.Errorf("%w: the rollout would be blocked: %s", model.ErrRefused, p.Blockers[0])
	})
}

func printPreview(out io.Writer, v *viewer, r model.Report, p preview.Preview) error {
	if v.form != formTable {
		return v.write(out, p)
	}
	if err := p.Print(out); err != nil {
		return err
	}
	r.Decision, r.State.Complete = p.Decision, nil // the preview has printed the warnings
	return render.Plan(out, r, renderStyle(out))
}
