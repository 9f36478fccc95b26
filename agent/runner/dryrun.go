package runner

import (
	"context"
	"fmt"

	"ferryman/model"
)

// Preflight runs a service's preflight check outside any step, and records nothing. An engine runs
// one operation at a time, so the check yields to every step of that service.
func (r *Runner) Preflight(ctx context.Context, service string, args model.Args) (model.Result, error) {
	if args.Alone || args.Standby { // engines record what these find
		return model.Result{}, fmt.Errorf("%w: the checks for a failover or for the promotion of a "+
			"standby cluster have no dry run", model.ErrInvalid)
	}
	args.DryRun = true
	s := model.Step{Op: model.OpPreflight, Service: service}
	w, err := r.service(s)
	if err != nil {
		return model.Result{}, err
	}
	ctx, end, err := w.beginUnplanned(ctx)
	if err != nil {
		return model.Result{}, err
	}
	defer end()
	e, err := w.do(ctx, s.Op, args)
	if ctx.Err() != nil { // an engine may report an interrupted check as passed or as blocked
		return model.Result{}, fmt.Errorf("the check was interrupted: %w", context.Cause(ctx))
	}
	return e.result, err
}
